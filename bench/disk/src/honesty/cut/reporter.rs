//! The writer's side of the connection. Acks are sent in order and kept until the witness has recorded them, so the run
//! survives a lost connection or a restart of the witness.

use std::collections::VecDeque;
use std::io::{self, BufReader, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use base::threads::lock;
use bench::measure::{Error, Result};

use super::plan::WINDOW;
use super::protocol::{Ack, Line, Run, read_line};
use super::record::{self, Runs};

/// The timeout for connecting, for the handshake and for each write.
const IO_TIMEOUT: Duration = Duration::from_secs(10);
/// The writer sends a heartbeat if it has been idle for this long.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const RECONNECT_BACKOFF: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct Reporter {
    shared: Arc<ReporterState>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct ReporterState {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// Acks that the witness has not confirmed, in the order in which their syncs returned.
    pending: VecDeque<Ack>,
    /// How many of `pending` were sent on the current connection.
    sent: usize,
    /// The last recorded write of each lane.
    recorded: Vec<u64>,
    /// Finish the run once all acks are recorded.
    ending: bool,
    /// Why the current connection failed.
    lost: Option<String>,
    /// A fatal error. There are no further retries.
    failed: Option<String>,
    /// The lanes must stop without waiting for the witness.
    stopped: bool,
}

impl ReporterState {
    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.lock());
        self.changed.notify_all();
    }

    fn wait<'s>(&self, state: MutexGuard<'s, State>, time: Duration) -> MutexGuard<'s, State> {
        self.changed.wait_timeout(state, time).unwrap_or_else(PoisonError::into_inner).0
    }
}

impl Reporter {
    /// Fails if no witness responds now. Later, the witness may be unreachable for up to `timeout`.
    pub(crate) fn connect(address: &str, run: Run, timeout: Duration) -> Result<Reporter> {
        let shared = Arc::new(ReporterState {
            state: Mutex::new(State { recorded: vec![0; run.lanes as usize], ..State::default() }),
            changed: Condvar::new(),
        });
        let advice = "start `graven-disk honesty witness` there first";
        let connected = handshake(address, &run).map_err(|error| error.explain(address, advice))?;
        let (address, thread_shared) = (address.to_owned(), Arc::clone(&shared));
        let thread =
            std::thread::spawn(move || run_connections(&thread_shared, &address, &run, connected, timeout));
        Ok(Reporter { shared, thread: Some(thread) })
    }

    /// Queues an ack, and blocks while the lane is a full window ahead of the record. Returns false if the run is over.
    pub(crate) fn acknowledge(&self, ack: Ack) -> bool {
        let mut state = self.shared.lock();
        let lane = ack.lane as usize;
        state.pending.push_back(ack);
        self.shared.changed.notify_all();
        while !state.stopped && state.failed.is_none() && ack.sequence >= state.recorded[lane] + WINDOW {
            state = self.shared.wait(state, HEARTBEAT_INTERVAL);
        }
        !state.stopped && state.failed.is_none()
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.shared.lock().failed.clone()
    }

    /// The number of writes that the witness has recorded, over all lanes.
    pub(crate) fn recorded(&self) -> u64 {
        self.shared.lock().recorded.iter().sum()
    }

    /// Releases all blocked lanes.
    pub(crate) fn stop(&self) {
        self.shared.change(|state| state.stopped = true);
    }

    /// Waits until all acks are recorded, then reports the end of the run to the witness.
    pub(crate) fn finish(mut self) -> Result<(), String> {
        self.shared.change(|state| state.ending = true);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        self.failure().map_or(Ok(()), Err)
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.stopped = true;
        if self.thread.is_some() {
            state.failed.get_or_insert_with(|| "the run was canceled".to_owned());
        }
        self.shared.changed.notify_all();
    }
}

/// A connection, and the last write of each lane that the witness had recorded at its start.
type Connection = (TcpStream, Vec<u64>);

/// Sends acks and reconnects as needed, until the run ends or the witness is unreachable for `timeout`.
fn run_connections(shared: &ReporterState, address: &str, run: &Run, first: Connection, timeout: Duration) {
    let mut connection = first;
    while !run_connection(shared, run, connection) {
        match reconnect(shared, address, run, timeout) {
            Ok(next) => connection = next,
            Err(why) => return shared.change(|state| state.failed = Some(why)),
        }
    }
}

fn reconnect(
    shared: &ReporterState,
    address: &str,
    run: &Run,
    timeout: Duration,
) -> Result<Connection, String> {
    let since = Instant::now();
    loop {
        let mut state = shared.lock();
        if let Some(why) = &state.failed {
            return Err(why.clone());
        }
        if since.elapsed() > timeout {
            let why = state.lost.take().unwrap_or_default();
            return Err(format!("the witness at {address} is unreachable ({why})"));
        }
        drop(shared.wait(state, RECONNECT_BACKOFF));
        match handshake(address, run) {
            Ok(connection) => return Ok(connection),
            Err(ConnectError::Unreachable(why)) => shared.lock().lost = Some(why),
            Err(ConnectError::No(why) | ConnectError::BadAddress(why)) => {
                return Err(format!("the witness at {address} rejected the run: {why}"));
            }
        }
    }
}

/// Serves one connection. Returns true if the run is finished.
fn run_connection(shared: &ReporterState, run: &Run, (stream, last): Connection) -> bool {
    shared.change(|state| {
        state.pending.retain(|ack| ack.sequence > last[ack.lane as usize]);
        (state.sent, state.lost, state.recorded) = (0, None, last);
    });
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let why = receive_confirmations(shared, &stream);
            shared.change(|state| _ = state.lost.get_or_insert(why));
        });
        let done = send_acks(shared, run, &stream);
        let _ = stream.shutdown(Shutdown::Both);
        done
    })
}

/// Sends acks and heartbeats. Returns true once all acks are recorded and the end of the run was sent.
fn send_acks(shared: &ReporterState, run: &Run, mut stream: &TcpStream) -> bool {
    loop {
        let mut state = shared.lock();
        if state.sent == state.pending.len()
            && !state.ending
            && state.lost.is_none()
            && state.failed.is_none()
        {
            state = shared.wait(state, HEARTBEAT_INTERVAL);
        }
        if state.lost.is_some() || state.failed.is_some() {
            return false;
        }
        let ended = state.ending && state.pending.is_empty();
        let mut text: String =
            state.pending.iter().skip(state.sent).map(|ack| Line::Ack(*ack).encode()).collect();
        state.sent = state.pending.len();
        if state.ending && !ended && text.is_empty() {
            // Wait for the last confirmations.
            drop(shared.wait(state, HEARTBEAT_INTERVAL));
            continue;
        }
        drop(state);
        if ended {
            text.push_str(&Line::End(run.id).encode());
        } else if text.is_empty() {
            text = Line::Heartbeat.encode();
        }
        if let Err(error) = stream.write_all(text.as_bytes()) {
            shared.lock().lost.get_or_insert(error.to_string());
            return false;
        }
        if ended {
            // All acks are recorded, so the response to the end line does not matter.
            let _ = stream.shutdown(Shutdown::Write);
            return true;
        }
    }
}

/// Processes confirmations until the connection ends, and returns the reason.
fn receive_confirmations(shared: &ReporterState, stream: &TcpStream) -> String {
    // The witness responds to every heartbeat.
    let _ = stream.set_read_timeout(Some(4 * HEARTBEAT_INTERVAL));
    let mut from = BufReader::new(stream);
    let mut confirmed = 0;
    loop {
        let line = match read_line(&mut from) {
            Ok(line) if line.is_empty() => return "connection closed".to_owned(),
            Ok(line) => line,
            Err(error) => return error.to_string(),
        };
        let mut state = shared.lock();
        match Line::decode(&line) {
            Ok(Line::Recorded(count)) if count >= confirmed && count - confirmed <= state.sent as u64 => {
                for _ in confirmed..count {
                    let ack = state.pending.pop_front().expect("no more are confirmed than were sent");
                    state.sent -= 1;
                    let lane = &mut state.recorded[ack.lane as usize];
                    *lane = (*lane).max(ack.sequence);
                }
                confirmed = count;
                shared.changed.notify_all();
            }
            Ok(Line::No(reason)) => {
                state.failed = Some(format!("the witness rejected the run: {reason}"));
                shared.changed.notify_all();
                return reason;
            }
            Ok(_) => return "unexpected line".to_owned(),
            Err(what) => return what,
        }
    }
}

enum ConnectError {
    /// A transient error.
    Unreachable(String),
    No(String),
    /// The address is invalid or does not resolve.
    BadAddress(String),
}

const ADDRESS_ADVICE: &str = "give HOST:PORT of the machine that runs `graven-disk honesty witness`";

impl From<io::Error> for ConnectError {
    fn from(error: io::Error) -> ConnectError {
        ConnectError::Unreachable(error.to_string())
    }
}

impl ConnectError {
    /// `advice` is for a valid address.
    fn explain(self, address: &str, advice: &str) -> Error {
        let (why, advice) = match self {
            ConnectError::Unreachable(why) | ConnectError::No(why) => (why, advice),
            ConnectError::BadAddress(why) => (why, ADDRESS_ADVICE),
        };
        Error::Usage(format!("--witness {address}: {why}: {advice}"))
    }
}

/// Connects and announces the run.
fn handshake(address: &str, run: &Run) -> Result<Connection, ConnectError> {
    let stream = dial(address, &Line::Run(run.clone()))?;
    // The witness sends only one line before the first ack, so dropping the buffer loses nothing.
    let line = read_line(&mut BufReader::new(&stream))?;
    if line.is_empty() {
        return Err(ConnectError::Unreachable("connection closed".to_owned()));
    }
    match Line::decode(&line) {
        Ok(Line::Ok(last)) if last.len() == run.lanes as usize => Ok((stream, last)),
        Ok(Line::No(reason)) => Err(ConnectError::No(reason)),
        _ => Err(ConnectError::No("the server is not a witness".to_owned())),
    }
}

/// Connects, and sends the protocol version and `request`.
fn dial(address: &str, request: &Line) -> Result<TcpStream, ConnectError> {
    let found = address.to_socket_addrs().map_err(|error| ConnectError::BadAddress(error.to_string()))?;
    let mut stream = Err(ConnectError::BadAddress("does not resolve to an address".to_owned()));
    for address in found {
        stream = TcpStream::connect_timeout(&address, IO_TIMEOUT).map_err(ConnectError::from);
        if stream.is_ok() {
            break;
        }
    }
    let stream = stream?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    let hello = Line::Head.encode() + &request.encode();
    (&stream).write_all(hello.as_bytes())?;
    Ok(stream)
}

pub(crate) fn fetch(address: &str) -> Result<Runs> {
    let advice = "start `graven-disk honesty witness` there with its record, or give a copy of the record with --record";
    let stream = dial(address, &Line::Fetch).map_err(|error| error.explain(address, advice))?;
    let name = format!("the witness at {address}");
    let (runs, _) =
        record::read_from(&mut BufReader::new(stream), Path::new(&name), record::Source::Witness)?;
    Ok(runs)
}
