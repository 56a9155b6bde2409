//! Starts servers on empty data directories, runs a command with their addresses, and stops them.
//!
//! Each `--server PROGRAM` starts one server. In the command, `{0}`, `{1}` and so on are replaced by their HOST:PORT.
//! With `--proxy`, that is the address of the server's proxy. The servers keep their default settings, and their data is
//! in `TMPDIR`.

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::Context;
use clap::Parser;
use harness::test_support::{Proxy, Server, TestCommand};

#[derive(Parser)]
#[command(about)]
struct Flags {
    /// A binary that accepts etcd's flags. May be repeated.
    #[arg(long = "server", required = true)]
    servers: Vec<PathBuf>,
    /// A flag for every server.
    #[arg(long = "flag", allow_hyphen_values = true)]
    flags: Vec<String>,
    /// A binary whose proxy is in front of a server. May be repeated: the last one is for the last server.
    #[arg(long = "proxy")]
    proxies: Vec<PathBuf>,
    /// `grpc-proxy` or `gateway`.
    #[arg(long, default_value = "grpc-proxy")]
    proxy_kind: String,
    /// A flag for every proxy.
    #[arg(long = "proxy-flag", allow_hyphen_values = true)]
    proxy_flags: Vec<String>,
    #[arg(trailing_var_arg = true, required = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

#[allow(clippy::print_stderr, reason = "a program for the terminal")]
fn main() -> ExitCode {
    match serve(&Flags::parse()) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("with-server: {error:#}");
            ExitCode::FAILURE
        }
    }
}

#[allow(clippy::print_stderr, reason = "a program for the terminal")]
fn serve(flags: &Flags) -> anyhow::Result<ExitCode> {
    let extra: Vec<_> = flags.flags.iter().map(String::as_str).collect();
    let mut servers = Vec::new();
    for program in &flags.servers {
        servers.push(Server::builder(program).real_timers().on_disk().start(&extra)?);
    }
    let (mut endpoints, mut proxies): (Vec<_>, _) =
        (servers.iter().map(Server::endpoint).collect(), Vec::new());
    for (program, endpoint) in flags.proxies.iter().rev().zip(endpoints.iter_mut().rev()) {
        let mut words = vec!["--endpoints", endpoint.as_str()];
        words.extend(flags.proxy_flags.iter().map(String::as_str));
        let proxy = Proxy::start(program, &flags.proxy_kind, &words)?;
        *endpoint = proxy.address().to_string();
        proxies.push(proxy);
    }
    let mut words = flags.command.iter().map(|word| {
        endpoints
            .iter()
            .enumerate()
            .fold(word.clone(), |word, (n, endpoint)| word.replace(&format!("{{{n}}}"), endpoint))
    });
    let program = words.next().context("clap requires a command")?;
    let status = Command::for_test(&program)
        .args(words)
        .status()
        .with_context(|| format!("{program} does not run"))?;
    drop(proxies);
    for (program, server) in flags.servers.iter().zip(&servers) {
        // etcd exits by re-raising the signal, so the status is not checked.
        let stopped = server.terminate().with_context(|| format!("{} does not stop", program.display()))?;
        if !status.success() {
            eprintln!("with-server: {} ended with {stopped}; the end of its log:", program.display());
            let log = server.log();
            let lines: Vec<_> = log.lines().collect();
            for line in &lines[lines.len().saturating_sub(20)..] {
                eprintln!("  {}", &line[..line.floor_char_boundary(300)]);
            }
        }
    }
    let code = status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
    Ok(ExitCode::from(code))
}
