//! Measures a takeover and a synced copy of etcd's database in turns. Both read from the page cache.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use tests::SeededRng;

use super::kills::state_of;
use super::{Programs, QUICK_ELECTION, TOOK_OVER, fill, serving};

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    programs: Programs,
    /// The size of etcd's database
    #[arg(long, default_value_t = 2000)]
    megabytes: u64,
    /// How often each is measured
    #[arg(long, default_value_t = 5)]
    turns: usize,
    /// Fail if the median takeover takes more than this many times the median copy
    #[arg(long)]
    limit: Option<f64>,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let Options { programs, megabytes, turns, limit } = options;
    let flags = ["--quota-backend-bytes=8000000000", "--snapshot-count=500"];
    let mut cluster = programs.prepare(1, |plan| plan.flags(&QUICK_ELECTION).flags(&flags))?;
    let member = &mut cluster[0];
    member.start()?;
    member.ready().await?;
    while (member.client().status().await?.db_size as u64) < megabytes * 1_000_000 {
        fill(member, 10_000_000, rng).await?;
    }
    let state = state_of(member).await?;
    member.terminate().await?;
    let (dir, original) = (member.data_dir().join("member"), member.dir().join("original"));
    fs::rename(&dir, &original)?;
    let (mut copies, mut takeovers) = (Vec::new(), Vec::new());
    for turn in 1..=*turns {
        copies.push(copy(&original.join("snap/db"), &member.dir().join("copy"))?);
        link_tree(&original, &dir)?;
        rustix::fs::syncfs(File::open(&dir)?)?;
        let started = Instant::now();
        programs.start_graven(member)?;
        while member.log().matches(TOOK_OVER).count() < turn {
            ensure!(member.is_running(), "the takeover has failed");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        takeovers.push(started.elapsed());
        serving(member).await?;
        let ready = started.elapsed();
        ensure!(state_of(member).await? == state, "VIOLATION: the data differs from etcd's");
        member.kill()?;
        fs::remove_dir_all(&dir)?;
        println!(
            "copy {:.2?}, takeover {:.2?}, serving after {ready:.2?}",
            copies[turn - 1],
            takeovers[turn - 1]
        );
    }
    let ratio = median(takeovers).div_duration_f64(median(copies));
    let bytes = fs::metadata(original.join("snap/db"))?.len();
    println!("the takeover of {} MB takes {ratio:.2} times a copy", bytes / 1_000_000);
    cluster.close();
    ensure!(limit.is_none_or(|limit| ratio <= limit), "that is above the limit");
    Ok(())
}

/// Reads and writes the bytes, because `fs::copy` may only clone the file.
fn copy(from: &Path, to: &Path) -> io::Result<Duration> {
    rustix::fs::syncfs(File::open(from)?)?;
    let (started, mut buffer) = (Instant::now(), vec![0; 1 << 20]);
    let (mut source, mut target) = (File::open(from)?, File::create(to)?);
    while let length @ 1.. = source.read(&mut buffer)? {
        target.write_all(&buffer[..length])?;
    }
    target.sync_all()?;
    let took = started.elapsed();
    fs::remove_file(to).map(|()| took)
}

/// A takeover only reads and renames etcd's files, so links serve as a copy.
fn link_tree(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::hard_link(from, to);
    }
    fs::create_dir(to)?;
    fs::read_dir(from)?.try_for_each(|entry| {
        let name = entry?.file_name();
        link_tree(&from.join(&name), &to.join(&name))
    })
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times.get(times.len() / 2).copied().unwrap_or_default()
}
