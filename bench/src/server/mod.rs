//! Server processes started by a measurement. Each has its own process group, which is stopped however the measurement
//! ends ([`Group`]).

mod cluster;

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, test_kill_process_group, waitpgid};

use crate::client::{Target, log_in};
use crate::error::{Error, Result};
use crate::measure::{PanicCleanup, ScratchDir, Stop, quoted};
use crate::process;

pub(crate) use self::cluster::{Cluster, MemberAddresses, Relay};

/// How long a server may take to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How often its readiness is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a server may take to exit after SIGTERM before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The same if its last writes are measured, possibly on a slow disk.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a dying process may take from its last output to its exit.
const EXIT_GRACE: Duration = Duration::from_millis(500);
/// Limits on the log tail that is kept for error messages.
const MAX_LOG_LINES: usize = 3;
const MAX_LINE_CHARS: usize = 300;

/// A process group that serves etcd's API. It is stopped when dropped.
pub(crate) struct Server {
    command: Command,
    group: Group,
    /// The flag that specified this server, for messages.
    flag: String,
    pub(crate) name: String,
    pub(crate) target: Target,
    pub(crate) version: String,
    /// The data from before each [`Server::rejoin_empty`].
    old_dirs: Vec<ScratchDir>,
    /// Declared last, so that the directory is removed after the processes have stopped.
    dir: Rc<ScratchDir>,
}

impl Server {
    /// Starts `command`, which must serve clients at `target`. `flag` identifies it in messages.
    pub(crate) fn spawn(
        mut command: Command,
        flag: &str,
        name: &str,
        target: Target,
        dir: impl Into<Rc<ScratchDir>>,
    ) -> Result<Server> {
        // With its own group, the server does not get the terminal's Ctrl-C, and its children can be stopped with it.
        command.process_group(0).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let group = Group::start(&mut command, flag)?;
        let (flag, name, version) = (flag.to_owned(), name.to_owned(), String::new());
        Ok(Server { command, group, flag, name, target, version, old_dirs: Vec::new(), dir: dir.into() })
    }

    /// Stops the server if it still runs, and starts the same command again.
    pub(crate) fn restart(&mut self) -> Result<()> {
        self.group.stop();
        self.group = Group::start(&mut self.command, &self.flag)?;
        Ok(())
    }

    /// Starts the same command on an empty directory, as a member that was added to its cluster. The old files stay
    /// until the server is dropped, because deleting them would delay the other members on the same disk.
    pub(crate) fn rejoin_empty(&mut self) -> Result<()> {
        self.group.stop();
        let dir = self.dir();
        let old = ScratchDir::create(dir.with_extension(format!("old-{}", self.old_dirs.len())))?;
        std::fs::rename(dir, old.path().join("data"))
            .and_then(|()| std::fs::create_dir(dir))
            .map_err(|error| Error::Wrong(format!("cannot empty {}: {error}", dir.display())))?;
        self.old_dirs.push(old);
        self.command.env("ETCD_INITIAL_CLUSTER_STATE", "existing");
        self.restart()
    }

    /// The next lines of the server's output that contain `text`, each with the time of its arrival.
    pub(crate) fn log_lines_with(&self, text: &'static str) -> Receiver<(Instant, String)> {
        let ((sender, lines), mut log) = (channel(), self.group.log_tail.lock());
        log.subscriber = (log.open > 0).then_some((text, sender));
        lines
    }

    /// Signals all of the server's processes, and does not wait.
    pub(crate) fn signal(&self, signal: Signal) {
        let _ = kill_process_group(self.group.id, signal);
    }

    /// Sends SIGTERM and waits for the exit. Returns the bytes that the processes have written since their start.
    pub(crate) fn shut_down(&mut self, stop: &Stop) -> Result<Option<u64>> {
        let mut processes: Vec<_> =
            self.processes().into_iter().map(|pid| (pid, process::written(pid))).collect();
        self.signal(Signal::TERM);
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        loop {
            let is_running = processes.iter().any(|(pid, _)| process::usage(*pid).is_some());
            for (pid, written) in &mut processes {
                *written = process::written(*pid).or(*written);
            }
            if !is_running {
                return Ok(processes.into_iter().map(|(_, written)| written).sum());
            }
            if Instant::now() > deadline {
                return Err(Error::Wrong(format!("{}: does not stop after SIGTERM", self.name)));
            }
            stop.sleep(Duration::from_millis(2))?;
        }
    }

    /// The line with which a shell starts the same server.
    pub(crate) fn command_line(&self) -> String {
        let words = [self.command.get_program()].into_iter().chain(self.command.get_args());
        Vec::from_iter(words.map(|word| quoted(word.to_string_lossy().into_owned()))).join(" ")
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Fails with [`Error::Usage`] and the last log lines if the server exited during its start.
    fn check_started(&mut self) -> Result<()> {
        match self.ended() {
            None => Ok(()),
            Some(exit) => Err(Error::Usage(format!("{}: does not start: it exited with {exit}", self.flag))),
        }
    }

    /// Whether the server responds. Fails with [`Error::Usage`] after [`START_TIMEOUT`].
    fn is_ready(&mut self, begun: Instant) -> Result<bool> {
        match log_in(&mut self.target, None) {
            Ok(version) => {
                self.version = version;
                Ok(true)
            }
            Err(why) if begun.elapsed() > START_TIMEOUT => {
                let (flag, seconds, log) = (&self.flag, START_TIMEOUT.as_secs(), self.group.log_tail.last());
                Err(Error::Usage(format!(
                    "{flag}: does not respond {seconds} s after its start: {why}; {log}"
                )))
            }
            Err(_) => Ok(false),
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.group.child.id()
    }

    pub(crate) fn processes(&self) -> Vec<u32> {
        process::members(self.group.id)
    }

    /// Fails with the last log lines if the server has exited.
    pub(crate) fn check(&mut self) -> Result<()> {
        match self.ended() {
            None => Ok(()),
            Some(status) => {
                Err(Error::ServerLost(format!("{}: the server exited during a round: {status}", self.name)))
            }
        }
    }

    /// The exit status and the last log lines, if the server has exited.
    pub(crate) fn ended(&mut self) -> Option<String> {
        let status = self.group.child.try_wait().ok()??;
        let exit = match (status.code(), status.signal()) {
            (Some(code), _) => format!("exit code {code}"),
            (None, Some(signal)) => format!("signal {signal}"),
            (None, None) => "no status".to_owned(),
        };
        Some(format!("{exit}; {}", self.group.log_tail.last()))
    }
}

/// The processes of one start of a server. They are stopped when it is dropped, and killed if this program is.
struct Group {
    child: Child,
    id: Pid,
    log_tail: LogTail,
    /// A shell in a group of its own, which kills this one when its input closes. The pipe closes when this program
    /// exits for any reason. `None` without a shell, as in a container, whose end stops all of its processes.
    watchdog: Option<Child>,
    /// Kills the group after a panic.
    _cleanup: PanicCleanup,
}

impl Group {
    fn start(command: &mut Command, flag: &str) -> Result<Group> {
        let mut child =
            command.spawn().map_err(|error| Error::Usage(format!("{flag}: cannot be started: {error}")))?;
        let (id, log_tail) = (Pid::from_child(&child), LogTail::default());
        log_tail.capture(child.stdout.take());
        log_tail.capture(child.stderr.take());
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", &format!("read line; kill -9 -{}", child.id())]).process_group(0);
        let watchdog = shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok();
        Ok(Group { child, id, log_tail, watchdog, _cleanup: PanicCleanup::new(move || kill(id)) })
    }

    /// Sends SIGTERM to the group, and SIGKILL after [`STOP_TIMEOUT`].
    fn stop(&mut self) {
        let _ = kill_process_group(self.id, Signal::TERM);
        let deadline = Instant::now() + STOP_TIMEOUT;
        while Instant::now() < deadline {
            // The group leader stays in the group until it is reaped.
            let _ = self.child.try_wait();
            if test_kill_process_group(self.id).is_err() {
                return;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        let _ = kill_process_group(self.id, Signal::KILL);
        let _ = self.child.wait();
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.stop();
        if let Some(watchdog) = &mut self.watchdog {
            let _ = watchdog.kill();
            let _ = watchdog.wait();
        }
    }
}

/// The program `name` next to this binary, or else on the PATH.
pub(crate) fn find_program(name: &str) -> PathBuf {
    let sibling = std::env::current_exe().map(|own| own.with_file_name(name));
    sibling.ok().filter(|path| path.exists()).unwrap_or_else(|| name.into())
}

/// Sends SIGKILL to a group and reaps those of its processes that are our children.
fn kill(group: Pid) {
    let _ = kill_process_group(group, Signal::KILL);
    while let Ok(Some(_)) = waitpgid(group, WaitOptions::empty()) {}
}

/// The last lines of a server's output.
#[derive(Clone, Default)]
struct LogTail {
    shared: Arc<(Mutex<LogLines>, Condvar)>,
}

#[derive(Default)]
struct LogLines {
    lines: VecDeque<String>,
    /// The number of pipes that are still open.
    open: usize,
    /// See [`Server::log_lines_with`].
    subscriber: Option<(&'static str, Sender<(Instant, String)>)>,
}

impl LogTail {
    /// Reads a pipe to its end on a new thread, so that the server never blocks on its log.
    fn capture(&self, from: Option<impl Read + Send + 'static>) {
        let log_tail = self.clone();
        let from = BufReader::new(from.expect("the output is piped"));
        log_tail.lock().open += 1;
        std::thread::spawn(move || {
            for line in from.split(b'\n').map_while(std::result::Result::ok) {
                let line = String::from_utf8_lossy(&line);
                log_tail.lock().subscriber.take_if(|(text, lines)| {
                    line.contains(*text) && lines.send((Instant::now(), line.to_string())).is_err()
                });
                let line: String = line.trim().chars().take(MAX_LINE_CHARS).collect();
                let lines = &mut log_tail.lock().lines;
                if !line.is_empty() {
                    lines.push_back(line);
                }
                if lines.len() > MAX_LOG_LINES {
                    lines.pop_front();
                }
            }
            let mut log = log_tail.lock();
            log.open -= 1;
            if log.open == 0 {
                log.subscriber = None;
            }
            log_tail.shared.1.notify_all();
        });
    }

    /// The lines, joined into one. Waits briefly, because the last output of a process may still be in the pipe.
    fn last(&self) -> String {
        let waited = self.shared.1.wait_timeout_while(self.lock(), EXIT_GRACE, |log| log.open > 0);
        let (log, _) = waited.expect("the lock is not poisoned");
        if log.lines.is_empty() {
            return "it logged nothing".to_owned();
        }
        let lines: Vec<&str> = log.lines.iter().map(String::as_str).collect();
        format!("it logged: {}", lines.join(" | "))
    }

    fn lock(&self) -> MutexGuard<'_, LogLines> {
        self.shared.0.lock().expect("the lock is not poisoned")
    }
}
