//! Kills conversions in both directions at random points. Then either program may be started: etcd must exit or have all
//! data, and Graven or a repeated export must always succeed. Whichever serves adds a write that must not be lost.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::ensure;
use api::etcdserverpb::HashKvRequest;
use cluster_tests::{Member, eventually};
use harness::test_support::{Process, TIMEOUT};
use tests::SeededRng;

use super::{Programs, QUICK_ELECTION, fill, serving};

/// The renames take milliseconds, so most kills wait for one of these files, and then for up to this many microseconds.
const TRIGGERS: [(&str, u64); 5] = [
    ("member", 100_000),
    ("member/converting", 300_000),
    ("proxy", 2_000),
    ("member/converting/renames", 3_000),
    ("member/converting/renames", 30_000),
];
const POLL_INTERVAL: Duration = Duration::from_micros(100);

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    programs: Programs,
    /// The number of kills in each direction
    #[arg(long, default_value_t = 50)]
    kills: usize,
    /// Keep the log in a directory of its own
    #[arg(long)]
    wal_dir: bool,
}

/// The member's id, revision and hash.
type State = (u64, i64, u32);

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let programs = &options.programs;
    let mut cluster =
        programs.prepare(1, |plan| plan.flags(&QUICK_ELECTION).flags(&["--snapshot-count=20"]))?;
    let member = &mut cluster[0];
    if options.wal_dir {
        member.set_flag(&format!("--wal-dir={}", member.dir().join("log").display()));
    }
    member.start()?;
    fill(member, 8 << 20, rng).await?;
    let mut state = state_of(member).await?;
    member.kill()?;
    let mut outcomes = BTreeMap::<_, usize>::new();
    for direction in ["takeover", "way back"].into_iter().cycle().take(2 * options.kills) {
        if direction == "takeover" {
            programs.start_graven(member)?;
            wait_for_a_random_point(member, rng);
            member.kill()?;
        } else {
            let export = Process::spawn(&mut programs.export_command(member))?;
            wait_for_a_random_point(member, rng);
            export.kill()?;
        }
        let stage = stage(member);
        *outcomes.entry((direction, stage)).or_default() += 1;
        programs.start_etcd(member)?;
        let serves = member.ready().await.is_ok();
        ensure!(serves == (stage == "etcd's files"), "etcd serves: {serves}, on {stage}");
        if serves {
            check_and_write(member, &mut state, rng).await?;
        }
        // The operator may also change their mind after the crash.
        let to_graven = direction == "takeover";
        let turns: &[bool] = if rng.one_in(4) { &[!to_graven, to_graven] } else { &[to_graven] };
        for &to_graven in turns {
            if to_graven {
                programs.start_graven(member)?;
            } else {
                programs.export(member, &[]).await?;
                programs.start_etcd(member)?;
            }
            check_and_write(member, &mut state, rng).await?;
            let left = ["proxy", "member/converting"].map(|name| member.data_dir().join(name).exists());
            ensure!(left == [false; 2], "files of the conversion are left");
        }
        for dir in [member.data_dir().join("member/replaced"), member.dir().join("log/replaced")] {
            if dir.exists() {
                std::fs::remove_dir_all(dir)?;
            }
        }
    }
    for ((direction, stage), count) in outcomes {
        println!("{count:>4} kills of the {direction} left {stage}");
    }
    ensure!(!member.log().contains("panicked at"), "Graven has panicked");
    cluster.close();
    Ok(())
}

fn wait_for_a_random_point(member: &Member, rng: &mut SeededRng) {
    let (dir, &(name, micros)) = (member.data_dir(), rng.pick(&TRIGGERS));
    let (file, started) = (dir.join(name), Instant::now());
    // A busy machine may miss the file. `replaced` is created before the renames, and `converting` removed after them.
    let is_over = || dir.join("member/replaced").exists() && !dir.join("member/converting").exists();
    while !file.exists() && !is_over() && started.elapsed() < TIMEOUT {
        std::thread::sleep(POLL_INTERVAL);
    }
    std::thread::sleep(Duration::from_micros(rng.next_u64() % micros));
}

fn stage(member: &Member) -> &'static str {
    let has = |name| member.data_dir().join(name).exists();
    if has("member/converting/renames") {
        "renames in progress"
    } else if has("proxy") {
        "the file that stops etcd"
    } else if has("member/db") {
        "Graven's files"
    } else {
        "etcd's files"
    }
}

/// Stops the member afterwards.
async fn check_and_write(member: &mut Member, state: &mut State, rng: &mut SeededRng) -> anyhow::Result<()> {
    serving(member).await?;
    let found = state_of(member).await?;
    ensure!(found == *state, "VIOLATION: {} has {found:?} instead of {state:?}", member.program.display());
    fill(member, 1, rng).await?;
    *state = state_of(member).await?;
    if rng.one_in(2) { member.kill() } else { member.terminate().await.map(drop) }
}

pub(super) async fn state_of(member: &Member) -> anyhow::Result<State> {
    let client = member.client();
    let hash = async || Ok(client.maintenance().hash_kv(HashKvRequest { revision: 0 }).await?.into_inner());
    let response = eventually("a hash", hash).await?;
    let header = response.header.unwrap_or_default();
    Ok((header.member_id, header.revision, response.hash))
}
