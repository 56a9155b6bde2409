//! Test harness: a store, a hub with its event loops, and watch streams, all stepped manually.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::etcdserverpb::{ResponseHeader, WatchRequest, WatchResponse};
use bytes::Buf;
use engine::{OsFile, Store};
use net::front::grpc::Status;
use net::front::loops::{LoopId, Loops};
use net::front::testing::FakeStreamClient;
use prost::Message as _;
use server_base::grpc::framing::PREFIX_BYTES;

use super::stream_state::Delivery;
use super::{ChangedKeys, Compaction, EventBatch, HeldCompactions, Hub, WatchOptions, WatchStream};

/// The bytes that a stream buffers before backpressure.
const BOUND: usize = 256;

pub(super) struct Harness {
    pub(super) store: Store,
    pub(super) hub: Arc<Hub>,
    pub(super) now: Instant,
    loops: usize,
    /// Batches that readers see, and that the hub has not got yet.
    unrouted: VecDeque<EventBatch>,
    batch: Vec<engine::Change>,
    /// A compaction that readers see, and that the hub has not got yet.
    compaction: Option<Arc<Compaction>>,
    held: HeldCompactions,
    /// Every event since the last `take_log`: revision, key, whether it is a deletion.
    log: Vec<(i64, bytes::Bytes, bool)>,
    streams: Vec<Client>,
    _dir: tempfile::TempDir,
}

struct Client {
    stream: WatchStream,
    end: FakeStreamClient,
    /// The client reads nothing, so responses stay buffered.
    stalled: bool,
    /// The beginning of a response whose pieces are incomplete.
    received: Vec<u8>,
}

impl Harness {
    pub(super) fn new(fragment_bytes: usize) -> Harness {
        Harness::with_loops(fragment_bytes, 1)
    }

    /// New streams go to the loops in turn.
    pub(super) fn with_loops(fragment_bytes: usize, loops: usize) -> Harness {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = OsFile::open(&dir.path().join("db")).expect("a file");
        let store = Store::open(Arc::new(file), engine::Options::default()).expect("a store");
        let header = Box::new(|revision| ResponseHeader { revision, ..ResponseHeader::default() });
        let options = WatchOptions { progress_interval: Duration::from_secs(600), fragment_bytes };
        let inbox = Loops::prepare(loops).inbox();
        let hub = Arc::new(Hub::new(store.reader(), inbox, header, options, Arc::default(), Arc::default()));
        Harness {
            store,
            hub,
            now: Instant::now(),
            loops,
            unrouted: VecDeque::new(),
            batch: Vec::new(),
            compaction: None,
            held: HeldCompactions::default(),
            log: Vec::new(),
            streams: Vec::new(),
            _dir: dir,
        }
    }

    pub(super) fn open(&mut self) -> usize {
        self.open_with(FakeStreamClient::new(BOUND))
    }

    /// A stream of a client, and not one inside the member.
    pub(super) fn open_with_pieces(&mut self) -> usize {
        let mut end = FakeStreamClient::new(BOUND);
        end.accept_pieces();
        self.open_with(end)
    }

    fn open_with(&mut self, end: FakeStreamClient) -> usize {
        let stream = self.hub.open_on(LoopId((self.streams.len() % self.loops) as u16), end.waker());
        self.streams.push(Client { stream, end, stalled: false, received: Vec::new() });
        self.streams.len() - 1
    }

    pub(super) fn close(&mut self, stream: usize) {
        self.streams.remove(stream);
    }

    /// Writes one key in its own revision. `publish` makes it visible.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8]) {
        let mut write = self.store.begin();
        write.put(key, value, 0).expect("a put");
        let changes = write.finish().expect("a write").changes;
        self.note(changes);
    }

    pub(super) fn delete(&mut self, keys: &[&[u8]]) {
        let mut write = self.store.begin();
        for key in keys {
            write.delete(key).expect("a delete");
        }
        let changes = write.finish().expect("a write").changes;
        self.note(changes);
    }

    fn note(&mut self, changes: Vec<engine::Change>) {
        let deletion = |change: &engine::Change| change.kind == engine::ChangeKind::Delete;
        self.log.extend(changes.iter().map(|c| (c.revision.main, c.key.clone(), deletion(c))));
        self.batch.extend(changes);
    }

    pub(super) fn take_log(&mut self) -> Vec<(i64, bytes::Bytes, bool)> {
        std::mem::take(&mut self.log)
    }

    /// The newest revision that readers see.
    pub(super) fn hub_revision(&self) -> i64 {
        self.store.reader().view().revision()
    }

    pub(super) fn put_all(&mut self, keys: &[&[u8]], value: &[u8]) {
        let mut write = self.store.begin();
        for key in keys {
            write.put(key, value, 0).expect("a put");
        }
        let changes = write.finish().expect("a write").changes;
        self.note(changes);
    }

    /// Ends the batch with a compaction, makes it visible, and removes the history. `publish` routes it.
    pub(super) fn compact(&mut self, revision: i64) {
        while self.route() {}
        let before = self.store.reader().view();
        self.store.compact(revision).expect("a compaction");
        self.make_visible();
        self.compaction = Some(Compaction::in_batch(before, self.store.reader().view()));
        while self.store.compaction_pending() {
            self.store.compact_slice(1000).expect("a slice");
        }
    }

    /// Runs maintenance after this time.
    pub(super) fn release_after(&mut self, time: Duration) {
        self.now += time;
        self.held.release(|| self.now);
    }

    /// Whether a stream holds a view from before a compaction.
    pub(super) fn holds_history(&mut self) -> bool {
        self.release_after(Duration::ZERO);
        !self.held.is_empty()
    }

    /// Ends the apply stage's batch.
    pub(super) fn publish(&mut self) {
        self.make_visible();
        while self.route() {}
    }

    /// Ends a batch that is too large to post.
    pub(super) fn publish_in_history(&mut self) {
        while self.route() {}
        let first = self.hub_revision() + 1;
        self.store.publish();
        self.batch.clear();
        let keys =
            ChangedKeys::read(self.store.reader().view().contents(), first, || {}).expect("the history");
        self.hub.installed(self.store.revision(), keys);
    }

    /// The first half of `publish`: readers see the batch.
    pub(super) fn make_visible(&mut self) {
        self.store.publish();
        self.unrouted.extend(EventBatch::new(self.batch.drain(..)));
    }

    /// The second half of `publish`, for one batch. Returns whether there was one.
    pub(super) fn route(&mut self) -> bool {
        if let Some(batch) = self.unrouted.pop_front() {
            self.hub.publish(batch);
            return true;
        }
        let Some(compaction) = self.compaction.take() else { return false };
        self.hub.compacted(&compaction);
        self.held.add(&compaction);
        true
    }

    /// Processes the loops' inboxes, and runs the streams that were woken.
    pub(super) fn turn(&mut self) {
        self.post();
        for at in 0..self.streams.len() {
            self.run(at);
        }
    }

    /// Processes the loops' inboxes without running any stream.
    pub(super) fn post(&mut self) {
        (0..self.loops).for_each(|at| self.hub.deliver_posts(LoopId(at as u16)));
    }

    /// Runs a stream whose timer has fired, without processing the inbox.
    pub(super) fn wake(&mut self, stream: usize) {
        self.run(stream);
    }

    /// Runs one step of a stream, after which the loop's other calls would have their turn.
    pub(super) fn step(&mut self, stream: usize) {
        let client = &mut self.streams[stream];
        client.end.run(self.now, |out| client.stream.advance(out));
        client.drain();
    }

    /// The events that are queued for the streams of the first loop.
    pub(super) fn queued_events(&self) -> usize {
        let state = self.hub.state(LoopId(0));
        state.streams.values().flat_map(|stream| &stream.deliveries).map(Delivery::event_count).sum()
    }

    /// Streams that were woken and did not run yet.
    pub(super) fn woken(&self) -> Vec<usize> {
        let is_woken = |at: &usize| self.streams[*at].end.is_woken();
        (0..self.streams.len()).filter(is_woken).collect()
    }

    fn run(&mut self, at: usize) {
        let now = self.now;
        let client = &mut self.streams[at];
        for _ in 0..10_000 {
            if client.end.ended().is_some() || !client.end.run(now, |out| client.stream.advance(out)) {
                return;
            }
            client.drain();
        }
        panic!("the stream never became idle");
    }

    pub(super) fn request(&mut self, stream: usize, request: &WatchRequest) {
        let now = self.now;
        let client = &mut self.streams[stream];
        client.end.enter(now, |out| client.stream.request(request.clone(), out));
        client.drain();
    }

    /// The stream's user loses all permissions.
    pub(super) fn deny(&mut self, stream: usize) {
        let client = &mut self.streams[stream];
        client.end.enter(self.now, |out| client.stream.cancel_unless(|_| Err("denied".to_owned()), out));
        client.drain();
    }

    /// Makes the client stop or resume reading.
    pub(super) fn stall(&mut self, stream: usize, stalled: bool) {
        self.streams[stream].stalled = stalled;
        self.streams[stream].drain();
    }

    /// Everything sent since the last call.
    pub(super) fn responses(&mut self, stream: usize) -> Vec<WatchResponse> {
        let Client { end, received, .. } = &mut self.streams[stream];
        received.extend(end.take_bytes());
        let next = || {
            let end = PREFIX_BYTES + received.get(1..PREFIX_BYTES)?.get_u32() as usize;
            let response = WatchResponse::decode(received.get(PREFIX_BYTES..end)?).expect("a watch response");
            received.drain(..end);
            Some(response)
        };
        std::iter::from_fn(next).collect()
    }

    pub(super) fn ended(&self, stream: usize) -> Option<&Status> {
        self.streams[stream].end.ended()
    }

    /// The bytes that a stalled client has not read.
    pub(super) fn buffered(&self, stream: usize) -> usize {
        self.streams[stream].end.unread_bytes()
    }
}

impl Client {
    fn drain(&mut self) {
        if !self.stalled {
            self.end.drain();
        }
    }
}
