//! Sends the same requests to two servers and compares every response, event and error.

use std::process::ExitCode;

use clap::Parser;
use tests::MaintenanceLoop;
use tests::twin::{Options, PlantedFault, run, run_users};

#[derive(Parser)]
#[command(about)]
struct Flags {
    /// HOST:PORT of the reference server, freshly started.
    reference: String,
    /// HOST:PORT of the server under test, freshly started.
    subject: String,
    /// Determines every request. The default is `GRAVEN_SEED`, if that is set.
    #[arg(long, default_value_t = harness::test_size::seed(9))]
    seed: u64,
    #[arg(long, env = "GRAVEN_TWIN_REQUESTS", default_value_t = 8000)]
    requests: usize,
    /// Plants a fault in a response of the subject, so that the run must fail.
    #[arg(long)]
    lie: Option<PlantedFault>,
    /// Sends requests as different users, and changes users and roles.
    #[arg(long)]
    users: bool,
    /// Defragments the subject continuously.
    #[arg(long)]
    defragment: bool,
    /// The subject is a gRPC proxy: leaves out the JSON gateway and the hashes.
    #[arg(long)]
    proxy: bool,
}

#[tokio::main(flavor = "current_thread")]
#[allow(clippy::print_stdout, clippy::print_stderr, reason = "a program for the terminal")]
async fn main() -> ExitCode {
    let Flags { reference, subject, seed, requests, lie, users, defragment, proxy } = Flags::parse();
    println!("twin: seed {seed}, {requests} requests");
    let maintenance_loop = match defragment {
        true => match MaintenanceLoop::start(&subject, 0, 0).await {
            Ok(maintenance_loop) => Some(maintenance_loop),
            Err(error) => {
                eprintln!("twin: {error:#}");
                return ExitCode::FAILURE;
            }
        },
        false => None,
    };
    let options = Options { reference, subject, seed, requests, planted_fault: lie, is_proxy: proxy };
    let outcome = if users { run_users(&options).await } else { run(&options).await };
    if let Some(maintenance_loop) = maintenance_loop {
        let times = maintenance_loop.defragmentations();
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
