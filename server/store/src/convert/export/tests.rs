//! Exports directories in particular states, and reads the result as etcd's.

use std::fs::{self, File};
use std::sync::Arc;

use api::etcdserverpb::{InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, PutRequest};
use api::graven::MemberRecord;
use api::leasepb::Lease;
use base::files;
use bytes::Bytes;
use engine::{Applied, Options, OsFile, Store, SystemBucket};
use prost::Message as _;
use replication::{EntryKind, Identity};
use state::{bolt, snapshot};

use super::{Export, record_quota};
use crate::convert::{Directories, Release, Takeover, reported_version_file};
use crate::etcd::{Cluster, Directory, LogEntry, Position, RaftState};

const OWN: u64 = 2;
const SEGMENT_BYTES: u64 = 4 << 20;
/// Types of `raftpb.ConfChange`.
const ADD_VOTER: u8 = 0;
const REMOVE: u8 = 1;
const ADD_LEARNER: u8 = 3;

/// The directory of a stopped member.
struct Stopped(tempfile::TempDir);

impl Stopped {
    /// The database has applied `applied` entries, and lists `members`. The log has the `later` entries, all committed.
    fn new(applied: u64, members: &[u64], fill: impl FnOnce(&mut Store), later: &[LogEntry]) -> Stopped {
        let dir = tempfile::tempdir().unwrap();
        let (wal_dir, term) = (files::wal(dir.path()), applied.min(1));
        fs::create_dir_all(&wal_dir).unwrap();
        let file = OsFile::open(&files::database(dir.path())).unwrap();
        let mut store = Store::open(Arc::new(file), Options::default()).unwrap();
        for &id in members {
            let record = MemberRecord { id, peer_urls: vec![format!("http://{id}")], ..Default::default() };
            store.system_put(SystemBucket::Members, &id.to_be_bytes(), &record.encode_to_vec()).unwrap();
        }
        fill(&mut store);
        store.set_applied(Applied { index: applied, term });
        store.checkpoint_now().unwrap();

        let identity =
            wal::Metadata(replication::encode_identity(Identity { cluster_id: 9, member_id: OWN }));
        let options = wal::Options { segment_bytes: SEGMENT_BYTES, ..wal::Options::default() };
        let (io, start) = (Arc::new(wal::OsIo::new()), wal::Position { index: applied, term });
        let mut log = wal::Wal::create(&wal_dir, io, identity, start, options).unwrap();
        let entry = |(index, entry): (u64, &LogEntry)| {
            let kind = if entry.is_membership { EntryKind::Membership } else { EntryKind::Proposal };
            wal::Entry { index, term: 1, kind: kind as u8, data: entry.data.clone() }
        };
        let entries: Vec<_> = (applied + 1..).zip(later).map(entry).collect();
        let hard_state = Some(wal::HardState { term: 1, vote: 0, commit: applied + later.len() as u64 });
        log.append(&wal::Batch { entries: &entries, hard_state }).unwrap();
        log.close().unwrap();
        Stopped(dir)
    }

    fn dirs(&self) -> Directories {
        Directories::new(self.0.path(), None)
    }

    fn export(&self) -> Export {
        Export::of(&self.dirs())
    }

    fn etcd_state(&self) -> RaftState {
        Directory::open(self.0.path(), None).unwrap().raft_state().unwrap()
    }

    /// The error of an export in place, which must leave Graven's files.
    fn rejection(&self, export: &Export) -> String {
        let error = export.in_place(None).unwrap_err().to_string();
        assert!(files::database(self.0.path()).exists() && self.dirs().replaced().is_empty(), "{error}");
        error
    }
}

fn request(request: &InternalRaftRequest) -> LogEntry {
    LogEntry { at: Position::default(), is_membership: false, data: request.encode_to_vec().into() }
}

fn put(value_bytes: usize) -> LogEntry {
    let put = PutRequest { key: "k".into(), value: vec![1; value_bytes].into(), ..Default::default() };
    request(&InternalRaftRequest { put: Some(put), ..Default::default() })
}

fn change(kind: u8, id: u8) -> LogEntry {
    let context = format!(r#"{{"peerURLs":["http://{id}"],"maxLearners":5}}"#);
    let data = [&[0x10, kind, 0x18, id, 0x22, context.len() as u8], context.as_bytes()].concat();
    LogEntry { at: Position::default(), is_membership: true, data: data.into() }
}

fn put_values(store: &mut Store, count: u32) {
    for key in 0..count {
        let mut write = store.begin();
        write.put(&key.to_be_bytes(), &[1; 2100], 0).unwrap();
        write.finish().unwrap();
    }
}

fn data(entries: &[LogEntry]) -> Vec<Bytes> {
    entries.iter().map(|entry| entry.data.clone()).collect()
}

#[test]
fn no_lease_checkpoint_reaches_etcd() {
    let lease = |remaining_ttl| Lease { id: 7, ttl: 60, remaining_ttl }.encode_to_vec();
    let checkpoint = |remaining_ttl| {
        let checkpoints = vec![LeaseCheckpoint { id: 7, remaining_ttl }];
        let lease_checkpoint = Some(LeaseCheckpointRequest { checkpoints });
        request(&InternalRaftRequest { lease_checkpoint, ..Default::default() })
    };
    let grant =
        |store: &mut Store| store.system_put(SystemBucket::Lease, &7_i64.to_be_bytes(), &lease(20)).unwrap();
    let member = Stopped::new(5, &[OWN], grant, &[checkpoint(15), put(1)]);
    member.export().in_place(None).unwrap();
    assert_eq!(data(&member.etcd_state().entries), data(&[checkpoint(0), put(1)]));
    let database = bolt::Reader::open(File::open(member.0.path().join("member/snap/db")).unwrap()).unwrap();
    let mut leases = database.cursor(database.bucket(b"lease").unwrap().unwrap()).unwrap();
    assert!(matches!(leases.next(), Ok(Some(bolt::Entry::Record { value, .. })) if value == lease(0)));
}

#[test]
fn the_data_must_fit_the_quota_of_the_last_start_or_the_given_one() {
    // 2.1 MB of values take 4.1 MB in etcd's file.
    let member = Stopped::new(5, &[OWN], |store| put_values(store, 1000), &[]);
    record_quota(&files::member(member.0.path()), Some(3_000_000)).unwrap();
    let error = member.rejection(&member.export());
    assert!(error.contains("but has 3.0 MB") && error.contains("the minimum is 4"), "{error}");
    assert!(
        error.contains("again with --quota-backend-bytes=6291456 and start etcd with the same flag"),
        "{error}"
    );
    assert!(member.rejection(&Export { quota: Some(4_000_000), ..member.export() }).contains("NOSPACE"));
    let to = member.0.path().join("new");
    let create =
        |export: Export| export.create_directory(&to, Release::NEWEST, Cluster::AsIs, |_| unreachable!());
    assert!(create(member.export()).is_err() && !to.exists());
    let needed = create(Export { quota: Some(-1), ..member.export() }).unwrap().min_quota_bytes;
    Export { quota: Some(needed.cast_signed()), ..member.export() }.in_place(None).unwrap();
    assert!(member.0.path().join("member/snap/db").metadata().unwrap().len() < needed);
}

/// Puts with leases, deletions and a compaction, whose values are then stored by the settings.
fn write_history(store: &mut Store, settings: Option<engine::Compression>) {
    let is_compressed = settings.is_some();
    store.set_compression(settings);
    for number in 0..300_u32 {
        let (key, mut write) = ((number % 41).to_be_bytes(), store.begin());
        let value = format!("status of pod {number}; ").repeat(number as usize % 200);
        match number % 7 {
            0 => _ = write.delete(&key).unwrap(),
            _ => _ = write.put(&key, value.as_bytes(), i64::from(number % 2)).unwrap(),
        }
        write.finish().unwrap();
    }
    store.rewrite_values().unwrap();
    store.publish();
    while store.is_rewriting_values() {
        let done = store.begin_extents(usize::MAX).unwrap().run(&mut |_| ()).unwrap();
        store.end_extents(done).unwrap();
        store.publish();
    }
    store.compact(100).unwrap();
    while !store.compact_slice(1000).unwrap().done {}
    assert_eq!(store.saved_bytes() * 2 > store.data_bytes(), is_compressed);
}

#[test]
fn compression_changes_no_hash_snapshot_or_export() {
    let [plain, compressed] = [None, Some(engine::Compression::except(["secret"]))].map(|settings| {
        let member = Stopped::new(5, &[OWN], |store| write_history(store, settings), &[]);
        let view = member.export().checkpoint().unwrap().unwrap();
        let hashes = [100, 200, 0].map(|revision| view.hash_kv(revision).unwrap());
        let hash_all = view.hash_all().unwrap();
        let snapshot =
            snapshot::SnapshotWriter::for_client(view, || true).unwrap().write(Vec::new()).unwrap();
        let to = member.0.path().join("new");
        member.export().create_directory(&to, Release::NEWEST, Cluster::AsIs, |_| unreachable!()).unwrap();
        let quota_bytes = member.export().in_place(None).unwrap().min_quota_bytes;
        let databases = [&to, member.0.path()].map(|dir| fs::read(dir.join("member/snap/db")).unwrap());
        (hashes, hash_all, snapshot, quota_bytes, databases)
    });
    assert!(plain == compressed);
}

#[test]
fn entries_in_the_log_count_against_the_quota() {
    let member = Stopped::new(5, &[OWN], |_| (), &vec![put(2100); 500]);
    assert!(member.rejection(&Export { quota: Some(2_000_000), ..member.export() }).contains("NOSPACE"));
    Export { quota: Some(3_000_000), ..member.export() }.in_place(None).unwrap();
}

#[test]
fn the_learners_must_be_within_etcds_limit() {
    let later = [change(ADD_LEARNER, 3), change(ADD_LEARNER, 4), change(REMOVE, 4)];
    let member = Stopped::new(5, &[OWN], |_| (), &later);
    assert!(member.rejection(&member.export()).contains("Give --max-learners=2"));
    Export { max_learners: 2, ..member.export() }.in_place(None).unwrap();

    let version =
        |store: &mut Store| store.system_put(SystemBucket::Cluster, snapshot::VERSION_KEY, b"3.5.0").unwrap();
    let member = Stopped::new(5, &[OWN], version, &later);
    assert!(
        member.rejection(&Export { max_learners: 2, ..member.export() }).contains("etcd 3.5 would reject")
    );
}

#[test]
fn a_witness_must_be_removed_first() {
    let id = replication::witness::witness_id(1);
    let (context, mut data) = (br#"{"peerURLs":["unix://w:0"]}"#, vec![0x10, ADD_VOTER, 0x18]);
    prost::encoding::encode_varint(id, &mut data);
    data.extend([&[0x22, context.len() as u8], &context[..]].concat());
    let addition = LogEntry { at: Position::default(), is_membership: true, data: data.into() };
    for member in
        [Stopped::new(5, &[1, OWN, id], |_| (), &[]), Stopped::new(5, &[1, OWN], |_| (), &[addition])]
    {
        assert!(member.rejection(&member.export()).contains("remove the witness first"));
    }
}

#[test]
fn a_member_without_a_checkpoint_starts_from_its_founders() {
    let log =
        [change(ADD_VOTER, 1), change(ADD_VOTER, 2), change(ADD_VOTER, 3), put(1), change(ADD_LEARNER, 4)];
    let member = Stopped::new(0, &[], |_| (), &log);
    member.export().in_place(None).unwrap();
    let state = member.etcd_state();
    assert_eq!((state.applied, state.hard_state.commit), (Position { index: 3, term: 1 }, 5));
    assert_eq!(state.members.iter().map(|member| member.id).collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(data(&state.entries), data(&log[3..]));

    let member = Stopped::new(0, &[], |store| put_values(store, 1), &log);
    assert!(member.rejection(&member.export()).contains("do not belong together"));
    fs::write(files::wal(member.0.path()).join(files::RESTORED), "2\n").unwrap();
    assert_eq!(member.export().in_place(None).unwrap().revision, 2);
}

#[test]
fn the_log_decides_whether_it_is_a_member() {
    let joined = [put(1), change(ADD_LEARNER, OWN as u8)];
    Stopped::new(5, &[1], |_| (), &joined).export().in_place(None).unwrap();
    let joining = Stopped::new(5, &[1], |_| (), &joined[..1]);
    assert!(joining.rejection(&joining.export()).contains("does not list this member yet"));
    let removed = Stopped::new(5, &[1, OWN], |_| (), &[change(REMOVE, OWN as u8)]);
    assert!(removed.rejection(&removed.export()).contains("was removed"));
}

#[test]
fn a_takeover_reports_no_newer_version_than_etcd_can_have() {
    for (of_peers, reported) in [(None, "3.5\n"), (Some(Release::NEWEST), "3.7\n")] {
        let member = Stopped::new(5, &[OWN], |_| (), &[]);
        member.export().in_place(None).unwrap();
        let takeover = Takeover::open(&member.dirs()).unwrap();
        assert_eq!(takeover.release, None);
        let takeover = of_peers.into_iter().fold(takeover, Takeover::with_release_of_peers);
        takeover.run(SEGMENT_BYTES, &|_| ()).unwrap();
        assert_eq!(fs::read_to_string(reported_version_file(member.0.path())).unwrap(), reported);
    }
}

#[test]
fn rejects_a_store_with_writes_outside_its_log() {
    let member = Stopped::new(5, &[OWN], |_| (), &[]);
    fs::write(files::member(member.dirs().data_dir()).join("unsynced"), "a write").unwrap();
    assert!(member.rejection(&member.export()).contains("that the log lacks"));
}

#[test]
fn rejects_a_member_that_has_lost_data_or_has_another_history() {
    for (marker, reason) in [("recovering", "has lost data"), ("diverged", "has another history")] {
        let member = Stopped::new(5, &[OWN], |_| (), &[]);
        File::create(member.dirs().wal().join(marker)).unwrap();
        assert!(member.rejection(&member.export()).contains(reason), "{marker}");
    }
}
