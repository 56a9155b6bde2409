//! The statistics' part of every request, on its event loop.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use front::grpc::{CallId, Code, ConnectionObserver, Kind, Method, MovedObserver, NewConnection, OnResponse};

use crate::clients::{Connection, ConnectionId, Counter};
use crate::request_key::{RequestKey, has_range_end};
use crate::statistics::Statistics;
use crate::traffic::{Sample, Sampler, Sums};

const LARGE_REQUEST_BYTES: usize = 16 << 10;

/// Each class is sampled on its own, so that many cheap requests do not hide a few expensive ones.
#[derive(Clone, Copy)]
enum Class {
    Get,
    Range,
    Write,
    LargeWrite,
}

thread_local! {
    static SAMPLERS: [Sampler; 4] = const { [const { Sampler::new() }; 4] };
    /// By the number of their connection.
    static OBSERVERS: RefCell<Vec<Weak<Observer>>> = const { RefCell::new(Vec::new()) };
}

struct Observer {
    statistics: Arc<Statistics>,
    connection: Arc<Connection>,
    /// A copy of the connection's user that needs no lock.
    user: RefCell<String>,
    /// Whether a limit or the quota has rejected the call that failed last.
    was_rejected: Rc<Cell<bool>>,
    has_moved: Cell<bool>,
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
        Observer::on_this_loop(Arc::clone(statistics), connection, user.to_owned())
    }

    fn on_this_loop(statistics: Arc<Statistics>, connection: Arc<Connection>, user: String) -> Rc<Observer> {
        let observer = Rc::new(Observer {
            statistics,
            connection,
            user: user.into(),
            was_rejected: Rc::default(),
            has_moved: Cell::new(false),
        });
        OBSERVERS.with_borrow_mut(|all| {
            let number = observer.connection.id.0 as usize;
            all.resize_with(all.len().max(number + 1), Weak::new);
            all[number] = Rc::downgrade(&observer);
        });
        observer
    }

    #[cold]
    fn sample(&self, method: Method, message: &[u8], weight: u32) -> OnResponse {
        let ((key, is_write), request_bytes) = (RequestKey::parse(method, message), message.len());
        let (statistics, connection) = (Arc::clone(&self.statistics), Arc::clone(&self.connection));
        let was_rejected = Rc::clone(&self.was_rejected);
        Box::new(move |response_bytes| {
            // A failed call has no response, and gets here right after `end`. A rejected write has stored nothing.
            if is_write && response_bytes == 0 && was_rejected.take() {
                return;
            }
            let sums = Sums::of_requests(weight, is_write, request_bytes + response_bytes);
            statistics.traffic.record(Sample { key: Arc::new(key), client: connection.name(), sums });
        })
    }
}

impl ConnectionObserver for Observer {
    fn request(&self, method: Method, message: &[u8], call_started: Instant) -> Option<OnResponse> {
        let (requests, bytes, class) = match method {
            Method::Range | Method::RangeStream => {
                let class = if has_range_end(message) { Class::Range } else { Class::Get };
                (Counter::Reads, Counter::OtherReceivedBytes, Some(class))
            }
            Method::Put | Method::DeleteRange | Method::Txn => {
                let class =
                    if message.len() < LARGE_REQUEST_BYTES { Class::Write } else { Class::LargeWrite };
                (Counter::Writes, Counter::WriteBytes, Some(class))
            }
            _ => (Counter::OtherRequests, Counter::OtherReceivedBytes, None),
        };
        self.connection.add(requests, 1);
        self.connection.add(bytes, message.len() as u64);
        let class = class?;
        let weight = SAMPLERS.with(|samplers| samplers[class as usize].sample(call_started))?;
        Some(self.sample(method, message, weight))
    }

    fn response(&self, method: Method, bytes: usize) {
        let counter = match method {
            Method::Range | Method::RangeStream => Counter::ReadBytes,
            Method::Watch => Counter::WatchBytes,
            _ => Counter::OtherSentBytes,
        };
        self.connection.add(counter, bytes as u64);
    }

    fn end(&self, method: Method, code: Code, took: Duration) {
        // Streams usually end by being canceled, and locks wait for other clients.
        if method.kind() == Kind::Unary && !matches!(method, Method::Lock | Method::Campaign) {
            self.connection.add(Counter::Nanoseconds, took.as_nanos() as u64);
        }
        if !matches!(code, Code::Ok | Code::Canceled) {
            self.connection.add(Counter::Errors, 1);
            self.was_rejected.set(code == Code::ResourceExhausted);
        }
    }

    fn depart(&self) -> Option<MovedObserver> {
        self.has_moved.set(true);
        let (statistics, connection) = (Arc::clone(&self.statistics), Arc::clone(&self.connection));
        let user = self.user.take();
        Some(Box::new(move || Observer::on_this_loop(statistics, connection, user)))
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        if !self.has_moved.get() {
            self.statistics.clients.close(&self.connection);
        }
    }
}
