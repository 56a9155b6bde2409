//! A child process and its log.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, ensure};
pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

use crate::test_support::{TIMEOUT, poll};

/// A child process whose stdout and stderr go to a log file. It is killed when dropped.
#[derive(Debug)]
pub struct Process {
    child: Mutex<Child>,
    log: File,
    /// The offset in the log of the first line that [`Process::find_line`] has not examined.
    cursor: u64,
}

impl Process {
    /// Starts `command` with a temporary log file.
    pub fn spawn(command: &mut Command) -> anyhow::Result<Self> {
        Self::spawn_with_log(command, tempfile::tempfile()?)
    }

    /// Starts `command` with the given log file, which must be open for reading and writing.
    pub fn spawn_with_log(command: &mut Command, log: File) -> anyhow::Result<Self> {
        let output = log.try_clone()?.into();
        Self::spawn_with_output(command, log, output)
    }

    /// Like [`Process::spawn_with_log`], but stdout and stderr go to `output`, which need not be the log.
    pub fn spawn_with_output(command: &mut Command, log: File, output: OwnedFd) -> anyhow::Result<Self> {
        // A member would read the variables of the tests as settings.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("GRAVEN_") && command.get_envs().all(|(set, _)| set != name)
            {
                command.env_remove(name);
            }
        }
        let cursor = log.metadata()?.len();
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        let child = command.spawn().with_context(|| format!("cannot start {:?}", command.get_program()))?;
        Ok(Self { child: Mutex::new(child), log, cursor })
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child().id()
    }

    /// The whole log so far.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&self.read_log(0).unwrap_or_default()).into_owned()
    }

    /// Waits for the next log line that contains one of `texts`. Returns `None` if the process exits without one.
    pub fn find_line(&mut self, texts: &[&str]) -> anyhow::Result<Option<String>> {
        let result = poll(|| {
            // Checked before the read, so that the last lines are not missed.
            let has_exited = self.exit_status().is_some();
            let unread = self.read_log(self.cursor).ok()?;
            for line in unread.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n")) {
                self.cursor += line.len() as u64;
                let line = String::from_utf8_lossy(line);
                if texts.iter().any(|text| line.contains(text)) {
                    return Some(Some(line.trim_end().to_owned()));
                }
            }
            has_exited.then_some(None)
        });
        result.with_context(|| format!("no line with {texts:?} within {TIMEOUT:?}:\n{}", self.log()))
    }

    /// Waits for the next log line that contains `text`. Fails if the process exits without one.
    pub fn wait_for_line(&mut self, text: &str) -> anyhow::Result<String> {
        self.find_line(&[text])?.with_context(|| format!("exited without logging {text:?}:\n{}", self.log()))
    }

    /// The exit status, or `None` while the process is running or stopped by a signal.
    pub fn exit_status(&self) -> Option<ExitStatus> {
        self.child().try_wait().ok()?
    }

    /// Waits until the process exits.
    pub fn wait(&self) -> anyhow::Result<ExitStatus> {
        poll(|| self.exit_status()).with_context(|| format!("no exit within {TIMEOUT:?}:\n{}", self.log()))
    }

    /// Sends a signal. Fails if the process has exited, because its id may have been reused.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let mut child = self.child();
        let status = child.try_wait()?;
        ensure!(status.is_none(), "already exited with {status:?}:\n{}", self.log());
        Ok(kill_process(Pid::from_child(&child), signal)?)
    }

    /// Sends SIGTERM, unless the process has exited, and waits for the exit.
    pub fn terminate(&self) -> anyhow::Result<ExitStatus> {
        _ = self.signal(Signal::TERM);
        self.wait()
    }

    /// Sends SIGKILL, unless the process has exited, and waits for the exit.
    pub fn kill(&self) -> anyhow::Result<()> {
        let mut child = self.child();
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    fn child(&self) -> MutexGuard<'_, Child> {
        self.child.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads by position, because the child shares the file offset.
    fn read_log(&self, offset: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.log.metadata()?.len().saturating_sub(offset) as usize];
        self.log.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }
}

/// These methods panic on failure.
impl Process {
    /// See [`Process::spawn`].
    pub fn start(mut command: Command) -> Self {
        Self::spawn(&mut command).expect("the program starts")
    }

    /// See [`Process::wait_for_line`].
    pub fn line(&mut self, text: &str) -> String {
        self.wait_for_line(text).expect("the line is logged")
    }

    /// Waits for the exit and returns the code as a shell shows it: 128 plus the number of a fatal signal.
    pub fn exit_code(&self) -> i32 {
        let status = self.wait().expect("the process exits");
        status.code().unwrap_or_else(|| 128 + status.signal().expect("a signal has ended it"))
    }

    /// A field of `/proc/PID/status`.
    pub fn proc_status(&self, name: &str) -> String {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("the process runs");
        let value = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.expect("the field exists").trim().to_owned()
    }

    /// The resident memory, with mapped files.
    pub fn resident_bytes(&self) -> u64 {
        self.proc_status("VmRSS").trim_end_matches(" kB").parse::<u64>().expect("a number") << 10
    }

    /// The number of file descriptors.
    pub fn open_files(&self) -> usize {
        fs::read_dir(format!("/proc/{}/fd", self.pid())).expect("the process runs").count()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.kill();
    }
}
