//! The hidden command `graven-disk serve-member DIR`: runs a member as `graven` does, until the parent process exits.
//!
//! It prints its address to stdout and stops at the end of stdin, which comes even if the parent is killed.

use std::io;
use std::path::PathBuf;

use bench::measure::{Error, Result, WalMethod, print_line};
use clap::Args;
use server::{Config, Flags, Parsed, Server};

use crate::outcome::Outcome;

pub(super) const COMMAND: &str = "serve-member";

/// Options of `graven-disk serve-member`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// An empty directory.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// How appends to the log are made durable.
    #[arg(long, value_enum, default_value_t)]
    method: WalMethod,
}

pub(crate) fn run(arguments: &Arguments) -> Result<Outcome> {
    let config = config(arguments)?;
    let failed = |error: &dyn std::fmt::Display| Error::Wrong(format!("the server failed: {error:#}"));
    server::start_log(&config.logging).map_err(|e| failed(&e))?;
    let server = Server::open(&config).map_err(|error| failed(&server::error_chain(error.as_ref())))?;
    for address in server.client_addresses() {
        print_line(address);
    }
    let ended = io::copy(&mut io::stdin().lock(), &mut io::sink());
    server.stop().map_err(|error| failed(&server::error_chain(error.as_ref())))?;
    ended.map(|_| Outcome::Fit).map_err(|error| failed(&error))
}

/// The defaults of `graven`, except for free ports. Environment variables are ignored.
fn config(arguments: &Arguments) -> Result<Config> {
    const ANY_PORT: &str = "http://127.0.0.1:0";
    let dir = arguments.dir.to_str().ok_or_else(|| {
        Error::Usage(format!("{} is not UTF-8, which the server's flags require", arguments.dir.display()))
    })?;
    let method = arguments.method.name();
    let words = [
        ("--data-dir", dir),
        ("--listen-client-urls", ANY_PORT),
        ("--advertise-client-urls", ANY_PORT),
        ("--listen-peer-urls", ANY_PORT),
        ("--wal-sync-method", &method),
    ];
    let words = words.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value.to_owned()]);
    let invalid = |error: &dyn std::fmt::Display| Error::Wrong(format!("the server's flags: {error}"));
    match Flags::parse(words, []).map_err(|error| invalid(&error))? {
        Parsed::Run(flags) => Config::from_flags(&flags).map_err(|error| invalid(&error)),
        Parsed::Help => unreachable!("no flag above requests help"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_has_the_defaults_of_graven() {
        let arguments = Arguments { dir: "/nowhere/data".into(), method: wal::Method::Dsync.into() };
        let Parsed::Run(flags) = Flags::parse([], []).unwrap() else { panic!("no flag requests help") };
        let (found, plain) = (config(&arguments).unwrap(), Config::from_flags(&flags).unwrap());
        let storage = &found.storage;
        assert_eq!((storage.wal_method.as_str(), &storage.data_dir), ("dsync", &arguments.dir));
        let mut adjusted = found.clone();
        adjusted.storage.data_dir.clone_from(&plain.storage.data_dir);
        adjusted.storage.wal_method.clone_from(&plain.storage.wal_method);
        adjusted.clients.listeners.clone_from(&plain.clients.listeners);
        adjusted.clients.advertise_urls.clone_from(&plain.clients.advertise_urls);
        adjusted.cluster.listeners.clone_from(&plain.cluster.listeners);
        adjusted.warnings.clone_from(&plain.warnings);
        assert_eq!(adjusted, plain);
    }
}
