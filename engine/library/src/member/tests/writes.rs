//! Entries, responses and the threads that write them.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::thread;

use api::etcdserverpb::request_op::Request::RequestPut;
use api::etcdserverpb::{
    AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, Compare, InternalRaftRequest,
    PutRequest, RequestOp, TxnRequest,
};
use harness::fake_disk::{Hooked, Operation as IoOperation};
use state::kv::Operation;

use super::*;

fn last_entry(dir: &Path) -> bytes::Bytes {
    let segments = wal::inspect(&base::files::wal(dir), Arc::new(wal::OsIo::new())).unwrap().segments;
    let frames = segments.into_iter().flat_map(|segment| match segment.content {
        wal::SegmentContent::Frames { frames, .. } => frames,
        _ => Vec::new(),
    });
    frames.flat_map(|frame| frame.entries).rfind(|entry| !entry.data.is_empty()).unwrap().data
}

#[test]
fn entries_are_etcds_and_name_root_if_authentication_is_on() {
    let dir = tempfile::tempdir().unwrap();
    let put_and_decode = || {
        let member = open(dir.path());
        let revision = put(&member, "key", b"value").unwrap();
        kill(member);
        let entry = last_entry(dir.path());
        let request = InternalRaftRequest::decode(entry.clone()).unwrap();
        assert_eq!(
            (request.encode_to_vec(), request.put),
            (
                entry.to_vec(),
                Some(PutRequest { key: "key".into(), value: "value".into(), ..PutRequest::default() })
            )
        );
        assert_eq!(open(dir.path()).reader().view().revision(), revision, "the replay accepts it");
        request.header.map(|header| (header.username, header.auth_revision)).unwrap()
    };
    assert_eq!(put_and_decode(), (String::new(), 0));

    let member = open(dir.path());
    let root = || "root".to_owned();
    let no_password = Some(api::authpb::UserAddOptions { no_password: true });
    for (operation, body) in [
        (
            Operation::AuthUserAdd,
            AuthUserAddRequest { name: root(), options: no_password, ..Default::default() }.encode_to_vec(),
        ),
        (Operation::AuthRoleAdd, AuthRoleAddRequest { name: root() }.encode_to_vec()),
        (
            Operation::AuthUserGrantRole,
            AuthUserGrantRoleRequest { user: root(), role: root() }.encode_to_vec(),
        ),
        (Operation::AuthEnable, Vec::new()),
    ] {
        member.proposals.propose(Request::encoded(operation, &body)).unwrap();
    }
    assert!(matches!(put(&member, "key", b"anonymous"), Err(Error::Rejected { .. })), "authentication is on");
    kill(member);
    assert_eq!(put_and_decode(), (root(), 4));
}

#[test]
fn a_response_has_the_revision_and_the_number_of_deleted_keys() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    assert_eq!(["a", "b"].map(|key| put(&member, key, b"value").unwrap()), [2, 3]);
    let responses = [(); 2].map(|()| delete(&member, "a", "c").unwrap());
    assert_eq!(responses.map(|response| (response.live_deleted_keys(), response.revision)), [(2, 4), (0, 4)]);
}

#[test]
fn writers_that_wait_share_one_write() {
    assert_one_shared_write(15, 0);
}

#[test]
fn large_writes_share_one_write_too() {
    assert_one_shared_write(3, 512 << 10);
}

fn assert_one_shared_write(writers: usize, value_bytes: usize) {
    let dir = tempfile::tempdir().unwrap();
    let gate = Arc::<Gate>::default();
    let hook = Arc::clone(&gate);
    let reader = Arc::new(OnceLock::<engine::Reader>::new());
    // The visible revision at each write of the log.
    let revisions = Arc::new(Mutex::new(BTreeSet::new()));
    let (visible, recorded) = (Arc::clone(&reader), Arc::clone(&revisions));
    let io = Hooked::new(move |operation| {
        if operation == IoOperation::WriteDurable {
            recorded.lock().unwrap().extend(visible.get().map(|reader| reader.view().revision()));
            hook.pass();
        }
        Ok(())
    });
    // Without a tick, the log is not sealed.
    let mut options = Settings { wal_io: Arc::new(io), tick: 10 * TIMEOUT, ..options() };
    options.wal.segment_bytes = Settings::new().wal.segment_bytes;
    options.compression = options.compression.enabled(false);
    let member = try_open(dir.path(), options).unwrap();
    reader.get_or_init(|| member.reader().clone());
    let value = incompressible(value_bytes);
    // The segments grow to their full length.
    (0..value_bytes >> 15).for_each(|_| _ = put(&member, "key", &value).unwrap());
    let revision = member.reader().view().revision();
    revisions.lock().unwrap().clear();

    gate.set_closed(true);
    thread::scope(|scope| {
        scope.spawn(|| put(&member, "first", b"").unwrap());
        wait_until("the write has begun", || gate.arrived.load(Ordering::SeqCst) > 0);
        (0..writers).for_each(|_| _ = scope.spawn(|| put(&member, "key", &value).unwrap()));
        wait_until("all puts are pending", || queued(&member) == writers);
        assert_eq!(member.reader().view().revision(), revision, "nothing is visible before it is durable");
        gate.set_closed(false);
    });
    assert_eq!(*revisions.lock().unwrap(), BTreeSet::from([revision, revision + 1]));
}

#[test]
fn a_compaction_in_the_group_of_its_puts_drops_none_of_their_events() {
    let dir = tempfile::tempdir().unwrap();
    let gate = Arc::<Gate>::default();
    let hook = Arc::clone(&gate);
    let mut io = Hooked::new(move |operation| {
        if operation == IoOperation::WriteDurable {
            hook.pass();
        }
        Ok(())
    });
    io.async_writes = true;
    let options = Settings { wal_io: Arc::new(io), tick: 10 * TIMEOUT, ..options() };
    let member = try_open(dir.path(), options).unwrap();
    let mut watcher = watch(&member);
    gate.set_closed(true);
    thread::scope(|scope| {
        scope.spawn(|| put(&member, "key", b"").unwrap());
        wait_until("the write has begun", || gate.arrived.load(Ordering::SeqCst) > 0);
        // Without the compaction, this group would be applied during its write.
        let puts = [(); 3].map(|()| member.proposals.submit(put_request("key", &[7; 4096], 0)).unwrap());
        scope.spawn(|| member.compactor.compact_exactly(5).unwrap());
        wait_until("the compaction is pending", || queued(&member) == 4);
        gate.set_closed(false);
        assert_eq!(puts.map(|pending| pending.wait().unwrap().unwrap().revision), [3, 4, 5]);
    });
    member.wait_for_compaction().unwrap();
    assert_eq!((received(&mut watcher), member.reader().view().compact_revision()), (vec![2, 3, 4, 5], 5));
}

#[test]
fn the_only_writer_applies_on_its_own_thread() {
    let dir = tempfile::tempdir().unwrap();
    let caller = thread::current().id();
    let own_rounds = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&own_rounds);
    let mut options = options();
    options.observer = Some(Arc::new(move |_| {
        counted.fetch_add(u64::from(thread::current().id() == caller), Ordering::SeqCst);
    }));
    let member = try_open(dir.path(), options).unwrap();
    for bytes in [10, 20_000] {
        // The thread of the tasks takes over if it happens to be awake.
        wait_until("the caller publishes its put", || {
            put(&member, "key", &vec![0; bytes]).unwrap();
            own_rounds.swap(0, Ordering::SeqCst) > 0
        });
    }
}

#[test]
fn a_request_may_exceed_a_segment() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    const BYTES: usize = 1536 << 10;
    (2..5).for_each(|byte| _ = put(&member, "key", &vec![byte; BYTES]).unwrap());
    kill(member);
    assert!(get(&open(dir.path()), "key") == Some(vec![4; BYTES]));
}

#[test]
fn close_completes_or_rejects_every_writer() {
    let dir = tempfile::tempdir().unwrap();
    let member = try_open(dir.path(), options()).unwrap();
    let mut watcher = watch(&member);
    let acknowledged = AtomicU64::new(0);
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let error = std::iter::repeat_with(|| put(&member, "key", b""))
                    .find_map(|result| result.map(|_| acknowledged.fetch_add(1, Ordering::SeqCst)).err());
                assert!(matches!(error, Some(Error::Closed)), "{error:?}");
            });
        }
        wait_until("50 puts", || acknowledged.load(Ordering::SeqCst) > 50);
        member.close().unwrap();
    });
    member.close().unwrap();
    assert_eq!(std::iter::repeat_with(|| watcher.try_recv()).find_map(Result::err), Some(Error::Closed));
    drop((member, watcher));
    assert_eq!(open(dir.path()).reader().view().revision() as u64, 1 + acknowledged.into_inner());
}

#[test]
fn the_log_is_compressed_except_for_secrets() {
    for is_enabled in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let mut options = options();
        options.compression = options.compression.enabled(is_enabled).with_uncompressed_prefix("/vault/");
        let member = try_open(dir.path(), options).unwrap();
        let keys = [("/public", b'p'), ("/vault/a", b'v'), ("/registry/secrets/a", b's')];
        for (key, byte) in keys {
            put(&member, key, &[byte; 2000]).unwrap();
        }
        kill(member);
        let log = std::fs::read(base::files::wal(dir.path()).join("0000000000000001.wal")).unwrap();
        let member = open(dir.path());
        for (key, byte) in keys {
            let is_plain = log.windows(100).any(|bytes| bytes == [byte; 100]);
            assert_eq!(is_plain, !is_enabled || key != "/public", "{key}");
            assert_eq!(get(&member, key).unwrap(), [byte; 2000]);
        }
    }
}

#[test]
fn a_condition_sees_its_group_and_a_false_one_has_no_entry() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    let before = member.reader().view().applied().index;
    let put_if_absent = |key: &'static str| {
        member.proposals.submit(put_request(key, b"", 0).if_true(&crate::Condition::absent(key))).unwrap()
    };
    let first = put_if_absent("a");
    let second = put_if_absent("a");
    let third = put_if_absent("b");
    assert!(second.wait().unwrap().is_none());
    assert!(get(&member, "a").is_some(), "what the condition has seen is visible");
    assert_eq!([first, third].map(|pending| pending.wait().unwrap().unwrap().revision), [2, 3]);
    assert_eq!(member.reader().view().applied().index, before + 2);
}

/// Only the early lookups of a transaction whose compare fails read the branches above its puts.
#[test]
#[cfg(debug_assertions)] // Otherwise the store is too small for early lookups.
fn the_keys_of_a_group_are_looked_up_before_it_is_applied() {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path());
    // Neighbors differ only at their ends, so the separators are long and need many branches.
    let name = |key: u32| format!("{:03}{key:0250}", key / 11);
    let put_if_empty = |step: usize| {
        let put = |key: u32| RequestOp {
            request: Some(RequestPut(PutRequest { key: name(key).into(), ..PutRequest::default() })),
        };
        let compare = vec![Compare { key: name(0).into(), ..Compare::default() }];
        let success = (0..4_000).step_by(step).map(put).collect();
        let request = TxnRequest { compare, success, failure: Vec::new() }.encode_to_vec();
        member.proposals.propose(Request::encoded(Operation::Txn, &request)).unwrap().revision
    };
    assert_eq!(put_if_empty(1), 2);
    member.checkpoint().unwrap();
    let read_pages = |step: usize| {
        member.reader().expire_verifications();
        engine::count_pages(|| assert_eq!(put_if_empty(step), 2)).index
    };
    assert!(read_pages(4_000) < 10, "the compare alone reads few pages");
    // The thread of the tasks may take a round.
    wait_until("the caller reads the branches", || read_pages(200) >= 10);
}
