//! Members whose command line the test controls. They listen on port 0, and the test reads their addresses in the log.

use std::ffi::OsStr;
use std::fs;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, ExitStatus};

use test_support::{Process, TestCommand, http, server_binary};

/// Raises the request timeout to 35 s, so that no write times out on a busy machine. A single member starts at once.
pub(crate) const LONG_ELECTION: &str = "--election-timeout=15000";

/// Logged with the address of each client listener.
const SERVING: &str = "serving client traffic";

/// The limit of anonymous memory under a [`Launcher`]. A corrupt length must not become an allocation.
const MAX_MEMORY_KIB: u64 = 1 << 20;

/// The command of a member with this data directory. Flags that the test adds later override these.
pub(crate) fn graven(data: &Path) -> Command {
    let mut command = Command::for_test(server_binary());
    command
        .args(["--data-dir".as_ref(), data.as_os_str()])
        .args(["--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:1"])
        .args(["--listen-peer-urls=http://127.0.0.1:0", LONG_ELECTION, "--wal-segment-bytes=8388608"]);
    command
}

/// Runs the program and arguments of `command` through a wrapper, such as `unshare` and its flags.
pub(crate) fn wrapped(wrapper: &[impl AsRef<OsStr>], command: &Command) -> Command {
    let mut wrapped = Command::for_test(&wrapper[0]);
    wrapped.args(&wrapper[1..]).arg(command.get_program()).args(command.get_args());
    wrapped
}

/// The first address in a log line, with or without a URL scheme.
pub(crate) fn address_in(line: &str) -> SocketAddr {
    let words = line.split('"').map(|word| word.rsplit_once("://").map_or(word, |(_, address)| address));
    words.flat_map(str::parse).next().expect("the line has an address")
}

/// Starts up to 16 event loops, which run while the result lives.
pub(crate) fn connect_to_all_loops(address: SocketAddr) -> impl Sized {
    [(); 16].map(|()| {
        let mut connection = http::Connection::open(address).unwrap();
        connection.exchange(http::request("GET", "/version", &[("Connection", "keep-alive")], "")).unwrap();
        connection
    })
}

pub(crate) fn loop_threads(pid: u32) -> usize {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let names = threads.flat_map(|thread| fs::read_to_string(thread.path().join("comm")));
    names.filter(|name| name.starts_with("loop-")).count()
}

/// A [`Process`] with methods that panic on failure.
pub(crate) struct Member(Process);

impl Member {
    pub(crate) fn start(mut command: Command) -> Member {
        Member(Process::spawn(&mut command).unwrap())
    }

    /// Waits for the next log line that contains `text`.
    pub(crate) fn line(&mut self, text: &str) -> String {
        self.wait_for_line(text).unwrap()
    }

    /// Waits for the address of the next client listener.
    pub(crate) fn address(&mut self) -> SocketAddr {
        address_in(&self.line(SERVING))
    }

    /// Waits for the exit and returns the code as a shell shows it: 128 plus the number of a fatal signal.
    pub(crate) fn exit_code(&self) -> i32 {
        let status = self.wait().unwrap();
        status.signal().map_or_else(|| status.code().unwrap(), |signal| 128 + signal)
    }

    /// A field of `/proc/PID/status`.
    pub(crate) fn proc_status(&self, name: &str) -> String {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap();
        status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap().trim().to_owned()
    }

    pub(crate) fn resident_bytes(&self) -> u64 {
        self.proc_status("VmRSS").trim_end_matches(" kB").parse::<u64>().unwrap() << 10
    }

    pub(crate) fn open_files(&self) -> usize {
        fs::read_dir(format!("/proc/{}/fd", self.pid())).unwrap().count()
    }
}

impl Deref for Member {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.0
    }
}

impl DerefMut for Member {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.0
    }
}

/// Runs binaries under a memory limit, for starts that may fail.
#[derive(Clone, Debug, Default)]
pub(crate) struct Launcher {
    /// The words before the binary, such as `setpriv` and its flags.
    pub(crate) wrapper: Vec<String>,
    pub(crate) flags: Vec<String>,
}

pub(crate) enum Outcome {
    /// With the log.
    Exited(ExitStatus, String),
    /// With HOST:PORT for clients.
    Serving(Member, String),
}

impl Launcher {
    /// Adds the memory limit and the wrapper to a command.
    pub(crate) fn wrap(&self, command: &Command) -> Command {
        let limit =
            ["sh", "-c", &format!("ulimit -d {MAX_MEMORY_KIB}; exec \"$@\""), "sh"].map(str::to_owned);
        wrapped(&[&limit, &self.wrapper[..]].concat(), command)
    }

    /// Starts the server on `data` and waits until it serves clients or exits.
    pub(crate) fn serve(&self, data: &Path) -> anyhow::Result<Outcome> {
        let mut member = Member::start(self.wrap(graven(data).args(&self.flags)));
        Ok(match member.find_line(&[SERVING])? {
            Some(line) => Outcome::Serving(member, address_in(&line).to_string()),
            None => Outcome::Exited(member.wait()?, member.log()),
        })
    }
}
