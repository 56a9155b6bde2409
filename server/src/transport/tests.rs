//! Tests of sending and receiving snapshots, without a network.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use api::graven::MemberRecord;
use base::mutants::EngineFault;
use engine::{Applied, OsFile, Store, SystemBucket};
use harness::fake_disk::{Disk, Image, Note, crash_points};
use peers::SnapshotHeader;
use rand::SeedableRng as _;
use rand_chacha::ChaCha8Rng;
use replication::{Position, Snapshot};
use state::cluster::{Effect, Membership, Witness, store_change};
use state::compression::Compression;
use state::snapshot;
use state::snapshot::{DOWNGRADE_KEY, VERSION_KEY};

use super::snapshot_receive::{declared_bytes, read_start, receive};
use super::snapshot_send::{Prepared, prepare};
use super::snapshot_staging::{FAKE_DISK_OPTIONS, StagingDir};
use super::snapshot_stored::{prepare_stored, receive_stored, stored_form_name};
use crate::apply::FailStop;

fn open(path: &Path) -> Store {
    Store::open(Arc::new(OsFile::open(path).unwrap()), engine::Options::default()).unwrap()
}

fn staging_in(dir: &Path) -> StagingDir {
    StagingDir::clear(Arc::new(wal::Directory::open(dir).unwrap()), |file| file)
}

fn store(path: &Path, puts: u64) -> Store {
    filled(open(path), puts)
}

fn filled(mut store: Store, puts: u64) -> Store {
    for _ in 0..puts {
        let mut write = store.begin();
        write.put(b"key", b"value", 0).unwrap();
        write.finish().unwrap();
    }
    let member = |id| MemberRecord {
        id,
        name: format!("m{id}"),
        peer_urls: vec![format!("unix://{id}")],
        is_learner: id == 2,
        ..MemberRecord::default()
    };
    let mut membership = snapshot::Membership::default();
    (membership.members, membership.removed) = (vec![member(1), member(2)], [0xab].into());
    membership.put_into(&mut store).unwrap();
    store.system_put(SystemBucket::Cluster, VERSION_KEY, b"3.7.0").unwrap();
    store
        .system_put(SystemBucket::Cluster, DOWNGRADE_KEY, br#"{"target-version":"3.6.0","enabled":true}"#)
        .unwrap();
    store.set_applied(Applied { index: puts, term: 2 });
    store.checkpoint_now().unwrap();
    store
}

fn sent(store: &Store) -> (SnapshotHeader, Vec<u8>) {
    let conf_state = replication::Membership { voters: vec![1], learners: vec![2] }.encode();
    let saved = Snapshot {
        at: Position { index: store.applied().index, term: 2 },
        conf_state,
        state: store.reader().view(),
    };
    let (head, saving) = prepare(saved).unwrap();
    (head, saving.write(Vec::new()).unwrap())
}

#[test]
fn a_prepared_snapshot_counts_as_a_reader_of_the_database() {
    let dir = tempfile::tempdir().unwrap();
    let leader = store(&dir.path().join("db"), 3);
    let conf_state = replication::Membership { voters: vec![1], learners: vec![2] }.encode();
    let saved = Snapshot { at: Position { index: 3, term: 2 }, conf_state, state: leader.reader().view() };
    let fail_stop: FailStop = Arc::new(|error| panic!("storage failed: {error}"));

    let prepared = Prepared::new((1, 2), 2, false, saved, Arc::clone(&fail_stop)).unwrap();
    assert_eq!(Arc::strong_count(&fail_stop), 2);
    drop(prepared);
    assert_eq!(Arc::strong_count(&fail_stop), 1);
}

#[test]
fn a_snapshot_is_installed_in_the_moved_directory() {
    let parent = tempfile::tempdir().unwrap();
    let [dir, moved] = ["member", "moved"].map(|name| parent.path().join(name));
    fs::create_dir(&dir).unwrap();
    let staging = staging_in(&dir);
    fs::rename(&dir, &moved).unwrap();
    fs::create_dir(&dir).unwrap();
    (staging.empty_state().unwrap().keep)().unwrap();
    assert!(moved.join("db").exists() && fs::read_dir(&dir).unwrap().next().is_none());
}

#[test]
fn a_restart_finds_the_old_state_until_the_rename() {
    let dir = tempfile::tempdir().unwrap();
    let database = dir.path().join("db");
    let (leader, _own) = (store(&dir.path().join("leader"), 9), store(&database, 3));
    let (staging, (head, file)) = (staging_in(dir.path()), sent(&leader));
    let membership = |store: &Store| Membership::load(store.contents()).unwrap();
    let received = |head| receive(&staging, &head, &mut &file[..]).unwrap().state;

    let without_v2 = received(SnapshotHeader { data: "".into(), ..head.clone() });
    assert_eq!(membership(&without_v2.store), membership(&leader));
    let voters = replication::Membership { voters: vec![1, 2], learners: Vec::new() };
    assert!(
        !membership(&received(SnapshotHeader { membership: voters, ..head.clone() }).store).members[1]
            .is_learner
    );
    drop(without_v2);
    assert_eq!(open(&database).applied().index, 3);

    (received(head).keep)().unwrap();
    let found = open(&database);
    assert_eq!(
        (found.applied(), found.revision(), membership(&found)),
        (leader.applied(), 10, membership(&leader))
    );
    assert_eq!(fs::read_dir(dir.path().join("incoming")).unwrap().count(), 0);
}

/// Cuts the power at every sync while a snapshot is received and installed. Returns the number of states checked.
fn install_with_power_cuts() -> Result<usize, String> {
    let open = |disk: &Disk| Store::open(Arc::new(disk.file("db")), FAKE_DISK_OPTIONS);
    let staging = |disk: &Disk| StagingDir::clear_on(Arc::new(disk.clone()), "member/db".into());
    let state = |store: &Store| (store.applied().index, store.reader().view().hash_kv(0).unwrap().hash);
    let leader = filled(open(&Disk::default()).unwrap(), 900);
    let before = Disk::default();
    let own = filled(open(&before).unwrap(), 3);
    let (disk, (head, file)) = (Disk::recording(before.image()), sent(&leader));

    let received = receive(&staging(&disk), &head, &mut &file[..]).unwrap().state;
    disk.fail_at(u64::MAX, harness::fake_disk::Fault::Eio);
    disk.note(Note::Begun(1));
    (received.keep)().unwrap();
    disk.note(Note::Durable(1));

    let (rng, mut states) = (&mut ChaCha8Rng::seed_from_u64(1), 0);
    crash_points(before.image(), &disk.journal(), |point| {
        let allowed = match point.notes.last() {
            None => vec![state(&own)],
            Some(Note::Begun(_)) => vec![state(&own), state(&leader)],
            Some(_) => vec![state(&leader)],
        };
        let restart = |image: &Image| {
            let disk = Disk::new(image.clone());
            staging(&disk);
            let found = state(&open(&disk).map_err(|error| error.to_string())?);
            match allowed.contains(&found) && disk.names() == ["db"] {
                true => Ok(()),
                false => Err(format!("{found:?} in {:?} after {:?}", disk.names(), point.notes)),
            }
        };
        let images = point.images_with_reordered_names(rng, 32);
        states += images.len();
        images.iter().try_for_each(restart)
    })?;
    // The fake disk does not distinguish directories.
    assert_eq!(disk.trace()[..2], ["rename received-0", "sync member"]);
    Ok(states)
}

#[test]
fn a_power_cut_leaves_the_old_state_or_the_installed_one() {
    let states = install_with_power_cuts().unwrap();
    assert!(states > 40, "{states}");
    base::mutants::plant_fault(Some(EngineFault::InstallUnsynced.into()));
    assert!(install_with_power_cuts().unwrap_err().contains("Durable"));
}

#[test]
fn rejects_an_invalid_snapshot_and_leaves_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let staging = staging_in(dir.path());
    let (head, file) = sent(&store(&dir.path().join("sent"), 9));
    let unknown_members = replication::Membership { voters: vec![1, 3], learners: Vec::new() };
    for (head, mut file, why) in [
        (head.clone(), &b""[..], ""),
        (head.clone(), &file[..file.len() - 4096], ""),
        (SnapshotHeader { at: Position { index: 8, term: 2 }, ..head.clone() }, &file, "has applied 9"),
        (SnapshotHeader { membership: unknown_members, ..head }, &file, "does not describe member 3"),
    ] {
        let message = receive(&staging, &head, &mut file).map(drop).unwrap_err().to_string();
        assert!(message.contains(why), "{message}");
        assert_eq!(fs::read_dir(dir.path().join("incoming")).unwrap().count(), 0);
    }
}

#[test]
fn a_snapshot_without_space_names_its_directory_and_the_remedy() {
    let leader = filled(Store::open(Arc::new(Disk::default().file("db")), FAKE_DISK_OPTIONS).unwrap(), 9);
    let (disk, (head, file)) = (Disk::default(), sent(&leader));
    let staging = StagingDir::clear_on(Arc::new(disk.clone()), "member/db".into());
    disk.configure(|behavior| behavior.full = true);
    let of_store = receive(&staging, &head, &mut &file[..]).map(drop).unwrap_err();
    let of_spool = snapshot::Error::Write(std::io::ErrorKind::QuotaExceeded.into());
    for error in [of_store, of_spool] {
        let message = staging.explain(error, 3_000_000).to_string();
        assert!(message.starts_with("member/incoming has no space for a snapshot of 3.0 MB"), "{message}");
        assert!(message.contains("free space or enlarge the disk"), "{message}");
    }
}

#[test]
fn a_snapshot_that_ends_before_the_members_revision_is_from_another_history() {
    let dir = tempfile::tempdir().unwrap();
    let own = store(&dir.path().join("db"), 5);
    let staging = staging_in(dir.path());
    for (puts, expected) in [(2, true), (9, false)] {
        let (head, file) = sent(&store(&dir.path().join(puts.to_string()), puts));
        let head = SnapshotHeader { at: Position { index: 9, ..head.at }, ..head };
        let snapshot = receive(&staging, &head, &mut &file[..]).unwrap();
        let (received, own) = (snapshot.state.store.reader().view(), own.reader().view());
        assert_eq!(super::snapshot_receive::contradicts(&received, &own).unwrap(), expected, "{puts} puts");
    }
}

#[test]
fn history_streams_into_the_store_without_spooling() {
    let dir = tempfile::tempdir().unwrap();
    // Three levels of pages.
    let leader = store(&dir.path().join("leader"), 20_000);
    let (head, file) = sent(&leader);
    for (name, history, waits) in [("told", head.history, false), ("untold", 0..0, true)] {
        let (mut taken, spool) = (open(&dir.path().join(name)), dir.path().join(format!("{name}.spool")));
        snapshot::restore_stream(&file[..], history, fs::File::create_new(&spool).unwrap(), &mut taken)
            .unwrap();
        let hash = |store: &Store| store.reader().view().hash_kv(0).unwrap().hash;
        assert_eq!((taken.revision(), hash(&taken)), (leader.revision(), hash(&leader)));
        assert_eq!(fs::read(spool).unwrap().windows(5).any(|bytes| bytes == b"value"), waits);
    }
}

#[test]
fn rejects_truncated_or_misplaced_history() {
    let dir = tempfile::tempdir().unwrap();
    let staging = staging_in(dir.path());
    let (head, file) = sent(&store(&dir.path().join("leader"), 300));
    let (start, end) = (head.history.start, head.history.end);
    for (history, mut file, why) in [
        (start..end, &file[..end as usize], "the file ends"),
        (start..start + 4096, &file, "its history is not at"),
        (start..end - 4096, &file, "not one tree"),
        (start + 4096..end, &file, "before its only parent"),
        (start..end + 4096, &file, "a bucket among its records"),
        (0..end, &file, "neither a branch nor a leaf"),
        (start..u64::MAX, &file, "not whole pages"),
        (start..end, &file[..start as usize + 5000], "read at byte"),
    ] {
        let head = SnapshotHeader { history, ..head.clone() };
        let message = receive(&staging, &head, &mut file).map(drop).unwrap_err().to_string();
        assert!(message.contains(why), "{message}");
        assert_eq!(fs::read_dir(dir.path().join("incoming")).unwrap().count(), 0);
    }
    // After an interrupted transfer the next one is spooled, regardless of its history range.
    receive(&staging, &SnapshotHeader { history: 0..end, ..head }, &mut &file[..]).unwrap();
}

#[test]
fn the_start_of_a_database_states_its_length() {
    let dir = tempfile::tempdir().unwrap();
    let (_, file) = sent(&store(&dir.path().join("leader"), 300));
    let declared = |mut file: &[u8]| declared_bytes(&read_start(&mut file).unwrap());
    assert_eq!([declared(&file), declared(&file[..60])], [file.len() as u64, 0]);
}

#[test]
fn the_stored_form_is_verified_and_installed() {
    let dir = tempfile::tempdir().unwrap();
    let (staging, leader) = (staging_in(dir.path()), store(&dir.path().join("leader"), 900));
    let conf_state = replication::Membership { voters: vec![1], learners: vec![2] }.encode();
    let saved = Snapshot { at: Position { index: 900, term: 2 }, conf_state, state: leader.reader().view() };
    let ((head, form), mut file) = (prepare_stored(saved).unwrap(), Vec::new());
    form.write::<snapshot::Error>(&[], |bytes, _| std::io::Write::write_all(&mut file, bytes)).unwrap();
    let unknown_members = replication::Membership { voters: vec![1, 3], learners: Vec::new() };
    let mut flipped = file.clone();
    flipped[1000] ^= 1;
    for (head, mut file, why) in [
        (head.clone(), &flipped[..], "checksum"),
        (SnapshotHeader { at: Position { index: 8, term: 2 }, ..head.clone() }, &file, "was sent for"),
        (SnapshotHeader { membership: unknown_members, ..head.clone() }, &file, "does not describe member 3"),
        (head.clone(), &file[..file.len() - 1], "failed to fill"),
    ] {
        let message = receive_stored(&staging, &head, &mut file).map(drop).unwrap_err().to_string();
        assert!(message.contains(why), "{message}");
        assert_eq!(fs::read_dir(dir.path().join("incoming")).unwrap().count(), 0);
    }
    // The first follows an interrupted transfer, and goes through a file.
    for _ in 0..2 {
        (receive_stored(&staging, &head, &mut &file[..]).unwrap().state.keep)().unwrap();
        let state = |store: &Store| {
            (
                store.applied(),
                store.contents().hash_kv(0).unwrap().hash,
                Membership::load(store.contents()).unwrap(),
            )
        };
        assert_eq!(state(&open(&dir.path().join("db"))), state(&leader));
    }
}

#[test]
fn snapshots_for_peers_have_the_witness_and_those_for_clients_do_not() {
    let dir = harness::test_support::memory_dir();
    let (staging, mut leader) = (staging_in(dir.path()), store(&dir.path().join("leader"), 3));
    let witness = Witness::next(&Membership::default(), 7, "s3://bucket/shop".into()).unwrap();
    store_change(&mut leader, &Effect::Upsert(witness.record())).unwrap();
    leader.publish();
    let saved = || Snapshot {
        at: Position { index: 3, term: 2 },
        conf_state: replication::Membership { voters: vec![1, witness.id], learners: vec![2] }.encode(),
        state: leader.reader().view(),
    };
    let (head, writer) = prepare(saved()).unwrap();
    let in_etcds_form = receive(&staging, &head, &mut &writer.write(Vec::new()).unwrap()[..]);
    let ((head, form), mut file) = (prepare_stored(saved()).unwrap(), Vec::new());
    form.write::<snapshot::Error>(&[], |bytes, _| std::io::Write::write_all(&mut file, bytes)).unwrap();
    for received in [in_etcds_form, receive_stored(&staging, &head, &mut &file[..])] {
        let store = received.unwrap().state.store;
        assert_eq!(Witness::load(store.contents()).unwrap().as_ref(), Some(&witness));
        assert_eq!(Membership::load(store.contents()).unwrap().members.len(), 2);
    }
    let for_client = snapshot::SnapshotWriter::for_client(leader.reader().view(), || true).unwrap();
    let file = for_client.write(Vec::new()).unwrap();
    assert!(!file.windows(witness.url.len()).any(|bytes| bytes == witness.url.as_bytes()));
}

#[test]
fn members_that_compress_other_values_do_not_share_a_stored_form() {
    let with = |prefixes: &[&str]| {
        let add = |all: Compression, prefix: &&str| all.with_uncompressed_prefix(*prefix);
        stored_form_name(&prefixes.iter().fold(Compression::default(), add)).unwrap()
    };
    assert_eq!(with(&["a", "b"]), with(&["b", "a", "b"]));
    assert!(with(&["a", "b"]) != with(&["ab"]) && with(&["a"]) != with(&[]));
    assert_eq!(stored_form_name(&Compression::default().enabled(false)), None);
}
