//! Moves data from etcd to Graven and back, and compares what clients see at every uncompacted revision.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, bail, ensure};
use clap::Parser;
use test_support::Server;
use tests::twin::{difference, work};
use tests::{Dice, Seen, enable_auth, seen};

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
    /// Determines every request. Taken from the clock by default, and printed.
    #[arg(long, env = "GRAVEN_MOVES_SEED")]
    seed: Option<u64>,
    /// The number of requests before each move.
    #[arg(long, env = "GRAVEN_MOVES_REQUESTS", default_value_t = 600)]
    requests: usize,
}

/// How a server exits before its data is moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Stopped,
    Killed,
}

struct Moves {
    graven: PathBuf,
    utl: PathBuf,
    requests: usize,
}

#[tokio::main]
#[expect(clippy::print_stdout, clippy::print_stderr, reason = "a program for the terminal")]
async fn main() -> ExitCode {
    let Flags { graven, utl, etcds, seed, requests } = Flags::parse();
    let seed = seed.unwrap_or_else(|| Dice::seed("GRAVEN_MOVES_SEED"));
    println!("moves: seed {seed}, {requests} requests");
    let moves = Moves { graven, utl, requests };
    for (number, end) in [End::Stopped, End::Killed].into_iter().enumerate() {
        for (from, to) in [(0, 1), (1, 0)] {
            let text = format!("etcd {}, {end:?}, to Graven and on to etcd {}", etcds[from], etcds[to]);
            match moves.there_and_back(&etcds[from], &etcds[to], end, seed + number as u64).await {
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

impl Moves {
    /// Returns how many revisions were compared.
    async fn there_and_back(&self, from: &str, to: &str, end: End, seed: u64) -> anyhow::Result<usize> {
        let (_, from) = from.split_once('=').context("VERSION=PROGRAM")?;
        let (version, to) = to.split_once('=').context("VERSION=PROGRAM")?;
        // A low count, so that etcd takes some snapshots.
        let mut etcd = Server::start_binary(Path::new(from), &["--snapshot-count", "150"])?;
        work(&etcd.endpoint(), seed, self.requests).await?;
        if end == End::Killed {
            enable_auth(&etcd.endpoint()).await?;
        }
        stop(&etcd, end)?;
        let source = etcd.data_dir();
        let before = tests::picture(&source);
        let graven = Server::start_prepared(&self.graven, &[], |data_dir| {
            self.run(&["import".as_ref(), "--from".as_ref(), &source, "--data-dir".as_ref(), data_dir])
        })?;
        ensure!(tests::picture(&source) == before, "the import has changed etcd's directory");
        etcd.restart()?;
        let was = seen(&etcd.endpoint()).await.context("etcd")?;
        etcd.kill()?;
        let is = seen(&graven.endpoint()).await.context("Graven")?;
        compare("in Graven", &was, &is)?;
        stop(&graven, end)?;
        let source = graven.data_dir();
        let etcd = Server::start_prepared(Path::new(to), &[], |data_dir| {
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
        compare("back in etcd", &was, &seen(&etcd.endpoint()).await.context("etcd, again")?)?;
        Ok(was.history.len())
    }

    fn run(&self, args: &[&Path]) -> anyhow::Result<()> {
        let output = Command::new(&self.utl).args(args).output()?;
        if !output.status.success() {
            bail!("gravenutl {args:?}: {}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(())
    }
}

fn stop(server: &Server, end: End) -> anyhow::Result<()> {
    match end {
        End::Stopped => server.terminate().map(drop),
        End::Killed => server.kill(),
    }
}

fn compare(place: &str, was: &Seen, is: &Seen) -> anyhow::Result<()> {
    match difference(was, is) {
        Some(text) => bail!("{place} it is another state\n{text}"),
        None => Ok(()),
    }
}
