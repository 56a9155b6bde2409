//! Servers that a measurement starts: each in a process group of its own, which is ended as a whole when the measurement ends,
//! however it ends ([`heir`]).

mod cluster;
mod heir;

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use measure::{Scratch, Undo};
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, test_kill_process_group, waitpgid};

pub(crate) use self::cluster::{Cluster, Role, Seat};
pub(crate) use self::heir::{HEIR, Heir, run_heir};
use crate::client::{Target, log_in};
use crate::error::{Error, Result};
use crate::process;

/// How long it may take until it answers.
const START: Duration = Duration::from_secs(60);
/// How often it is asked whether it does.
const ASK: Duration = Duration::from_millis(20);
/// How long it may take to end when it is asked to, before it is killed.
const END: Duration = Duration::from_secs(10);
/// How long a process may take from its last word to its end.
const CLOSING: Duration = Duration::from_millis(500);
/// Of what it said last.
const LINES: usize = 3;
const LINE_CHARS: usize = 300;

/// A process group that answers as an etcd does. Ended when dropped.
pub(crate) struct Server {
    child: Child,
    group: Pid,
    /// What asked for it.
    flag: String,
    /// In the results.
    pub(crate) name: String,
    pub(crate) target: Target,
    /// As it says itself.
    pub(crate) version: String,
    said: Said,
    heir: Rc<Heir>,
    /// A panic ends it as well.
    _undo: Undo,
    /// Its folder; last, so that it is removed when nothing runs any more.
    _dir: Scratch,
}

impl Server {
    /// Starts `command`, which is to serve clients at `target`. `flag` is what asked for it.
    pub(crate) fn spawn(
        mut command: Command,
        flag: &str,
        name: &str,
        target: Target,
        dir: Scratch,
        heir: &Rc<Heir>,
    ) -> Result<Server> {
        let refused = |what: String| Error::Usage(format!("{flag}: {what}"));
        // A group of its own: Ctrl-C in the terminal reaches us and not it, and all it starts ends with it.
        let mut child = command
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| refused(format!("cannot be started: {error}")))?;
        let said = Said::default();
        said.listen(child.stdout.take());
        said.listen(child.stderr.take());
        let group = Pid::from_child(&child);
        heir.add(group);
        let name = name.to_owned();
        let version = String::new();
        let (heir, _undo) = (heir.clone(), Undo::new(move || kill(group)));
        Ok(Server {
            child,
            group,
            flag: flag.to_owned(),
            name,
            target,
            version,
            said,
            heir,
            _undo,
            _dir: dir,
        })
    }

    /// [`Error::Usage`] with its last words if it has ended before anything was asked of it.
    fn check_started(&mut self) -> Result<()> {
        match self.ended() {
            None => Ok(()),
            Some(how) => Err(Error::Usage(format!("{}: does not start: it ended with {how}", self.flag))),
        }
    }

    /// Whether it does by now; [`Error::Usage`] when it has had its time.
    fn answers(&mut self, begun: Instant) -> Result<bool> {
        match log_in(&mut self.target, None) {
            Ok(version) => {
                self.version = version;
                Ok(true)
            }
            Err(why) if begun.elapsed() > START => {
                let (flag, seconds, heard) = (&self.flag, START.as_secs(), self.said.last());
                Err(Error::Usage(format!(
                    "{flag}: does not answer {seconds} s after its start: {why}; {heard}"
                )))
            }
            Err(_) => Ok(false),
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Its processes that live now.
    pub(crate) fn processes(&self) -> Vec<u32> {
        process::members(self.group)
    }

    /// An error with its last words if it runs no more.
    pub(crate) fn check(&mut self) -> Result<()> {
        match self.ended() {
            None => Ok(()),
            Some(words) => {
                Err(Error::Died(format!("{}: the server ended in the middle of a round: {words}", self.name)))
            }
        }
    }

    /// How, with its last words, if it has.
    pub(crate) fn ended(&mut self) -> Option<String> {
        let status = self.child.try_wait().ok()??;
        let how = match (status.code(), status.signal()) {
            (Some(code), _) => format!("exit code {code}"),
            (None, Some(signal)) => format!("signal {signal}"),
            (None, None) => "no status".to_owned(),
        };
        Some(format!("{how}; {}", self.said.last()))
    }

    /// Asks all its processes to end, and kills those that do not.
    fn end(&mut self) {
        let _ = kill_process_group(self.group, Signal::TERM);
        let by = Instant::now() + END;
        while Instant::now() < by {
            // The leader has to be waited for, or it stays in the group.
            let _ = self.child.try_wait();
            if test_kill_process_group(self.group).is_err() {
                return;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        let _ = kill_process_group(self.group, Signal::KILL);
        let _ = self.child.wait();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.end();
        self.heir.remove(self.group);
    }
}

/// Kills a group without asking, and takes leave of those that are our children.
fn kill(group: Pid) {
    let _ = kill_process_group(group, Signal::KILL);
    while let Ok(Some(_)) = waitpgid(group, WaitOptions::empty()) {}
}

/// The last lines that a server has written.
#[derive(Clone, Default)]
struct Said {
    heard: Arc<(Mutex<Heard>, Condvar)>,
}

#[derive(Default)]
struct Heard {
    lines: VecDeque<String>,
    /// Streams that have not ended.
    open: usize,
}

impl Said {
    /// Reads on to the end, so that the server never waits for somebody to take its log.
    fn listen(&self, from: Option<impl Read + Send + 'static>) {
        let said = self.clone();
        let from = BufReader::new(from.expect("it is piped"));
        said.lock().open += 1;
        std::thread::spawn(move || {
            for line in from.split(b'\n').map_while(std::result::Result::ok) {
                let line: String = String::from_utf8_lossy(&line).trim().chars().take(LINE_CHARS).collect();
                let lines = &mut said.lock().lines;
                if !line.is_empty() {
                    lines.push_back(line);
                }
                if lines.len() > LINES {
                    lines.pop_front();
                }
            }
            said.lock().open -= 1;
            said.heard.1.notify_all();
        });
    }

    /// In one line. What a process wrote just before its end may still be on its way through the pipe.
    fn last(&self) -> String {
        let waited = self.heard.1.wait_timeout_while(self.lock(), CLOSING, |heard| heard.open > 0);
        let (heard, _) = waited.expect("nothing panics while it is held");
        if heard.lines.is_empty() {
            return "it said nothing".to_owned();
        }
        let lines: Vec<&str> = heard.lines.iter().map(String::as_str).collect();
        format!("it said: {}", lines.join(" | "))
    }

    fn lock(&self) -> MutexGuard<'_, Heard> {
        self.heard.0.lock().expect("nothing panics while it is held")
    }
}
