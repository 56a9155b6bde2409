//! Moves data from etcd to Graven and back, and compares what clients see at every uncompacted revision.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, bail, ensure};
use clap::Parser;
use harness::test_support::{Server, ServerBuilder, TestCommand};
use tests::twin::{difference, populate};
use tests::{VisibleState, enable_auth, visible_state};

#[derive(Parser)]
#[command(about)]
struct Flags {
    /// The `graven` binary.
    #[arg(long)]
    graven: PathBuf,
    /// The `gravenutl` binary.
    #[arg(long)]
    utl: PathBuf,
    /// Two etcd versions, as VERSION=PROGRAM. The data of each is moved to Graven, and from there to the other.
    #[arg(required = true, num_args = 2)]
    etcds: Vec<String>,
    /// Determines every request. The default is `GRAVEN_SEED`, if that is set.
    #[arg(long, default_value_t = harness::test_size::seed(11))]
    seed: u64,
    /// The number of requests before each move.
    #[arg(long, env = "GRAVEN_MOVES_REQUESTS", default_value_t = 600)]
    requests: usize,
}

/// How a server exits before its data is moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exit {
    Stopped,
    Killed,
}

struct Moves {
    graven: PathBuf,
    utl: PathBuf,
    requests: usize,
}

#[tokio::main]
#[allow(clippy::print_stdout, clippy::print_stderr, reason = "a program for the terminal")]
async fn main() -> ExitCode {
    let Flags { graven, utl, etcds, seed, requests } = Flags::parse();
    println!("moves: seed {seed}, {requests} requests");
    let moves = Moves { graven, utl, requests };
    for (number, exit) in [Exit::Stopped, Exit::Killed].into_iter().enumerate() {
        for (from, to) in [(0, 1), (1, 0)] {
            let text = format!("etcd {}, {exit:?}, to Graven and on to etcd {}", etcds[from], etcds[to]);
            match moves.round_trip(&etcds[from], &etcds[to], exit, seed + number as u64).await {
                Ok(revisions) => println!("moves: {text}: {revisions} revisions are the same"),
                Err(error) => {
                    eprintln!("moves: DIFFERENCE (seed {seed}) {text}\n{error:#}");
                    return ExitCode::FAILURE;
                }
            }
        }
    }
    ExitCode::SUCCESS
}

/// The data must be what default settings produce. It is in `TMPDIR`.
fn server(program: &Path) -> ServerBuilder {
    Server::builder(program).real_timers().on_disk()
}

impl Moves {
    /// Returns how many revisions were compared.
    async fn round_trip(&self, from: &str, to: &str, exit: Exit, seed: u64) -> anyhow::Result<usize> {
        let (_, from) = from.split_once('=').context("VERSION=PROGRAM")?;
        let (version, to) = to.split_once('=').context("VERSION=PROGRAM")?;
        // A low count, so that etcd takes some snapshots.
        let mut etcd = server(Path::new(from)).start(&["--snapshot-count", "150"])?;
        populate(&etcd.endpoint(), seed, self.requests).await?;
        if exit == Exit::Killed {
            enable_auth(&etcd.endpoint()).await?;
        }
        stop(&etcd, exit)?;
        let source = etcd.data_dir();
        let before = tests::dir_contents(&source);
        let graven = server(&self.graven).start_prepared(&[], |data_dir| {
            self.run(&["import".as_ref(), "--from".as_ref(), &source, "--data-dir".as_ref(), data_dir])
        })?;
        ensure!(tests::dir_contents(&source) == before, "the import has changed etcd's directory");
        etcd.restart()?;
        let expected = visible_state(&etcd.endpoint()).await.context("etcd")?;
        etcd.kill()?;
        let actual = visible_state(&graven.endpoint()).await.context("Graven")?;
        compare("in Graven", &expected, &actual)?;
        stop(&graven, exit)?;
        let source = graven.data_dir();
        let etcd = server(Path::new(to)).start_prepared(&[], |data_dir| {
            let version = Path::new(version);
            self.run(&[
                "export".as_ref(),
                "--data-dir".as_ref(),
                &source,
                "--to".as_ref(),
                data_dir,
                "--etcd-version".as_ref(),
                version,
            ])
        })?;
        compare("back in etcd", &expected, &visible_state(&etcd.endpoint()).await.context("etcd, again")?)?;
        Ok(expected.history.len())
    }

    fn run(&self, args: &[&Path]) -> anyhow::Result<()> {
        let output = Command::for_test(&self.utl).args(args).output()?;
        if !output.status.success() {
            bail!("gravenutl {args:?}: {}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(())
    }
}

fn stop(server: &Server, exit: Exit) -> anyhow::Result<()> {
    match exit {
        Exit::Stopped => server.terminate().map(drop),
        Exit::Killed => server.kill(),
    }
}

fn compare(place: &str, expected: &VisibleState, actual: &VisibleState) -> anyhow::Result<()> {
    match difference(expected, actual) {
        Some(text) => bail!("{place} it is another state\n{text}"),
        None => Ok(()),
    }
}
