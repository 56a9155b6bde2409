//! After a compaction and a defragmentation, no file of the directory has a key or value that is gone.

use base::files;

use super::*;

const MARK: &str = "gonegonegone";

fn has_mark(bytes: &[u8]) -> bool {
    String::from_utf8_lossy(bytes).contains(MARK)
}

/// Whether the database has a mark, and whether the log has one, as it is or in a compressed frame.
fn find_marks(dir: &Path) -> [bool; 2] {
    let file_has_mark = |path| has_mark(&std::fs::read(path).unwrap());
    let mut in_log =
        std::fs::read_dir(files::wal(dir)).unwrap().any(|file| file_has_mark(file.unwrap().path()));
    for segment in wal::inspect(&files::wal(dir), Arc::new(wal::OsIo::new())).unwrap().segments {
        if let wal::SegmentContent::Frames { frames, .. } = segment.content {
            in_log |= frames.iter().flat_map(|frame| &frame.entries).any(|entry| has_mark(&entry.data));
        }
    }
    [file_has_mark(files::database(dir)), in_log]
}

/// Marks are overwritten, deleted, and end with their lease. No checkpoint has the compaction.
fn compact_marks(dir: &Path) -> Member {
    compact_marks_with(dir, Settings { auto_defragment: false, ..options() })
}

fn compact_marks_with(dir: &Path, options: Settings) -> Member {
    let member = try_open(dir, options).unwrap();
    let lease = member.grant_lease(Duration::from_secs(3600)).unwrap();
    for number in 0..30 {
        let value = [MARK.as_bytes(), &incompressible(3000), MARK.as_bytes()].concat();
        put(&member, &format!("kept/{number}"), &value).unwrap();
        put(&member, &format!("deleted/{MARK}/{number}"), MARK.repeat(1000).as_bytes()).unwrap();
        put_with_lease(&member, &format!("leased/{MARK}/{number}"), &value, lease).unwrap();
    }
    member.checkpoint().unwrap();
    delete(&member, "deleted/", "deleted0").unwrap();
    member.revoke_lease(lease).unwrap();
    put(&member, "kept/0", MARK.as_bytes()).unwrap();
    let revision = (0..30).map(|number| put(&member, &format!("kept/{number}"), b"new").unwrap()).last();
    member.compactor.compact_exactly(revision.unwrap()).unwrap();
    member
}

fn assert_erased_and_complete(dir: &Path) {
    assert_eq!(find_marks(dir), [false; 2]);
    let member = open(dir);
    assert!((0..30).all(|number| get(&member, &format!("kept/{number}")).unwrap() == b"new"));
    put(&member, "later", b"").unwrap();
}

#[test]
fn a_defragmentation_erases_the_database_and_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let member = compact_marks(dir.path());
    assert!(has_mark(&std::fs::read(files::database(dir.path())).unwrap()));
    member.defragment().unwrap();
    kill(member);
    assert_erased_and_complete(dir.path());
}

#[test]
fn an_idle_member_erases_without_a_call() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options();
    let advance = manual_clock(&mut options);
    let member = compact_marks_with(dir.path(), options);
    wait_until("the erasure ends", || {
        advance(1);
        member.checkpoint().unwrap();
        let is_erased = !has_mark(&std::fs::read(files::database(dir.path())).unwrap());
        // This step begins after the erasure has, so its status is not an older one.
        member.checkpoint().unwrap();
        is_erased && !member.maintenance().is_defragmenting
    });
    kill(member);
    assert_erased_and_complete(dir.path());
}

#[test]
fn a_killed_member_is_erased_with_the_deletions_that_only_its_log_has() {
    let dir = tempfile::tempdir().unwrap();
    kill(compact_marks(dir.path()));
    assert_eq!(find_marks(dir.path()), [true; 2]);
    assert_eq!(crate::member::erase_log(dir.path(), None).unwrap(), 0);
    let file = engine::OsFile::open(&files::database(dir.path())).unwrap();
    let store = engine::Store::open(Arc::new(file), engine::Options::default()).unwrap();
    assert!(store.erase_offline(Instant::now()).unwrap());
    assert_erased_and_complete(dir.path());
}

#[test]
fn unsynced_writes_are_stored_before_the_log_is_erased() {
    let dir = tempfile::tempdir().unwrap();
    let unsynced = Settings { syncs_writes: false, tick: Duration::from_secs(3600), ..options() };
    let member = try_open(dir.path(), unsynced).unwrap();
    put(&member, "key", b"value").unwrap();
    kill(member);
    let file = files::member(dir.path()).join("unsynced");
    assert_ne!(file.metadata().unwrap().len(), 0);
    assert_eq!(crate::member::erase_log(dir.path(), None).unwrap(), 0);
    assert!(!file.exists());
    assert_eq!(get(&open(dir.path()), "key").unwrap(), b"value");
}

#[test]
fn the_log_of_another_member_is_not_erased() {
    let dir = tempfile::tempdir().unwrap();
    let member = compact_marks(dir.path());
    let entries::Identity { cluster_id, member_id } = identity(dir.path());
    kill(member);
    for (own_id, is_erased) in [(member_id + 1, false), (member_id, true)] {
        let peers = format!(r#"{{"cluster_id":{cluster_id},"member_id":{own_id},"members":[]}}"#);
        std::fs::write(files::member(dir.path()).join("peers"), peers).unwrap();
        assert_eq!(crate::member::erase_log(dir.path(), None).is_ok(), is_erased);
        assert_eq!(find_marks(dir.path())[1], !is_erased);
    }
}
