//! The rows of the table, and how each is measured.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::data::{self, Checksum};
use crate::directory::Stage;
use crate::stores::Store;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Row {
    Get,
    #[value(name = "scan-100")]
    Scan100,
    #[value(name = "scan-10000")]
    Scan10000,
    MaintainedGet,
    #[value(name = "maintained-scan-100")]
    MaintainedScan100,
    #[value(name = "maintained-scan-10000")]
    MaintainedScan10000,
    #[value(name = "commit-1")]
    Commit1,
    #[value(name = "commit-64")]
    Commit64,
    #[value(name = "threads-64")]
    Threads64,
    #[value(name = "transactions-32")]
    Transactions32,
    #[value(name = "hot-transactions-32")]
    HotTransactions32,
}

pub struct Measurement {
    pub keys_per_second: f64,
    /// The checksum of each group of reads. The same seed gives the same groups in every store.
    pub checksums: Vec<Checksum>,
}

impl Row {
    pub fn title(self) -> &'static str {
        match self {
            Row::Get => "random gets",
            Row::Scan100 => "scans of 100",
            Row::Scan10000 => "scans of 10,000",
            Row::MaintainedGet => "random gets, after maintenance",
            Row::MaintainedScan100 => "scans of 100, after maintenance",
            Row::MaintainedScan10000 => "scans of 10,000, after maintenance",
            Row::Commit1 => "commits of one put",
            Row::Commit64 => "commits of 64 random puts",
            Row::Threads64 => "64 threads, one put each",
            Row::Transactions32 => "32 threads, read-modify-write of a random key",
            Row::HotTransactions32 => "32 threads, read-modify-write of one key",
        }
    }

    pub fn stage(self) -> Stage {
        match self {
            Row::Get | Row::Scan100 | Row::Scan10000 => Stage::Loaded,
            Row::MaintainedGet | Row::MaintainedScan100 | Row::MaintainedScan10000 => Stage::Maintained,
            Row::Commit1 | Row::Commit64 | Row::Threads64 | Row::Transactions32 | Row::HotTransactions32 => {
                Stage::Overwritten
            }
        }
    }

    pub fn measure(self, store: &dyn Store, load: Load) -> Result<Measurement> {
        let commit = |pairs: &[(data::Key, data::Value)]| store.commit(&data::slices(pairs));
        let update = |pairs: &[(data::Key, data::Value)]| store.update(&pairs[0].0);
        match self {
            Row::Get | Row::MaintainedGet => load.read(1000, |keys| store.get(keys)),
            Row::Scan100 | Row::MaintainedScan100 => load.read(100, |starts| store.scan(starts, 100)),
            Row::Scan10000 | Row::MaintainedScan10000 => load.read(1, |starts| store.scan(starts, 10_000)),
            Row::Commit1 => load.write(1, 1, commit),
            Row::Commit64 => load.write(1, 64, commit),
            Row::Threads64 => load.write(64, 1, commit),
            Row::Transactions32 => load.write(32, 1, update),
            Row::HotTransactions32 => Load { keys: 1, ..load }.write(32, 1, update),
        }
    }
}

#[derive(Clone, Copy)]
pub struct Load {
    pub keys: u64,
    pub seed: u64,
    pub duration: Duration,
}

impl Load {
    /// Calls `read` with groups of `group` random keys. Only these calls are timed.
    fn read(self, group: usize, read: impl Fn(&[data::Key]) -> Result<Checksum>) -> Result<Measurement> {
        let mut numbers = data::random_numbers(self.seed, self.keys);
        let (mut elapsed, mut checksums) = (Duration::ZERO, Vec::new());
        while elapsed < self.duration {
            let keys: Vec<_> = numbers.by_ref().take(group).map(data::key).collect();
            let start = Instant::now();
            let checksum = read(&keys)?;
            elapsed += start.elapsed();
            checksums.push(checksum);
        }
        let values: u64 = checksums.iter().map(|checksum| checksum.values).sum();
        Ok(Measurement { keys_per_second: values as f64 / elapsed.as_secs_f64(), checksums })
    }

    /// Overwrites random keys with the values that they have, so that all stores keep the same contents.
    fn write(
        self,
        threads: u64,
        puts: usize,
        write: impl Fn(&[(data::Key, data::Value)]) -> Result<()> + Sync,
    ) -> Result<Measurement> {
        let (start, write) = (Instant::now(), &write);
        let writer = move |thread: u64| -> Result<usize> {
            let mut numbers = data::random_numbers(self.seed * threads + thread, self.keys);
            let mut written = 0;
            while start.elapsed() < self.duration {
                write(&numbers.by_ref().take(puts).map(data::pair).collect::<Vec<_>>())?;
                written += puts;
            }
            Ok(written)
        };
        let written: usize = std::thread::scope(|scope| {
            let writers: Vec<_> = (0..threads).map(|thread| scope.spawn(move || writer(thread))).collect();
            writers.into_iter().map(|writer| writer.join().expect("a panic aborts")).sum::<Result<_>>()
        })?;
        let keys_per_second = written as f64 / start.elapsed().as_secs_f64();
        Ok(Measurement { keys_per_second, checksums: Vec::new() })
    }
}
