//! The trial in a short form, and the planted faults that it must find.

use ::tests::SeededRng;
use clap::Parser;
use harness::test_size;

use super::Options;

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    options: Options,
}

async fn run(seed: u64, flags: &str) -> anyhow::Result<()> {
    println!("seed {seed}: {flags}");
    let program = harness::test_support::server_binary().to_string_lossy();
    let Arguments { options } =
        Arguments::try_parse_from(["audit", &*program].into_iter().chain(flags.split(' ')))?;
    tokio::task::LocalSet::new().run_until(super::run(&options, &mut SeededRng::new(seed))).await
}

#[tokio::test]
async fn each_write_has_a_line_or_lies_in_a_gap() -> anyhow::Result<()> {
    let flags = test_size::sized("--rounds=1 --rate=100 --keys-only", "--rounds=2 --rate=200");
    for seed in test_size::seeds(1..2) {
        run(seed, flags).await?;
    }
    Ok(())
}

#[tokio::test]
async fn finds_planted_faults() {
    for (fault, destination, step, rule) in [
        ("AuditFault::ForgetsEarlierDrops", "pipe", "close-reader", "Counted"),
        ("AuditFault::KeepsRenamedFile", "file", "rename", "Framed"),
        ("AuditFault::OmitsRevisionOfTxn", "socket", "signals", "Logged"),
        ("AuditFault::LogsPassword", "shared-file", "signals", "Secret"),
    ] {
        let choices = format!("--plant={fault} --destinations={destination} --steps={step}");
        let result = run(1, &format!("--members=1 --rounds=1 --rate=400 --keys-only {choices}")).await;
        let error = format!("{:#}", result.expect_err(fault));
        assert!(error.contains(&format!("VIOLATION of {rule}")), "{fault}: {error}");
    }
}
