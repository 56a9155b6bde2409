//! Another program fills the database's disk. Deleting old keys and compacting must make room.

use api::etcdserverpb::DeleteRangeRequest;
use fake_disk::FailingFile;

use super::*;

const OLD_BYTES: usize = 12 << 20;

/// A member with old keys in its database, and a file that can never grow again.
fn on_full_disk(
    dir: &Path,
    value_bytes: usize,
    compresses: bool,
    prepare: fn(&LocalMember),
) -> (LocalMember, Options) {
    let file = Arc::new(FailingFile::open(&dir.join("db")));
    let mut options = Options { database: Some(file.clone()), auto_defragment: false, ..options() };
    options.wal.segment_bytes = 8 << 20;
    options.compression = options.compression.enabled(compresses);
    let member = try_open(&dir.join("data"), options.clone()).unwrap();
    for key in 0..OLD_BYTES / value_bytes {
        put(&member, &format!("old/{key}"), &incompressible(value_bytes)).unwrap();
    }
    member.checkpoint().unwrap();
    prepare(&member);
    file.max_bytes.store(0, Ordering::SeqCst);
    (member, options)
}

/// Returns the number of puts that were accepted.
fn put_until_rejected(member: &LocalMember, value_bytes: usize) -> usize {
    for key in 0..OLD_BYTES / value_bytes {
        match put(member, &format!("new/{key}"), &incompressible(value_bytes)) {
            Ok(_) => {}
            Err(Error::NoSpace { path }) if path.ends_with("member/db") => return key,
            Err(error) => panic!("{error}"),
        }
        // Keeps the writer thread from falling behind on a busy machine.
        member.checkpoint().unwrap();
    }
    panic!("puts are accepted that the file cannot hold");
}

fn delete_and_compact(member: &LocalMember, prefix: &str) {
    let (key, range_end) = (format!("{prefix}/").into(), format!("{prefix}0").into());
    let request = DeleteRangeRequest { key, range_end, prev_kv: false }.encode_to_vec();
    member.compact(member.propose(Request::DeleteRange(&request)).unwrap().revision()).unwrap();
}

fn assert_has_room_again(member: &LocalMember, accepted: usize) {
    delete_and_compact(member, "old");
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
        let (member, _) = on_full_disk(dir.path(), value_bytes, true, |_| {});
        let accepted = put_until_rejected(&member, value_bytes);
        assert_has_room_again(&member, accepted);
    }
}

#[test]
fn without_compression_the_reserve_outlasts_a_defragmentation_and_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (member, options) = on_full_disk(dir.path(), 200_000, false, |member| {
        (0..60).for_each(|key| _ = put(member, &format!("hole/{key}"), &incompressible(200_000)).unwrap());
        delete_and_compact(member, "hole");
        member.wait_for_compaction().unwrap();
        member.defragment().unwrap();
    });
    let accepted = put_until_rejected(&member, 200_000);
    kill(member);
    assert_has_room_again(&try_open(&dir.path().join("data"), options).unwrap(), accepted);
}
