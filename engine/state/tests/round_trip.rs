//! Saves a store as a snapshot, restores it, and compares the histories.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::cell::Cell;
use std::sync::Arc;

use api::etcdserverpb::AlarmMember;
use api::graven::MemberRecord;
use api::{authpb, leasepb};
use engine::{KeyRange, Options, OsFile, Store, SystemBucket, View};
use harness::test_size::sized;
use prost::Message as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use state::bolt::Reader;
use state::snapshot::{Compacted, Error, SnapshotMeta, SnapshotWriter, name_key, restore};

const WRITES: usize = 120;
const LEASES: i64 = 4;

struct Stores {
    dir: tempfile::TempDir,
    created: usize,
}

impl Stores {
    fn new() -> Stores {
        Stores { dir: tempfile::tempdir().unwrap(), created: 0 }
    }

    fn store(&mut self) -> Store {
        self.created += 1;
        let file = OsFile::open(&self.dir.path().join(self.created.to_string())).unwrap();
        Store::open(Arc::new(file), Options::default()).unwrap()
    }
}

/// Writes puts, deletions and compactions. The last compaction may be unfinished.
fn write_history(store: &mut Store, random: &mut ChaCha8Rng) {
    let keys: Vec<Vec<u8>> = (0..20_u8)
        .map(|key| match key % 5 {
            0 => vec![key; random.random_range(1000..6000)],
            _ => vec![b'k', key],
        })
        .collect();
    for _ in 0..WRITES {
        let mut write = store.begin();
        let first = random.random_range(0..keys.len());
        for key in keys.iter().skip(first).take(random.random_range(1..4)) {
            if random.random_bool(0.3) {
                write.delete(key).unwrap();
            } else {
                let value = vec![b'v'; random.random_range(0..300)];
                write.put(key, &value, random.random_range(0..=LEASES)).unwrap();
            }
        }
        write.finish().unwrap();
        if random.random_bool(0.03) && !store.compaction_pending() {
            let newest = store.revision();
            let oldest = store.compact_revision().max(0) + 1;
            if oldest <= newest {
                store.compact(random.random_range(oldest..=newest)).unwrap();
            }
        }
        if store.compaction_pending() && random.random_bool(0.5) {
            store.compact_slice(random.random_range(1..50)).unwrap();
        }
    }
}

fn write_the_rest(store: &mut Store) {
    let mut put = |bucket, key: &[u8], value: Vec<u8>| store.system_put(bucket, key, &value).unwrap();
    for id in 1..=LEASES {
        let lease = leasepb::Lease { id, ttl: 100 + id, remaining_ttl: id };
        put(SystemBucket::Lease, &id.to_be_bytes(), lease.encode_to_vec());
    }
    for name in ["root".to_owned(), "n".repeat(5000)] {
        let user = authpb::User {
            name: name.clone().into(),
            password: "hash".into(),
            roles: vec!["root".into()],
            ..authpb::User::default()
        };
        put(SystemBucket::AuthUsers, &name_key(name.as_bytes()), user.encode_to_vec());
        let role = authpb::Role { name: name.clone().into(), key_permission: Vec::new() };
        put(SystemBucket::AuthRoles, &name_key(name.as_bytes()), role.encode_to_vec());
    }
    put(SystemBucket::Auth, b"authEnabled", vec![1]);
    put(SystemBucket::Auth, b"authRevision", 7_u64.to_be_bytes().to_vec());
    put(SystemBucket::Alarm, &AlarmMember { member_id: 5, alarm: 1 }.encode_to_vec(), Vec::new());
    let member = MemberRecord { id: 5, name: "m".into(), ..MemberRecord::default() };
    put(SystemBucket::Members, &5_u64.to_be_bytes(), member.encode_to_vec());
    put(SystemBucket::MembersRemoved, &6_u64.to_be_bytes(), b"removed".to_vec());
    put(SystemBucket::Cluster, state::snapshot::VERSION_KEY, b"3.7.0".to_vec());
}

fn for_peer(view: View) -> SnapshotWriter {
    let meta = SnapshotMeta::of(&view).unwrap();
    SnapshotWriter::with_meta(view, meta).unwrap()
}

fn save(view: View) -> Vec<u8> {
    let writer = for_peer(view);
    let file = writer.write(Vec::new()).unwrap();
    assert_eq!(file.len() as u64, writer.file_bytes(), "as announced");
    Reader::open(file.as_slice()).unwrap().check().unwrap();
    file
}

fn keys_at(view: &View, at: i64) -> Vec<Vec<u8>> {
    let mut range = view.range(&KeyRange::all(), at);
    let mut keys = Vec::new();
    while let Some(item) = range.try_next().unwrap() {
        keys.push(item.record().unwrap().to_vec());
    }
    keys
}

fn assert_same(before: &View, after: &View) {
    assert_eq!(after.revision(), before.revision());
    assert_eq!(after.compact_revision(), before.compact_revision());
    assert_eq!(after.audit().unwrap(), Vec::<String>::new());
    for at in before.compact_revision().max(1)..=before.revision() {
        assert_eq!(after.hash_kv(at).unwrap(), before.hash_kv(at).unwrap(), "revision {at}");
        assert_eq!(keys_at(after, at), keys_at(before, at), "revision {at}");
    }
    for lease in 1..=LEASES {
        assert_eq!(after.lease_keys(lease).unwrap(), before.lease_keys(lease).unwrap());
    }
    for bucket in [
        SystemBucket::Lease,
        SystemBucket::Alarm,
        SystemBucket::Auth,
        SystemBucket::AuthUsers,
        SystemBucket::AuthRoles,
    ] {
        assert_eq!(after.system_range(bucket).unwrap(), before.system_range(bucket).unwrap(), "{bucket:?}");
    }
    for bucket in [SystemBucket::Members, SystemBucket::MembersRemoved, SystemBucket::Cluster] {
        assert!(after.system_range(bucket).unwrap().is_empty(), "the membership is not restored");
    }
}

#[test]
fn a_restored_store_equals_the_original() {
    for seed in harness::test_size::seeds(0..sized(2, 5)) {
        println!("seed {seed}");
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut stores = Stores::new();
        let mut restored = Vec::new();
        let mut store = stores.store();
        write_history(&mut store, &mut random);
        write_the_rest(&mut store);
        store.publish();
        let before = store.reader().view();
        let file = save(before.clone());
        // A later write is not in the snapshot.
        store.begin().put(b"later", b"", 0).unwrap();
        for _ in 0..2 {
            let mut store = stores.store();
            restore(&Reader::open(file.as_slice()).unwrap(), &mut store, Compacted::AsSaved).unwrap();
            assert_same(&before, &store.reader().view());
            restored.push(store);
        }
        // Restored stores accept further writes, and then give equal snapshots.
        let files = restored.iter_mut().map(|store| {
            write_history(store, &mut ChaCha8Rng::seed_from_u64(seed));
            store.publish();
            save(store.reader().view())
        });
        let files: Vec<Vec<u8>> = files.collect();
        assert!(files[0] == files[1]);
    }
}

#[test]
fn a_bumped_revision_leaves_only_the_newest_keys() {
    let mut stores = Stores::new();
    let mut store = stores.store();
    write_history(&mut store, &mut ChaCha8Rng::seed_from_u64(1));
    store.publish();
    let before = store.reader().view();
    let file = save(before.clone());
    let mut raised = stores.store();
    restore(&Reader::open(file.as_slice()).unwrap(), &mut raised, Compacted::AfterRaisingBy(1000)).unwrap();
    let after = raised.reader().view();
    assert_eq!(after.revision(), before.revision() + 1000);
    assert_eq!(after.compact_revision(), after.revision());
    assert_eq!(keys_at(&after, 0), keys_at(&before, 0));
    // The bumped revision survives another snapshot.
    let mut again = stores.store();
    let file = save(after.clone());
    restore(&Reader::open(file.as_slice()).unwrap(), &mut again, Compacted::AsSaved).unwrap();
    assert_same(&after, &again.reader().view());
    let mut rejected = stores.store();
    let result =
        restore(&Reader::open(file.as_slice()).unwrap(), &mut rejected, Compacted::AfterRaisingBy(i64::MAX));
    assert!(matches!(result, Err(Error::Target(_))));
}

/// bbolt has no page checksums, so some corrupt files restore with other values. None may cause a panic.
#[test]
fn corrupt_snapshots_are_rejected_or_restore_consistently() {
    let mut stores = Stores::new();
    let mut store = stores.store();
    let mut random = ChaCha8Rng::seed_from_u64(7);
    write_history(&mut store, &mut random);
    write_the_rest(&mut store);
    store.publish();
    let valid = save(store.reader().view());
    let mut rejected = 0;
    for round in 0..100 {
        let mut file = valid.clone();
        for _ in 0..random.random_range(1..4) {
            // Pages 0 and 1 have checksums.
            let at = random.random_range(2 * 4096..file.len());
            file[at] = random.random();
        }
        let mut store = stores.store();
        let restored_result = Reader::open(file.as_slice()).map_err(Error::from).and_then(|reader| {
            reader.check()?;
            restore(&reader, &mut store, Compacted::AsSaved)
        });
        match restored_result {
            Err(_) => rejected += 1,
            Ok(()) => assert_eq!(store.contents().audit().unwrap(), Vec::<String>::new(), "round {round}"),
        }
    }
    assert!(rejected > 5, "only {rejected} were rejected");
}

/// Overwrites `keys` keys with values of 1 MiB, compacts, and checkpoints.
fn rewrite(store: &mut Store, keys: u8, byte: u8) {
    for key in 0..keys {
        let mut write = store.begin();
        write.put(&[key], &vec![byte ^ key; 1 << 20], 0).unwrap();
        write.finish().unwrap();
    }
    store.compact(store.revision()).unwrap();
    while !store.compact_slice(1000).unwrap().done {}
    store.checkpoint_now().unwrap();
}

/// A snapshot source that records how far reads get ahead of the store's file.
struct TrackedSource<'t> {
    snapshot: &'t [u8],
    store: std::path::PathBuf,
    ahead: &'t Cell<u64>,
}

impl state::bolt::Source for TrackedSource<'_> {
    fn length(&self) -> std::io::Result<u64> {
        self.snapshot.length()
    }

    fn read(&self, offset: u64, length: usize) -> std::io::Result<std::borrow::Cow<'_, [u8]>> {
        if length >= 1 << 20 {
            self.ahead.set(self.ahead.get().max(offset.saturating_sub(self.store.metadata()?.len())));
        }
        self.snapshot.read(offset, length)
    }
}

#[test]
fn s28_a_slow_reader_pins_only_its_own_view() {
    let mut store = Stores::new().store();
    (0..4).for_each(|round| rewrite(&mut store, 8, round));
    let before = store.sizes().file_bytes;
    let expected = save(store.reader().view());
    let slow = for_peer(store.reader().view());
    (4..16).for_each(|round| rewrite(&mut store, 8, round));
    let after = store.sizes().file_bytes;
    assert!(after <= 2 * before, "the file has grown from {before} to {after} bytes");
    assert!(store.held_bytes() >= 8 << 20);
    assert!(slow.write(Vec::new()).unwrap() == expected);
}

#[test]
fn s28_the_first_pass_ends_when_the_reader_has_left() {
    let mut store = Stores::new().store();
    write_history(&mut store, &mut ChaCha8Rng::seed_from_u64(1));
    store.publish();
    let polls = Cell::new(0);
    assert!(
        SnapshotWriter::for_client(store.reader().view(), || polls.replace(polls.get() + 1) < 3).is_err()
    );
    assert_eq!(polls.get(), 4);
}

#[test]
fn leases_get_their_full_ttl_in_a_backup_and_in_a_new_member() {
    let remaining = |store: &Store| {
        let stored = store.system_get(SystemBucket::Lease, &LEASES.to_be_bytes()).unwrap().unwrap();
        leasepb::Lease::decode(stored).unwrap().remaining_ttl
    };
    let mut stores = Stores::new();
    let mut store = stores.store();
    let mut restored = stores.store();
    write_the_rest(&mut store);
    store.publish();
    let backup =
        SnapshotWriter::for_client(store.reader().view(), || true).unwrap().write(Vec::new()).unwrap();
    restore(&Reader::open(backup.as_slice()).unwrap(), &mut restored, Compacted::AsSaved).unwrap();
    assert_eq!(remaining(&restored), 0);

    let data_dir = stores.dir.path().join("new");
    let file = save(store.reader().view());
    let mut new = state::snapshot::NewMember::begin(&data_dir, None).unwrap();
    restore(&Reader::open(file.as_slice()).unwrap(), new.store(), Compacted::AsSaved).unwrap();
    assert_eq!(remaining(new.store()), LEASES);
    let identity = entries::Identity { cluster_id: 1, member_id: 1 };
    let members = vec![entries::InitialMember { id: 1, context: "{}".into() }];
    new.complete(state::snapshot::InitialLog { identity, members, requests: Vec::new() }).unwrap();
    let file = OsFile::open(&base::files::database(&data_dir)).unwrap();
    assert_eq!(remaining(&Store::open(Arc::new(file), Options::default()).unwrap()), 0);
}

/// etcd 3.7 has these keys after its first start. It reads most of them without a default.
#[test]
fn a_snapshot_of_an_unused_store_has_the_keys_of_a_new_etcd() {
    let mut stores = Stores::new();
    let mut store = stores.store();
    store.system_put(SystemBucket::Cluster, state::snapshot::VERSION_KEY, b"3.7.0").unwrap();
    store.publish();
    let file = save(store.reader().view());
    let reader = Reader::open(file.as_slice()).unwrap();
    let records = |name: &str| {
        let mut cursor = reader.cursor(reader.bucket(name.as_bytes()).unwrap().unwrap()).unwrap();
        let mut records = Vec::new();
        while let Some(state::bolt::Entry::Record { key, value }) = cursor.next().unwrap() {
            records.push((String::from_utf8_lossy(key).into_owned(), value.to_vec()));
        }
        records
    };
    assert_eq!(records("auth"), [("authRevision".to_owned(), 1_u64.to_be_bytes().to_vec())]);
    assert_eq!(records("cluster"), [("clusterVersion".to_owned(), b"3.7.0".to_vec())]);
    let meta: Vec<_> = records("meta").into_iter().map(|(key, _)| key).collect();
    assert_eq!(meta, ["confState", "consistent_index", "storageVersion", "term"]);
    for name in ["alarm", "authRoles", "authUsers", "key", "lease", "members", "members_removed"] {
        assert_eq!(records(name), [], "{name}");
    }

    let mut restored = stores.store();
    restore(&reader, &mut restored, Compacted::AsSaved).unwrap();
    assert_eq!(restored.system_get(SystemBucket::Auth, b"authRevision").unwrap(), None);
}

#[test]
fn all_bytes_of_secrets_and_passwords_are_marked() {
    const SECRET: [u8; 4] = [0xfa; 4];
    for seed in harness::test_size::seeds(0..sized(2, 5)) {
        let mut stores = Stores::new();
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut store = stores.store();
        // One user is inline in the root bucket, and more have pages of their own.
        for user in 0..=(seed % 5) as u8 {
            store.system_put(SystemBucket::AuthUsers, &[user], &SECRET.repeat(150)).unwrap();
        }
        for number in 0..WRITES {
            let (key, byte) = if number % 9 == 0 { ("secret/a", SECRET[0]) } else { ("public", b'p') };
            let mut write = store.begin();
            write.put(key.as_bytes(), &vec![byte; random.random_range(10..5000)], 0).unwrap();
            write.finish().unwrap();
        }
        store.publish();
        let writer = for_peer(store.reader().view());
        let mut all = Vec::new();
        let mut public = Vec::new();
        let sink = |bytes: &[u8], is_secret: bool| {
            all.extend_from_slice(bytes);
            public.extend_from_slice(if is_secret { &[] } else { bytes });
            Ok(())
        };
        engine::Steps::run_all(writer.write_marking_secrets(&[b"secret/".to_vec()], sink)).unwrap();
        assert!(all == writer.write(Vec::new()).unwrap(), "seed {seed}");
        assert!(
            !public.windows(4).any(|bytes| bytes == SECRET) && 2 * public.len() > all.len(),
            "seed {seed}"
        );
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn s27_history_goes_to_disk_while_it_is_read() {
        let mut stores = Stores::new();
        let mut store = stores.store();
        let mut restored = stores.store();
        rewrite(&mut store, 70, 0);
        let file = save(store.reader().view());
        let ahead = Cell::new(0);
        let tracked = TrackedSource { snapshot: &file, store: stores.dir.path().join("2"), ahead: &ahead };
        restore(&Reader::open(tracked).unwrap(), &mut restored, Compacted::AsSaved).unwrap();
        assert!((1..40 << 20).contains(&ahead.get()), "{} bytes were in memory only", ahead.get());
        drop(restored);
        stores.created -= 1;
        assert!(save(stores.store().reader().view()) == file, "the store differs after reopening");
    }
}
