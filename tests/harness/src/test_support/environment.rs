//! The variables of every program that a test starts. `environment.sh` and `environment.py` set the same for scripts.
//!
//! - The clouds' metadata endpoints are a closed port on loopback, so a program without keys never gets the machine's.
//! - `GOMAXPROCS` selects the write mode. Unlike `--cores`, it is accepted by etcd, by all releases and by the proxies,
//!   and it holds beside a configuration file.

use std::ffi::OsStr;
use std::num::NonZero;
use std::process::Command;
use std::{env, thread};

/// Selects the mode for many cores, which most users run.
const DEFAULT_CORES: usize = 8;

/// The cores of a member or a store under test: 8, or `GRAVEN_TEST_CORES`. A measurement sets that to `machine`.
///
/// # Panics
/// If the variable is malformed.
pub fn cores() -> usize {
    let Some(value) = env::var_os("GRAVEN_TEST_CORES") else { return DEFAULT_CORES };
    let count: Option<NonZero<usize>> = match &*value.to_string_lossy() {
        "machine" => thread::available_parallelism().ok(),
        text => text.parse().ok(),
    };
    count.expect("GRAVEN_TEST_CORES must be a positive number or `machine`").get()
}

/// Creates commands with the variables of the tests.
pub trait TestCommand {
    /// Replaces [`Command::new`].
    fn for_test(program: impl AsRef<OsStr>) -> Self;

    /// Removes all other variables.
    fn env_reset(&mut self) -> &mut Self;
}

impl TestCommand for Command {
    fn for_test(program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.envs(variables());
        command
    }

    fn env_reset(&mut self) -> &mut Command {
        self.env_clear().envs(variables())
    }
}

/// The words before a program that give it only the variables of the tests and these, which are `NAME=VALUE`.
pub fn env_wrapper(more: impl IntoIterator<Item = impl Into<String>>) -> Vec<String> {
    let assignments = variables().map(|(name, value)| format!("{name}={value}"));
    ["env", "-i"]
        .map(String::from)
        .into_iter()
        .chain(assignments)
        .chain(more.into_iter().map(Into::into))
        .collect()
}

/// Runs the program and arguments of `command` through a wrapper, such as `unshare` and its flags.
pub fn wrapped(wrapper: &[impl AsRef<OsStr>], command: &Command) -> Command {
    let mut wrapped = Command::for_test(&wrapper[0]);
    wrapped.args(&wrapper[1..]).arg(command.get_program()).args(command.get_args());
    wrapped
}

/// Like [`wrapped`], with 1 GiB of anonymous memory: bad input must not become an allocation. `wrapper` may be empty.
pub fn with_memory_limit(wrapper: &[String], command: &Command) -> Command {
    let limit = ["sh", "-c", "ulimit -d 1048576; exec \"$@\"", "sh"].map(str::to_owned);
    wrapped(&[&limit, wrapper].concat(), command)
}

fn variables() -> impl Iterator<Item = (&'static str, String)> {
    let endpoints = include_str!("../../metadata.env").lines().filter_map(|line| line.split_once('='));
    endpoints.map(|(name, value)| (name, value.to_owned())).chain([("GOMAXPROCS", cores().to_string())])
}
