//! The member on real files. `tests/library` has the kills, the power cuts and the model test.

mod directories;
mod erasure;
mod exclusive;
mod faults;
mod file_sizes;
mod full_disk;
mod leases;
mod maintenance;
mod reserve;
mod stages;
mod stored_options;
mod writes;

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use harness::test_support::{TIMEOUT, incompressible, wait_until};
use prost::Message;

use super::{Error, Member, Settings};
use crate::member::request::{Request, Response};
use crate::{Batch, Retention, Watcher, operation};

fn options() -> Settings {
    let mut options = Settings {
        tick: Duration::from_millis(5),
        polls: true,
        retention: Some(Retention::All),
        compression: Default::default(),
        ..Settings::new()
    };
    options.wal.segment_bytes = 256 << 10;
    options.wal.fill = wal::Fill::Allocate;
    options
}

fn try_open(dir: &Path, options: Settings) -> Result<Member, Error> {
    super::open(dir, options.validated()?)
}

fn open(dir: &Path) -> Member {
    try_open(dir, options()).unwrap()
}

/// Stops the member without a last checkpoint.
fn kill(member: Member) {
    member.read_failed(engine::Error::Poisoned);
}

/// The requests that wait for the next round.
fn queued(member: &Member) -> usize {
    member.proposals.queue().unwrap().len()
}

fn put_request<'a>(key: &'a str, value: &'a [u8], lease: i64) -> Request<'a> {
    Request::single(operation::Operation::Put { key: key.as_bytes(), value, lease }).unwrap()
}

fn delete(member: &Member, key: &str, range_end: &str) -> Result<Response, Error> {
    let deletion = operation::Operation::Delete { key: key.as_bytes(), range_end: range_end.as_bytes() };
    member.proposals.propose(Request::single(deletion)?)
}

fn put_with_lease(member: &Member, key: &str, value: &[u8], lease: i64) -> Result<i64, Error> {
    Ok(member.proposals.propose(put_request(key, value, lease))?.revision)
}

fn put(member: &Member, key: &str, value: &[u8]) -> Result<i64, Error> {
    put_with_lease(member, key, value, 0)
}

fn get(member: &Member, key: &str) -> Option<Vec<u8>> {
    let view = member.reader().view();
    view.get(key.as_bytes(), 0).unwrap().map(|item| item.copy_value().unwrap().to_vec())
}

/// Gives `options` a clock that stands still, and returns the function that advances it by some seconds.
fn manual_clock(options: &mut Settings) -> impl Fn(u64) + use<> {
    let start = Instant::now();
    let seconds = Arc::new(AtomicU64::new(0));
    let read = Arc::clone(&seconds);
    options.clock = Arc::new(move || start + Duration::from_secs(read.load(Ordering::SeqCst)));
    let read = Arc::clone(&seconds);
    options.boot_clock = Arc::new(move || Duration::from_secs(read.load(Ordering::SeqCst)));
    options.boot_id = 0;
    move |step| _ = seconds.fetch_add(step, Ordering::SeqCst)
}

/// It keeps the directory locked.
fn watch(member: &Member) -> Watcher {
    Watcher::new(&member.shared, engine::KeyRange::all(), None, None).unwrap()
}

/// The revisions that a watcher can receive now.
fn received(watcher: &mut Watcher) -> Vec<i64> {
    std::iter::from_fn(|| watcher.try_recv().unwrap()).map(|events| events[0].revision()).collect()
}

/// The ids in the log.
fn identity(dir: &Path) -> entries::Identity {
    let (metadata, _) = wal::Wal::read_headers(&base::files::wal(dir), &options().wal_io).unwrap();
    entries::decode_identity(&metadata.0).unwrap()
}

/// Blocks the threads that call `pass` while it is closed.
#[derive(Default)]
struct Gate {
    is_closed: Mutex<bool>,
    opened: std::sync::Condvar,
    arrived: AtomicU64,
}

impl Gate {
    fn set_closed(&self, is_closed: bool) {
        *self.is_closed.lock().unwrap() = is_closed;
        self.opened.notify_all();
    }

    fn pass(&self) {
        let is_closed = self.is_closed.lock().unwrap();
        self.arrived.fetch_add(u64::from(*is_closed), Ordering::SeqCst);
        drop(self.opened.wait_timeout_while(is_closed, TIMEOUT, |is_closed| *is_closed));
    }
}
