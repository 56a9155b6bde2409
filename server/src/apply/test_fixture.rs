//! Test harness: a state machine without a log or sockets.

use std::cell::Cell;
use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use base::threads::CoreCount;
use bytes::{Buf, Bytes};
use engine::{Change, OsFile, Store, View};
use net::front;
use net::front::grpc::{CallId, Status};
use net::front::loops::{Loops, PreparedLoops};
use prost::Message;
use replication::{Apply, Entry, EntryKind, Identity, Leadership, Maintain, Position, Progress};
use state::cluster::ClusterOptions;
use state::kv::{Header, Operation, Proposal, Quota, StoreSizes};
use state::lease::Clock;
use state::maintenance::{self, CheckpointPolicy};

use super::{Applier, ChangeSink, Dependencies, Handles, Ticket, Waiter};
use crate::auth::Authorizer;
use crate::config::Auth;
use crate::metrics::Metrics;
use crate::watch::ChangedKeys;

thread_local! {
    /// How often this thread has read the clock of a fixture.
    pub(super) static CLOCK_READS: Cell<usize> = const { Cell::new(0) };
}

#[derive(Clone, Default)]
pub(crate) struct Events(Arc<Mutex<Vec<Change>>>);

impl ChangeSink for Events {
    fn publish(&self, changes: &mut Vec<Change>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).append(changes);
    }

    fn installed(&self, _: i64, _: ChangedKeys) {}
}

pub(crate) struct Fixture {
    pub(crate) machine: Applier,
    pub(crate) handles: Handles,
    loops: PreparedLoops,
    events: Events,
    now: Arc<Mutex<Instant>>,
    next_call: u32,
    pub(crate) at: Position,
    dir: tempfile::TempDir,
}

impl Deref for Fixture {
    type Target = Handles;

    fn deref(&self) -> &Handles {
        &self.handles
    }
}

pub(crate) type ProposalResult = Result<Bytes, Status>;

impl Fixture {
    pub(crate) fn new() -> Fixture {
        Fixture::open(tempfile::tempdir().unwrap(), CheckpointPolicy::default())
    }

    pub(crate) fn with_policy(policy: CheckpointPolicy) -> Fixture {
        Fixture::open(tempfile::tempdir().unwrap(), policy)
    }

    pub(crate) fn open(dir: tempfile::TempDir, checkpoints: CheckpointPolicy) -> Fixture {
        crate::wire::MESSAGE_LIMIT.set(Some(1 << 20));
        let file = OsFile::open(&dir.path().join("db")).unwrap();
        Fixture::over(Arc::new(file), dir, checkpoints)
    }

    pub(crate) fn over(
        file: Arc<dyn engine::File>,
        dir: tempfile::TempDir,
        checkpoints: CheckpointPolicy,
    ) -> Fixture {
        Fixture::with_sink(file, dir, checkpoints, |_, events| Box::new(events))
    }

    /// Like `over`, with a custom event sink, which may also pass changes on to [`Fixture::events`].
    pub(crate) fn with_sink(
        file: Arc<dyn engine::File>,
        dir: tempfile::TempDir,
        checkpoints: CheckpointPolicy,
        sink: impl FnOnce(&Store, Events) -> Box<dyn ChangeSink>,
    ) -> Fixture {
        state::maintenance::HAS_FIXED_PRIORITIES.store(true, std::sync::atomic::Ordering::Relaxed);
        let store = Store::open(file, engine::Options::default()).unwrap();
        let now = Arc::new(Mutex::new(Instant::now()));
        let time = now.clone();
        let clock: Clock = Arc::new(move || {
            CLOCK_READS.set(CLOCK_READS.get() + 1);
            *time.lock().unwrap()
        });
        let loops = Loops::prepare(1);
        let events = Events::default();
        let sizes = Arc::<StoreSizes>::default();
        let dependencies = Dependencies {
            identity: Identity { cluster_id: 0xc1, member_id: 0x3e },
            authorizer: Arc::new(
                Authorizer::new(&Auth::default(), 1, CoreCount::detected(), clock.clone()).unwrap(),
            ),
            // The quota is always exceeded, which must not affect apply.
            quota: Quota::new(0, sizes.clone()),
            sizes,
            metrics: Arc::new(Metrics::new(1, "3.7.1")),
            clock,
            fail_stop: Arc::new(|error| panic!("storage failed: {error}")),
        };
        let membership = ClusterOptions::default();
        let handles =
            Handles::new(store.reader(), dependencies, loops.completions(), membership.election, membership);
        let long_view = Duration::from_secs(10);
        let options = maintenance::Options { checkpoints, auto_defragment: false, scrub: None, long_view };
        let maintainer = handles.start_maintainer(options).unwrap();
        let sink = sink(&store, events.clone());
        let mut machine = Applier::open(store, &handles, maintainer, sink).unwrap();
        let at = machine.last_applied();
        machine.leadership_changed(Leadership { leader: 0x3e, term: at.term + 1, is_leader: true });
        let at = Position { index: at.index + 1, term: at.term + 1 };
        machine.apply_empty(at);
        machine.publish_batch(Progress::default());
        Fixture { machine, handles, loops, events, now, next_call: 0, at, dir }
    }

    /// Drops the state machine and reopens its store.
    pub(crate) fn reopen(self) -> Fixture {
        Fixture::open(self.close(), CheckpointPolicy::default())
    }

    /// Drops the state machine. Its store is the file `db` in the returned directory.
    pub(crate) fn close(self) -> tempfile::TempDir {
        let Fixture { machine, dir, .. } = self;
        drop(machine);
        dir
    }

    pub(crate) fn call(&mut self) -> CallId {
        self.next_call += 1;
        front::testing::call(self.next_call)
    }

    /// Applies without ending the batch.
    pub(crate) fn apply(&mut self, operation: Operation, request: &[u8], ticket: Option<Ticket>) {
        self.apply_by(Header::default(), operation, request, ticket);
    }

    /// Applies a request with the user and auth revision of this header.
    pub(crate) fn apply_by(
        &mut self,
        who: Header<'_>,
        operation: Operation,
        request: &[u8],
        ticket: Option<Ticket>,
    ) {
        self.at.index += 1;
        let mut wrapped = Proposal::wrap(Header { id: self.at.index, ..who }, operation, request);
        let proposal = wrapped.copy_to_bytes(wrapped.remaining());
        let waiter = ticket.map(|ticket| self.waiter(ticket, operation));
        self.machine.apply_proposal(self.at, proposal, waiter);
    }

    /// Entries for [`Fixture::apply_entries`], which assigns their indexes again.
    pub(super) fn entries(&self, requests: &[(Operation, Vec<u8>)]) -> Vec<Entry> {
        self.entries_by(Header::from, requests)
    }

    /// `header_of` gets the index of an entry.
    pub(super) fn entries_by(
        &self,
        header_of: impl Fn(u64) -> Header<'static>,
        requests: &[(Operation, Vec<u8>)],
    ) -> Vec<Entry> {
        let entry = |((operation, request), index): (&(Operation, Vec<u8>), u64)| {
            let mut wrapped = Proposal::wrap(header_of(index), *operation, request);
            let data = wrapped.copy_to_bytes(wrapped.remaining());
            Entry { index, term: self.at.term, kind: EntryKind::Proposal, data }
        };
        requests.iter().zip(self.at.index + 1..).map(entry).collect()
    }

    /// Announces entries as the driver does, and applies each with a caller. `before_each` sees its index in `at`.
    pub(super) fn apply_entries(&mut self, entries: Vec<Entry>, before_each: impl Fn(&Fixture)) {
        self.machine.prefetch(&mut entries.iter().map(|entry| (&entry.data, true)));
        for entry in entries {
            self.at.index += 1;
            before_each(self);
            let (call, operation) = (self.call(), Proposal::decode(entry.data.clone()).unwrap().operation);
            let waiter = self.waiter(Ticket::Call(call), operation);
            self.machine.apply_proposal(self.at, entry.data, Some(waiter));
        }
    }

    /// A waiter whose request arrived just now.
    pub(crate) fn waiter(&self, ticket: Ticket, operation: Operation) -> Waiter {
        Waiter { ticket, kind: operation.kind(), since: *self.now.lock().unwrap() }
    }

    pub(crate) fn end_batch(&mut self) -> Vec<(CallId, ProposalResult)> {
        let Position { index, term } = self.at;
        self.machine.publish_batch(Progress { commit: index, applied: index, term });
        self.responses()
    }

    pub(crate) fn responses(&mut self) -> Vec<(CallId, ProposalResult)> {
        let taken = front::testing::take_completions(&self.loops).into_iter();
        taken.map(|(id, response)| (id, response.map(|frame| frame.message()))).collect()
    }

    /// Applies one proposal as its own batch. `None` if there is no response yet.
    pub(crate) fn propose(&mut self, operation: Operation, request: &impl Message) -> Option<ProposalResult> {
        let call = self.call();
        self.apply(operation, &request.encode_to_vec(), Some(Ticket::Call(call)));
        let mut responses = self.end_batch();
        assert!(responses.len() < 2);
        responses.pop().map(|(id, response)| {
            assert_eq!(id, call);
            response
        })
    }

    /// Applies one proposal that must succeed.
    pub(crate) fn done<R: Message + Default>(&mut self, operation: Operation, request: &impl Message) -> R {
        let response = self.propose(operation, request).expect("a response").expect("success");
        R::decode(response).expect("a response")
    }

    pub(crate) fn view(&self) -> View {
        self.machine.store().reader().view()
    }

    pub(crate) fn events(&self) -> Vec<Change> {
        std::mem::take(&mut self.events.0.lock().unwrap())
    }

    pub(crate) fn pass(&self, time: Duration) {
        *self.now.lock().unwrap() += time;
    }

    pub(crate) fn maintain_until(&mut self, mut done: impl FnMut(&mut Fixture) -> bool) -> Vec<u64> {
        let (started, mut released) = (Instant::now(), Vec::new());
        while started.elapsed() < Duration::from_secs(120) {
            released.extend(self.machine.run_maintenance().release_before);
            if done(self) {
                return released;
            }
            std::thread::yield_now();
        }
        panic!("maintenance does not finish");
    }
}
