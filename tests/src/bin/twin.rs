//! Sends the same requests to two servers and compares every response, event and error.

use std::process::ExitCode;

use clap::Parser;
use tests::twin::{Lie, Options, run, run_users};
use tests::{Dice, Upkeep};

#[derive(Parser)]
#[command(about)]
struct Flags {
    /// HOST:PORT of the reference server, freshly started.
    reference: String,
    /// HOST:PORT of the server under test, freshly started.
    subject: String,
    /// Determines every request. Taken from the clock by default, and printed.
    #[arg(long, env = "GRAVEN_TWIN_SEED")]
    seed: Option<u64>,
    #[arg(long, env = "GRAVEN_TWIN_REQUESTS", default_value_t = 8000)]
    requests: usize,
    /// Plants a fault in a response of the subject, so that the run must fail.
    #[arg(long)]
    lie: Option<Lie>,
    /// Sends requests as different users, and changes users and roles.
    #[arg(long)]
    users: bool,
    /// Defragments the subject continuously.
    #[arg(long)]
    defragment: bool,
}

#[tokio::main(flavor = "current_thread")]
#[expect(clippy::print_stdout, clippy::print_stderr, reason = "a program for the terminal")]
async fn main() -> ExitCode {
    let Flags { reference, subject, seed, requests, lie, users, defragment } = Flags::parse();
    let seed = seed.unwrap_or_else(|| Dice::seed("GRAVEN_TWIN_SEED"));
    println!("twin: seed {seed}, {requests} requests");
    let upkeep = match defragment {
        true => match Upkeep::start(&subject, 0, 0).await {
            Ok(upkeep) => Some(upkeep),
            Err(error) => {
                eprintln!("twin: {error:#}");
                return ExitCode::FAILURE;
            }
        },
        false => None,
    };
    let options = Options { reference, subject, seed, requests, lie };
    let outcome = if users { run_users(&options).await } else { run(&options).await };
    if let Some(upkeep) = upkeep {
        let times = upkeep.defragmentations();
        println!("twin: {times} times defragmented");
        if times == 0 {
            eprintln!("twin: the subject was to defragment all the time, and never did (seed {seed})");
            return ExitCode::FAILURE;
        }
    }
    match outcome {
        Ok(report) => {
            println!("{report}\ntwin: no difference (seed {seed})");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("twin: DIFFERENCE (seed {seed})\n{error:#}");
            ExitCode::FAILURE
        }
    }
}
