//! Tests of installing a snapshot under concurrent readers and watchers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::*;
use api::graven::MemberRecord;
use engine::{OsFile, Store};
use net::front::loops::{LoopId, Loops};
use net::front::testing::FakeStreamClient;
use prost::Message;
use replication::{
    Apply, Leadership, Maintain, MembershipChange, MembershipKind, Position, Progress, Snapshot, Snapshots,
};
use state::apply::Received;
use state::cluster::encode_member;
use state::kv::Operation;
use state::maintenance::CheckpointPolicy;

use crate::apply::test_fixture::Fixture;
use crate::watch::{Hub, WatchOptions, WatchStream};

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest {
        key: key.as_bytes().to_vec().into(),
        value: value.as_bytes().to_vec().into(),
        ..PutRequest::default()
    }
}

fn in_place(store: Store) -> Received {
    Received { store, keep: Box::new(|| Ok(())) }
}

/// A watch client on the only event loop.
struct Client {
    hub: Arc<Hub>,
    stream: WatchStream,
    end: FakeStreamClient,
}

impl Client {
    fn new(hub: Arc<Hub>) -> Client {
        let end = FakeStreamClient::new(1 << 20);
        Client { stream: hub.open(end.waker()), hub, end }
    }

    fn watch(&mut self, key: &[u8], range_end: &[u8]) {
        let (key, range_end) = (key.to_vec().into(), range_end.to_vec().into());
        let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        self.end.enter(Instant::now(), |out| self.stream.request(request, out));
        self.end.take_sent();
    }

    /// Runs the loop, and returns the watch id, revision and key of each event sent.
    fn events(&mut self) -> Vec<(i64, i64, String)> {
        self.hub.deliver_posts(LoopId(0));
        while self.end.run(Instant::now(), |out| self.stream.advance(out)) {}
        let mut events = Vec::new();
        for frame in self.end.take_sent() {
            let response = WatchResponse::decode(frame.message()).unwrap();
            assert!(!response.canceled, "{response:?}");
            for kv in response.events.into_iter().filter_map(|event| event.kv) {
                let key = String::from_utf8(kv.key.to_vec()).unwrap();
                events.push((response.watch_id, kv.mod_revision, key));
            }
        }
        events.sort();
        events
    }
}

fn watched() -> (Fixture, Client) {
    let dir = tempfile::tempdir().unwrap();
    let file = Arc::new(OsFile::open(&dir.path().join("db")).unwrap());
    let (loops, mut hub) = (Loops::prepare(1), None);
    let fixture = Fixture::with_sink(file, dir, CheckpointPolicy::default(), |store, _| {
        let header = Box::new(|revision| ResponseHeader { revision, ..ResponseHeader::default() });
        let options = WatchOptions { progress_interval: Duration::from_secs(600), fragment_bytes: 1 << 20 };
        let made = Arc::new(Hub::new(
            store.reader(),
            loops.inbox(),
            header,
            options,
            Arc::default(),
            Arc::default(),
        ));
        hub = Some(Arc::clone(&made));
        Box::new(made)
    });
    (fixture, Client::new(hub.unwrap()))
}

/// Entries that both members have.
fn begin(fixture: &mut Fixture) {
    for id in [7, 8] {
        fixture.done::<LeaseGrantResponse>(Operation::LeaseGrant, &LeaseGrantRequest { ttl: 60, id });
    }
    fixture.done::<PutResponse>(Operation::Put, &PutRequest { lease: 8, ..put("leased", "1") });
    fixture.done::<PutResponse>(Operation::Put, &put("a", "1"));
    let compaction = CompactionRequest { revision: 3, physical: false };
    fixture.done::<CompactionResponse>(Operation::Compaction, &compaction);
    fixture.maintain_until(|fixture| fixture.hashes.at(3).is_some());
}

fn store(fixture: &mut Fixture) {
    fixture.maintain_until(|fixture| {
        fixture.pass(CheckpointPolicy::default().interval);
        fixture.machine.store().is_checkpointed()
    });
}

fn ahead() -> (Fixture, Snapshot<engine::View>) {
    let mut fixture = Fixture::new();
    begin(&mut fixture);
    fixture.done::<PutResponse>(Operation::Put, &put("b", "1"));
    fixture.done::<LeaseRevokeResponse>(Operation::LeaseRevoke, &LeaseRevokeRequest { id: 8 });
    fixture.done::<LeaseGrantResponse>(Operation::LeaseGrant, &LeaseGrantRequest { ttl: 90, id: 9 });
    for value in 0..3000 {
        fixture.apply(Operation::Put, &put("many", &value.to_string()).encode_to_vec(), None);
    }
    let member = MemberRecord { id: 0x3e, peer_urls: vec!["http://p".into()], ..MemberRecord::default() };
    let (kind, context) = (MembershipKind::AddVoter, encode_member(&member));
    fixture.at.index += 1;
    let change = MembershipChange { id: 0, kind, member_id: 0x3e, context };
    fixture.machine.apply_conf_change(fixture.at, change, b"voters".to_vec(), None);
    fixture.end_batch();
    let saved = fixture.machine.take_snapshot();
    (fixture, saved)
}

#[test]
fn readers_watchers_and_leases_continue_after_an_install() {
    let (mut ahead, saved) = ahead();
    assert_eq!((saved.at, &*saved.conf_state), (ahead.at, &b"voters"[..]));
    store(&mut ahead);
    let members = ahead.members.get();
    let received = ahead.close();
    let file = Arc::new(OsFile::open(&received.path().join("db")).unwrap());
    let state = Store::open(file, engine::Options::default()).unwrap();
    let (hash, revision) = (saved.state.hash_all().unwrap(), saved.state.revision());

    let (mut fixture, mut client) = watched();
    begin(&mut fixture);
    client.watch(b"\0", b"\0");
    client.watch(b"many", b"");
    fixture.done::<PutResponse>(Operation::Put, &put("b", "1"));
    let leadership = Leadership { leader: 0x99, term: fixture.at.term, is_leader: false };
    fixture.machine.leadership_changed(leadership);
    let before = fixture.view();
    let (old_revision, old_hash) = (before.revision(), before.hash_all().unwrap());
    // A checkpoint is in progress, or has finished and is not collected yet.
    fixture.pass(CheckpointPolicy::default().interval);
    fixture.machine.run_maintenance();

    let (reader, installed) = (fixture.machine.store().reader(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let read = || {
            let started = Instant::now();
            loop {
                assert!(started.elapsed() < Duration::from_secs(60), "nothing new is seen");
                let shown = installed.load(Ordering::SeqCst);
                let view = reader.view();
                let found = (view.revision(), view.hash_all().unwrap());
                if found == (revision, hash) {
                    break;
                }
                assert!(!shown && found == (old_revision, old_hash), "{found:?}");
            }
        };
        let readers = [scope.spawn(read), scope.spawn(read)];
        std::thread::yield_now();
        let Snapshot { at, conf_state, .. } = saved.clone();
        fixture.machine.install_snapshot(Snapshot { at, conf_state, state: in_place(state) });
        installed.store(true, Ordering::SeqCst);
        readers.into_iter().for_each(|reader| reader.join().unwrap());
    });
    assert_eq!((before.revision(), before.hash_all().unwrap()), (old_revision, old_hash));
    assert_eq!(
        (fixture.machine.last_applied(), fixture.machine.stored_conf_state()),
        (saved.at, saved.conf_state)
    );
    assert_eq!(*fixture.members.get(), *members);
    assert_eq!(fixture.hashes.at(3), None);
    let leases = |fixture: &Fixture| [7, 8, 9].map(|id| fixture.lessor.remaining(id).map(|left| left.ttl));
    assert_eq!(leases(&fixture), [Some(60), None, Some(90)]);

    // The event for `b` was still in flight.
    let history = saved.state.changes(old_revision).map(Result::unwrap);
    let history =
        history.map(|change| (change.revision.main, String::from_utf8(change.key.to_vec()).unwrap()));
    let (all, many): (Vec<_>, Vec<_>) = history.map(|(at, key)| ((0, at, key.clone()), (1, at, key))).unzip();
    let many = many.into_iter().filter(|(.., key)| key == "many");
    assert_eq!(client.events(), all.into_iter().chain(many).collect::<Vec<_>>(), "once each, in order");

    // The member becomes leader. The old store's checkpoint must not count for the new store.
    fixture.at = Position { index: saved.at.index + 1, term: saved.at.term + 1 };
    fixture.machine.leadership_changed(Leadership { leader: 0x3e, term: fixture.at.term, is_leader: true });
    fixture.machine.apply_empty(fixture.at);
    fixture.machine.publish_batch(Progress::default());
    assert!(fixture.lessor.is_primary());
    let response = fixture.done::<PutResponse>(Operation::Put, &PutRequest { lease: 9, ..put("c", "1") });
    assert_eq!(response.header.unwrap().revision, revision + 1);
    assert_eq!(client.events(), [(0, revision + 1, "c".to_owned())]);
    store(&mut fixture);
    let (last, hash) = (fixture.at, fixture.view().hash_all().unwrap());
    drop(fixture.close());
    let fixture = Fixture::open(received, CheckpointPolicy::default());
    assert_eq!((fixture.at.index, fixture.view().hash_all().unwrap()), (last.index + 1, hash));
    assert_eq!(fixture.view().audit().unwrap(), Vec::<String>::new());
}

#[test]
#[should_panic(expected = "the snapshot of index")]
fn rejects_a_stale_snapshot() {
    let mut fixture = Fixture::new();
    let Snapshot { at, conf_state, .. } = fixture.machine.take_snapshot();
    begin(&mut fixture);
    let dir = tempfile::tempdir().unwrap();
    let file = Arc::new(OsFile::open(&dir.path().join("db")).unwrap());
    let state = Store::open(file, engine::Options::default()).unwrap();
    fixture.machine.install_snapshot(Snapshot { at, conf_state, state: in_place(state) });
}
