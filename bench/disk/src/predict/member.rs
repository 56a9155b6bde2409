//! Starts and monitors the member process.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use bench::measure::{Error, Result, Stop, WalMethod};

use super::serve::COMMAND;

/// Generous, because the member preallocates a log segment before it serves.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How often to check for Ctrl-C during startup.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A process closes its sockets before it exits. Closing its files may take seconds on a busy disk.
const EXIT_TIME: Duration = Duration::from_secs(10);
/// Limits the log line that an error quotes.
const MAX_QUOTED_CHARS: usize = 300;

/// A member on an empty directory. It is killed on drop, because its data is discarded anyway.
pub(super) struct Member {
    child: Child,
    stderr_path: PathBuf,
}

impl Member {
    /// Starts the member in `dir` and waits until it serves. Also returns its client address.
    ///
    /// # Errors
    /// If it fails to start, with its last log line, or [`Error::Interrupted`].
    pub(super) fn start(dir: &Path, method: wal::Method, stop: &Stop) -> Result<(Member, SocketAddr)> {
        let stderr_path = dir.join("said");
        let log = File::create(&stderr_path).map_err(Error::io("create", &stderr_path))?;
        let program = std::env::current_exe().map_err(Error::io("find", Path::new("this program")))?;
        let mut child = Command::new(&program)
            .arg(COMMAND)
            .arg(dir.join("data"))
            .args(["--method", &WalMethod::from(method).name()])
            // Keep Ctrl-C in the terminal from reaching the member.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .map_err(Error::io("start", &program))?;
        let out = child.stdout.take().expect("stdout is piped");
        let mut member = Member { child, stderr_path };
        let (sender, receiver) = channel::<String>();
        thread::spawn(move || {
            let mut line = String::new();
            // The line stays empty if the member exits before it serves.
            let _ = BufReader::new(out).read_line(&mut line);
            let _ = sender.send(line);
        });
        let started = Instant::now();
        let line = loop {
            stop.check()?;
            match receiver.recv_timeout(POLL_INTERVAL) {
                Ok(line) => break line,
                Err(RecvTimeoutError::Timeout) if started.elapsed() < TIMEOUT => {}
                Err(_) => return Err(member.failed(&format!("was not ready within {} s", TIMEOUT.as_secs()))),
            }
        };
        let address = line.trim().parse().map_err(|_| member.failed("did not start"))?;
        Ok((member, address))
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Replaces `error` with the member's exit status if the member has exited.
    pub(super) fn explain(&mut self, error: Error) -> Error {
        let has_exited = !matches!(error, Error::Interrupted) && self.wait_for_exit(EXIT_TIME).is_some();
        if has_exited { self.failed("exited under load") } else { error }
    }

    fn wait_for_exit(&mut self, time: Duration) -> Option<ExitStatus> {
        let started = Instant::now();
        loop {
            match self.child.try_wait().ok()? {
                None if started.elapsed() < time => thread::sleep(Duration::from_millis(5)),
                status => return status,
            }
        }
    }

    /// An error with the member's exit status, if any, and its last log line.
    fn failed(&mut self, what: &str) -> Error {
        let how = match self.wait_for_exit(POLL_INTERVAL).map(|status| (status.code(), status.signal())) {
            Some((Some(code), _)) => format!(" (exit code {code})"),
            Some((None, Some(signal))) => format!(" (signal {signal})"),
            _ => String::new(),
        };
        let stderr_path = fs::read_to_string(&self.stderr_path).unwrap_or_default();
        let last = stderr_path.lines().rev().map(str::trim).find(|line| !line.is_empty());
        let last = last.map_or("nothing".to_owned(), |line| line.chars().take(MAX_QUOTED_CHARS).collect());
        Error::Wrong(format!("the server on this disk {what}{how}; last log line: {last}"))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // If the member has exited already, this only reaps it.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
