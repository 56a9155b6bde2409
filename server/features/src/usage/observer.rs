//! The statistics' part of every request, on its event loop.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use net::front::grpc::{
    CallId, Code, ConnectionObserver, Frame, Kind, Method, MovedObserver, NewConnection, OnResponse,
};

use crate::usage::clients::{Connection, ConnectionId, Counter};
use crate::usage::request_key::{RequestKey, has_range_end};
use crate::usage::statistics::Statistics;
use crate::usage::traffic::{Sample, Sampler, Sums};

const LARGE_REQUEST_BYTES: usize = 16 << 10;
const SLOW_RANGE: Duration = Duration::from_millis(50);

/// Each class is sampled on its own, so that many cheap requests do not hide a few expensive ones.
#[derive(Clone, Copy)]
enum Class {
    Get,
    Range,
    Write,
    LargeWrite,
    Stream,
    StreamFailure,
    Other,
}

thread_local! {
    static SAMPLERS: [Sampler; 7] = const { [const { Sampler::new() }; 7] };
    /// By the number of their connection.
    static OBSERVERS: RefCell<Vec<Weak<Observer>>> = const { RefCell::new(Vec::new()) };
}

struct Observer {
    statistics: Arc<Statistics>,
    connection: Arc<Connection>,
    /// A copy of the connection's user that needs no lock.
    user: RefCell<String>,
    /// The code and the error of the sampled request that has just ended, if it has failed.
    failure: Rc<Cell<Option<(&'static str, &'static str)>>>,
    open: Arc<OpenConnection>,
}

/// The observers that a connection has had on different threads share this. The last one closes the connection.
struct OpenConnection {
    statistics: Arc<Statistics>,
    connection: Arc<Connection>,
}

/// Attributes the connection of `call` to `user`. Call it on the connection's loop.
pub fn note_user(call: CallId, user: &str) {
    let observer = OBSERVERS.with_borrow(|all| all.get(call.connection() as usize)?.upgrade());
    if let Some(observer) = observer.filter(|observer| *observer.user.borrow() != user) {
        user.clone_into(&mut observer.user.borrow_mut());
        observer.connection.set_user(user);
    }
}

impl Statistics {
    /// Counts the calls of a connection.
    pub fn observe(self: &Arc<Self>, connection: &NewConnection<'_>) -> Option<Rc<dyn ConnectionObserver>> {
        self.counts_requests().then(|| Observer::new(self, connection) as _)
    }
}

impl Observer {
    fn new(statistics: &Arc<Statistics>, new: &NewConnection<'_>) -> Rc<Observer> {
        let user = new.common_name.unwrap_or_default();
        let connection = statistics.clients.open(ConnectionId::of(new.call), new.address, user);
        let open = Arc::new(OpenConnection { statistics: Arc::clone(statistics), connection });
        Observer::on_this_loop(open, user.to_owned())
    }

    fn on_this_loop(open: Arc<OpenConnection>, user: String) -> Rc<Observer> {
        let observer = Rc::new(Observer {
            statistics: Arc::clone(&open.statistics),
            connection: Arc::clone(&open.connection),
            user: user.into(),
            failure: Rc::default(),
            open,
        });
        OBSERVERS.with_borrow_mut(|all| {
            let number = observer.connection.id.0 as usize;
            all.resize_with(all.len().max(number + 1), Weak::new);
            all[number] = Rc::downgrade(&observer);
        });
        observer
    }

    #[cold]
    fn sample(&self, method: Method, class: Class, message: &[u8], weight: u32, at: Instant) -> OnResponse {
        let ((key, is_write), request_bytes) = (RequestKey::parse(method, message), message.len());
        let (statistics, connection) = (Arc::clone(&self.statistics), Arc::clone(&self.connection));
        let failure = Rc::clone(&self.failure);
        Box::new(move |response_bytes| {
            let (failure, client) = (failure.take(), connection.name());
            let is_traffic = !matches!(class, Class::Other);
            let is_notable = failure.is_some() || !is_traffic || method == Method::DeleteRange;
            let is_slow = matches!(class, Class::Range) && at.elapsed() >= SLOW_RANGE;
            match statistics.on_call.get() {
                Some(on_call) if is_notable => on_call(method.name(), failure, &client, &key.bytes, weight),
                Some(on_call) if is_slow => on_call("Range", Some(("Slow", "")), &client, &key.bytes, 0),
                _ => {}
            }
            // A write that a limit or the quota has rejected has stored nothing.
            if is_traffic && !(is_write && matches!(failure, Some(("ResourceExhausted", _)))) {
                let sums = Sums::of_requests(weight, is_write, request_bytes + response_bytes);
                statistics.traffic.record(Sample { key: Arc::new(key), client, sums });
            }
        })
    }

    /// A stream's responses may come late and in any number, so requests and failures are sampled separately.
    fn sample_stream(&self, method: Method, message: &[u8], failure: Option<(&str, &str)>) {
        let class = if failure.is_some() { Class::StreamFailure } else { Class::Stream };
        if let Some(on_call) = self.statistics.on_call.get()
            && let Some(weight) = SAMPLERS.with(|samplers| samplers[class as usize].sample(Instant::now()))
        {
            let (key, _) = RequestKey::parse(method, message);
            on_call(method.name(), failure, &self.connection.name(), &key.bytes, weight);
        }
    }
}

impl ConnectionObserver for Observer {
    fn request(&self, method: Method, message: &[u8], call_started: Instant) -> Option<OnResponse> {
        let (requests, bytes, class) = match method {
            Method::Range | Method::RangeStream => {
                let class = if has_range_end(message) { Class::Range } else { Class::Get };
                (Counter::Reads, Counter::OtherReceivedBytes, class)
            }
            Method::Put | Method::DeleteRange | Method::Txn => {
                let class =
                    if message.len() < LARGE_REQUEST_BYTES { Class::Write } else { Class::LargeWrite };
                (Counter::Writes, Counter::WriteBytes, class)
            }
            _ => (Counter::OtherRequests, Counter::OtherReceivedBytes, Class::Other),
        };
        self.connection.add(requests, 1);
        self.connection.add(bytes, message.len() as u64);
        if matches!(class, Class::Other) && method.runs_as_stream() {
            self.sample_stream(method, message, None);
            return None;
        }
        let weight = SAMPLERS.with(|samplers| samplers[class as usize].sample(call_started))?;
        Some(self.sample(method, class, message, weight, call_started))
    }

    fn response(&self, method: Method, bytes: usize) {
        let counter = match method {
            Method::Range | Method::RangeStream => Counter::ReadBytes,
            Method::Watch => Counter::WatchBytes,
            _ => Counter::OtherSentBytes,
        };
        self.connection.add(counter, bytes as u64);
    }

    fn inspect(&self, method: Method, frame: &Frame) {
        if let Some(code) = frame.read_outline(|message| failure_in(method, message)) {
            self.failed(method, code, "");
        }
    }

    fn end(&self, method: Method, code: Code, took: Duration) {
        // Streams usually end by being canceled, and locks wait for other clients.
        if method.kind() == Kind::Unary && !matches!(method, Method::Lock | Method::Campaign) {
            self.connection.add(Counter::Nanoseconds, took.as_nanos() as u64);
        }
        if !matches!(code, Code::Ok | Code::Canceled) {
            self.connection.add(Counter::Errors, 1);
        }
    }

    fn failed(&self, method: Method, code: &'static str, error: &'static str) {
        match method.runs_as_stream() {
            true => self.sample_stream(method, &[], Some((code, error))),
            false => self.failure.set(Some((code, error))),
        }
    }

    fn refused(&self, code: &'static str, error: &'static str) {
        let Some(on_call) = self.statistics.on_call.get() else { return };
        on_call("Connection", Some((code, error)), &self.connection.name(), b"", 0);
    }

    fn depart(&self) -> Option<MovedObserver> {
        let open = Arc::clone(&self.open);
        let user = self.user.borrow().clone();
        Some(Box::new(move || Observer::on_this_loop(open, user)))
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.statistics.clients.close(&self.connection);
    }
}

/// A code for a response that reports a failure although the status of its call is OK.
fn failure_in(method: Method, message: &[u8]) -> Option<&'static str> {
    let has = |tag| api::fields(message).map(|field| field.0).find(|own| *own >= tag) == Some(tag);
    // The fields are `succeeded`, `TTL`, `canceled`, `compact_revision` and `cancel_reason`.
    match method {
        Method::Txn if !has(2) && !message.is_empty() => Some("CompareFailed"),
        Method::LeaseKeepAlive if !has(3) => Some("LeaseNotFound"),
        Method::Watch if has(4) => has(6).then_some("Rejected").or(has(5).then_some("Compacted")),
        _ => None,
    }
}
