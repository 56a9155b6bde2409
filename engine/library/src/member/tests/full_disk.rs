//! Another program fills the database's disk. Deleting old keys and compacting must make room.

use harness::fake_disk::FailingFile;
use harness::test_support::half_compressible;

use super::*;

const OLD_BYTES: usize = 12 << 20;

/// Makes a value of a given length.
type Values = fn(usize) -> Vec<u8>;

/// A member whose file can never grow again after `prepare`.
fn on_full_disk(dir: &Path, compresses: bool, prepare: impl FnOnce(&Member)) -> (Member, Settings) {
    let file = Arc::new(FailingFile::open(&dir.join("db")));
    let mut options = Settings { database: Some(file.clone()), auto_defragment: false, ..options() };
    options.wal.segment_bytes = 8 << 20;
    options.compression = options.compression.enabled(compresses);
    let member = try_open(&dir.join("data"), options.clone()).unwrap();
    prepare(&member);
    member.checkpoint().unwrap();
    file.max_bytes.store(0, Ordering::SeqCst);
    (member, options)
}

fn put_keys(member: &Member, prefix: &str, values: Values, value_bytes: usize) {
    for key in 0..OLD_BYTES / value_bytes {
        put(member, &format!("{prefix}/{key}"), &values(value_bytes)).unwrap();
    }
    member.checkpoint().unwrap();
}

/// Returns the number of puts that were accepted.
fn put_until_rejected(member: &Member, values: Values, value_bytes: usize) -> usize {
    for key in 0..2 * OLD_BYTES / value_bytes {
        match put(member, &format!("new/{key}"), &values(value_bytes)) {
            Ok(_) => {}
            Err(Error::NoSpace { path }) if path.ends_with("member/db") => return key,
            Err(error) => panic!("{error}"),
        }
        // Keeps the writer thread from falling behind on a busy machine.
        member.checkpoint().unwrap();
    }
    panic!("puts are accepted that the file cannot hold");
}

fn delete_and_compact(member: &Member, key: &str, range_end: &str) -> Result<(), Error> {
    member.compactor.compact_exactly(delete(member, key, range_end)?.revision)
}

fn write(member: &Member, batch: &Batch) -> Result<Response, Error> {
    member.proposals.propose(Request::batch(&[], batch)?)
}

fn assert_has_room_again(member: &Member, accepted: usize) {
    delete_and_compact(member, "old/", "old0").unwrap();
    for key in 0..4 {
        wait_until("a put succeeds", || {
            put(member, &format!("later/{key}"), &incompressible(1 << 20)).is_ok()
        });
    }
    member.checkpoint().unwrap();
    assert!((0..accepted).all(|key| get(member, &format!("new/{key}")).is_some()));
}

#[test]
fn deleting_old_keys_makes_room() {
    for value_bytes in [100_000, 500_000] {
        let dir = tempfile::tempdir().unwrap();
        let (member, _) =
            on_full_disk(dir.path(), true, |member| put_keys(member, "old", incompressible, value_bytes));
        let accepted = put_until_rejected(&member, incompressible, value_bytes);
        assert_has_room_again(&member, accepted);
    }
}

/// The disk accepts the growth of the file but not the write, as one that copies on write may.
#[test]
fn deletions_and_compactions_do_not_wait_for_a_checkpoint_that_cannot_be_written() {
    let disk = harness::fake_disk::Disk::default();
    let dir = harness::test_support::memory_dir();
    let database = Arc::new(disk.database());
    let options = Settings { database: Some(database), max_changed_bytes: Some(128 << 10), ..options() };
    let member = try_open(dir.path(), options).unwrap();
    disk.set_hook(|op| {
        matches!(op, harness::fake_disk::Op::Write { .. }).then_some(harness::fake_disk::Fault::Enospc)
    });
    put(&member, "old/large", &incompressible(1 << 20)).unwrap();
    assert!(matches!(member.checkpoint(), Err(Error::NoSpace { .. })));
    assert!(matches!(put(&member, "new", b""), Err(Error::NoSpace { .. })));

    delete_and_compact(&member, "old/", "old0").unwrap();
    wait_until("the value has left the memory", || member.maintenance().changed_bytes < 128 << 10);
}

/// The number of keys that the rejection of a deletion allows.
fn allowed_keys(error: &Error) -> usize {
    let message = error.to_string();
    let (_, rest) = message.split_once("delete at most the first ").unwrap_or_else(|| panic!("{message}"));
    rest.strip_suffix(" of them, compact, and repeat").unwrap().parse().unwrap()
}

#[test]
fn a_deletion_beyond_the_reserve_is_rejected_and_succeeds_in_parts() {
    let parts = delete_in_parts(|member| {
        member.wait_for_compaction().unwrap();
        member.checkpoint().unwrap();
    });
    assert!(parts < 20, "{parts} parts");
}

#[test]
fn the_parts_of_a_deletion_need_not_wait_for_their_compactions() {
    delete_in_parts(|_| ());
}

/// Follows the advice of the rejections, and returns the number of parts. The deletions of these keys take as much
/// space as the keys, and so twice the reserve. The first names are much shorter than the others.
fn delete_in_parts(after_each: impl Fn(&Member)) -> usize {
    const KEYS: usize = 10_000;
    let name = |key: usize| format!("old/{key:05}/{}", "n".repeat(if key < 100 { 0 } else { 190 }));
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = on_full_disk(dir.path(), true, |member| {
        for first in (0..KEYS).step_by(500) {
            let mut batch = Batch::new();
            (first..first + 500).for_each(|key| _ = batch.put(name(key), "v"));
            write(member, &batch).unwrap();
        }
    });
    // The member has not tried to grow its file yet.
    assert!(allowed_keys(&write(&member, Batch::new().delete_range("old/".."old0")).unwrap_err()) < KEYS);

    let accepted = put_until_rejected(&member, incompressible, 100_000);
    let mut deleted = 0;
    let mut parts = 0;
    let mut attempts = 0;
    while let Err(error) = delete_and_compact(&member, "old/", "old0") {
        assert!(get(&member, &name(deleted)).is_some());
        let end = deleted + allowed_keys(&error);
        // The room may have changed meanwhile.
        if delete_and_compact(&member, "old/", &name(end)).is_ok() {
            deleted = end;
            parts += 1;
        }
        after_each(&member);
        attempts += 1;
        assert!(attempts < KEYS, "{deleted} keys in {parts} parts");
    }
    assert!(parts > 0 && get(&member, &name(KEYS - 1)).is_none());
    wait_until("a put succeeds", || put(&member, "later", &incompressible(100_000)).is_ok());
    member.checkpoint().unwrap();
    assert!((0..accepted).all(|key| get(&member, &format!("new/{key}")).is_some()));
    parts
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_few_long_names_do_not_make_a_deletion_too_large() {
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = on_full_disk(dir.path(), true, |member| {
            put_keys(member, "other", incompressible, 500_000);
            for key in 0..1000 {
                put(member, &format!("old/{key:04}/{}", "n".repeat(if key < 64 { 4000 } else { 0 })), b"v")
                    .unwrap();
            }
        });
        delete_and_compact(&member, "old/", "old0").unwrap();
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn the_reserve_outlasts_a_defragmentation_and_a_restart() {
        let cases: [(bool, Values); 3] =
            [(false, incompressible), (true, incompressible), (true, half_compressible)];
        for (case, (compresses, values)) in cases.into_iter().enumerate() {
            println!("case {case}");
            let dir = tempfile::tempdir().unwrap();
            let (member, options) = on_full_disk(dir.path(), compresses, |member| {
                put_keys(member, "old", values, 200_000);
                put_keys(member, "hole", values, 200_000);
                delete_and_compact(member, "hole/", "hole0").unwrap();
                member.wait_for_compaction().unwrap();
                member.defragment().unwrap();
            });
            let accepted = put_until_rejected(&member, values, 200_000);
            kill(member);
            assert_has_room_again(&try_open(&dir.path().join("data"), options).unwrap(), accepted);
        }
    }
}
