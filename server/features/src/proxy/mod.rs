//! `graven gateway start` and `graven grpc-proxy start`: stateless proxies between clients and members.
//!
//! ```text
//!   gateway    forwards TCP connections
//!   grpc       serves etcd's API: cache, namespace, coalesced watches and keep-alives
//!   upstream   the gRPC proxy's connections to members
//!   config     flags, endpoints and listeners
//! ```
//!
//! This file picks the proxy, starts it and stops it. Each module uses only those below it. The proxies know members
//! only by etcd's API, so they work with etcd too.

mod config;
mod gateway;
mod grpc;
mod upstream;

use std::ffi::OsString;
use std::fmt::Display;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use base::{text, threads};
pub use config::{DEFINITIONS, Definition};
use server_base::allocator::Trimmer;
use server_base::pflag::{FlagError, Flags};
use tokio::runtime::{Builder, Handle};

use crate::proxy::config::GATEWAY;

/// Why a proxy does not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A flag has a value that cannot be used.
    #[error("--{flag}: {reason}")]
    Flag {
        /// Without the dashes.
        flag: &'static str,
        /// What is wrong with the value.
        reason: String,
    },
    /// The system has no resources for a thread or an event loop.
    #[error("cannot start a thread")]
    Thread(#[source] io::Error),
}

impl Error {
    pub(crate) fn flag(flag: &'static str, reason: impl Display) -> Error {
        Error::Flag { flag, reason: reason.to_string() }
    }
}

/// What a command line asks for.
#[derive(Debug)]
pub enum Parsed {
    /// The first argument does not name a proxy.
    NoProxy,
    /// Print this text to standard output.
    Help(String),
    /// Print this text to standard error, and fail.
    Invalid(String),
    /// Start a proxy.
    Run(Command),
}

/// A proxy and its flags.
#[derive(Debug)]
pub struct Command {
    definition: &'static Definition,
    flags: Flags,
}

/// A running proxy.
pub struct Proxy(Box<dyn FnOnce() + Send>);

/// Parses the arguments after the name of the binary.
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Parsed {
    let mut args = args.into_iter().map(OsString::into_vec);
    let name = args.next().unwrap_or_default();
    let Some(definition) = DEFINITIONS.iter().find(|known| known.name.as_bytes() == name) else {
        return Parsed::NoProxy;
    };
    let mut flags = Flags::new(definition.flags);
    let reason = match flags.parse(&args.collect::<Vec<_>>()).as_deref() {
        Ok([word]) if word == b"start" => return Parsed::Run(Command { definition, flags }),
        Ok([]) => "the command \"start\" is missing".to_owned(),
        Ok([word, extra, ..]) if word == b"start" => format!("unexpected argument {}", text::quote(extra)),
        Ok([word, ..]) => format!("unknown command {}", text::quote(word)),
        Err(FlagError::Bad(reason)) => reason.clone(),
        Err(FlagError::Help) => return Parsed::Help(help(definition)),
    };
    Parsed::Invalid(format!("Error: {reason}\nRun 'graven {} start --help' for usage.", definition.name))
}

fn help(Definition { name, about, flags }: &Definition) -> String {
    let table = server_base::pflag::flag_table(&flags.iter().collect::<Vec<_>>(), Some("help for start"));
    format!("{about}\n\nUsage:\n  graven {name} start [flags]\n\nFlags:\n{table}")
}

impl Command {
    /// The level at which the caller starts the log.
    pub fn log_level(&self) -> &'static str {
        if self.definition.name != GATEWAY && self.flags.bool("debug") { "debug" } else { "info" }
    }

    /// Returns when the proxy accepts clients. It does not wait for a member. A gRPC proxy gets this many event loops.
    /// It calls `on_ready` before it opens a port, and so before any probe can pass.
    pub fn start(&self, loops: usize, on_ready: &dyn Fn()) -> Result<Proxy, Error> {
        let runtime = start_io_thread()?;
        Ok(Proxy(match self.definition.name {
            GATEWAY => Box::new(gateway::start(&self.flags, &runtime, on_ready)?),
            _ => Box::new(grpc::start(&self.flags, &runtime, loops, on_ready)?),
        }))
    }
}

impl Proxy {
    /// Stops accepting clients. The gRPC proxy also waits for the calls in flight. The process must exit afterward.
    pub fn stop(self) {
        self.0();
    }
}

/// Starts the thread for a proxy's connections to members and its periodic work. It runs until the process exits. Other
/// threads may use `Handle::block_on`.
fn start_io_thread() -> Result<Handle, Error> {
    let runtime = Builder::new_current_thread().enable_io().enable_time().build().map_err(Error::Thread)?;
    let handle = runtime.handle().clone();
    let hold = |pool: &threads::Pool| pool.hold().map_err(Error::Thread);
    let pools = [hold(threads::io())?, hold(net::dial::lookups())?];
    let run = move || {
        let _pools = pools;
        runtime.block_on(run_periodic_work());
    };
    threads::spawn(threads::Kind::Peers, run).map_err(Error::Thread)?;
    Ok(handle)
}

const INTERVAL: Duration = Duration::from_secs(5);

/// Returns freed memory to the system, and starts the threads that jobs wait for. It never returns.
async fn run_periodic_work() {
    let mut trimmer = Trimmer::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        base::threads::retry_starts();
        // An idle proxy has little memory, so its trims are too cheap to need a longer interval.
        let is_idle = false;
        trimmer.step(is_idle);
    }
}
