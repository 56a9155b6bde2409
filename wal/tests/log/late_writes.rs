//! A write of a killed process lands late, while the next process appends.

use std::io;
use std::path::Path;
use std::sync::Arc;

use base::thresholds::Draw;
use harness::fake_disk::{Disk, Hooked, Outcome};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use wal::{Access, Batch, File, Io, Method, Options, Recovered, Wal};

use crate::support::{Model, append, create, dir, entry, open, open_in_two_passes, options};

const SEEDS: u64 = 100;

type Reopen = fn(&Path, Arc<dyn Io>, Options) -> Result<(Wal, Recovered), wal::Error>;

const REOPENINGS: [Reopen; 2] = [Wal::open, open_in_two_passes];

/// Whether the log has every acknowledged entry after a history of kills. `io` is the disk as the log sees it.
fn run(seed: u64, io: fn(&Disk) -> Arc<dyn Io>, reopen: Reopen) -> Result<(), String> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let options = options(32 << 10);
    let mut disk = Disk::default();
    let mut model = Model::default();
    let mut wal = create(&disk, &options).unwrap();
    for term in 1..=5 {
        let unacknowledged = [entry(wal.last_index() + 1, term, rng.random_range(1..12_000))];
        wal.begin(&Batch { entries: &unacknowledged, hard_state: None }).unwrap();
        disk = disk.kill();
        let recovered;
        (wal, recovered) = reopen(dir(), io(&disk), options.clone()).map_err(|error| error.to_string())?;
        if recovered.entries.last() == unacknowledged.last() {
            model.append(&unacknowledged, None);
        }
        model.check(&recovered, 0)?;
        for _ in 0..rng.random_range(0..6) {
            let entries = [entry(wal.last_index() + 1, term + 1, rng.random_range(1..3000))];
            append(&mut wal, &entries).unwrap();
            model.append(&entries, None);
        }
        disk.land_late_writes();
    }
    model.check(&open(&disk.fork(), &options).map_err(|error| error.to_string())?.1, 0)
}

#[test]
fn nothing_acknowledged_is_overwritten() {
    for seed in harness::test_size::seeds(0..SEEDS) {
        let reopen = REOPENINGS[seed as usize % REOPENINGS.len()];
        let io = |disk: &Disk| Arc::new(Hooked::around(disk.clone(), |_, _| Ok(Outcome::Proceed))) as _;
        let result = Draw::new(seed).run(|| run(seed, io, reopen));
        assert_eq!(result, Ok(()), "seed {seed}");
    }
}

#[test]
fn without_the_wait_an_entry_is_lost() {
    for reopen in REOPENINGS {
        assert!(
            (0..SEEDS).any(|seed| run(seed, |disk| Arc::new(WithoutWait(disk.clone())), reopen).is_err())
        );
    }
}

/// Forwards everything but [`Io::await_earlier_writes`].
struct WithoutWait(Disk);

impl Io for WithoutWait {
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }

    fn open(&self, path: &Path, access: Access, method: Method) -> io::Result<Box<dyn File>> {
        self.0.open(path, access, method)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }
}
