//! Undo from a snapshot file or a continuous backup, and from one of another cluster.

use harness::test_support::memory_dir;

use super::*;
use crate::backup::{BackupStore, wait_for_metric};

#[test]
fn a_backup_gives_the_state_at_a_time_and_is_rejected_by_another_cluster() {
    let store = BackupStore::new();
    let (cluster, flags) = (Fixture::of(store.member(&[])), store.flags().join(" "));
    cluster.fill("/a/", 0..3, "good");
    let expected = cluster.keys(0);
    let time = String::from_utf8(Command::new("date").arg("-Ins").output().unwrap().stdout).unwrap();
    cluster.ctl("del /a/ --prefix");
    cluster.ctl("compaction 3");
    wait_for_metric(&cluster.server, "revision", 3);
    let undo = format!("undo /a/ --to-time {} {flags}", time.trim());
    assert_eq!(paste(&cluster.expect(&undo, 0, &["--to-revision 2 ", "--history="])).1, 0);
    assert_eq!(cluster.keys(0), expected);
    Fixture::of(store.restored(&[])).expect(&undo, 1, &["and this is cluster"]);
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_snapshot_replaces_compacted_history_unless_it_is_corrupt_or_foreign() {
        let (cluster, dir) = (Fixture::start(&[]), memory_dir());
        let file = dir.path().join("snapshot").display().to_string();
        cluster.fill("/a/", 0..3, "first");
        let first = cluster.keys(0);
        cluster.fill("/a/", 2..5, "second");
        let second = cluster.keys(0);
        cluster.ctl(&format!("snapshot save {file}"));
        cluster.ctl("del /a/ --prefix");
        cluster.ctl("compaction 4");
        let undo = format!("undo /a/ --snapshot {file} --yes");
        cluster.expect(&format!("{undo} --to-revision 4"), 1, &["has revisions 1 to 3"]);
        cluster.ctl(&undo);
        assert_eq!(cluster.keys(0), second);
        cluster.ctl(&format!("{undo} --to-revision 2"));
        assert_eq!(cluster.keys(0), first);

        // Without the history after the plan's revision, a deletion since then cannot be told from the
        // mistake.
        cluster.ctl("del /a/000000");
        cluster.fill("/a/", 1..2, "later");
        cluster.ctl(&format!("compaction {}", cluster.revision()));
        cluster.expect(&format!("{undo} --to-revision 2 --as-of 4"), 1, &["--recreate-deleted"]);
        let parts = ["1 created", "conflict  /a/000001"];
        cluster.expect(&format!("{undo} --to-revision 2 --as-of 4 --recreate-deleted"), INCOMPLETE, &parts);

        let other = Fixture::start(&[]);
        other.expect(&undo, 1, &["none of this cluster's members"]);
        other.ctl(&format!("{undo} --allow-other-cluster"));
        assert_eq!(other.keys(0), second);

        let mut bytes = std::fs::read(&file).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&file, bytes).unwrap();
        cluster.expect(&undo, 1, &["the snapshot is corrupt"]);
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn another_history_with_the_same_ids_is_rejected() {
        let (mut cluster, dir) = (Fixture::start(&[]), memory_dir());
        let undo = format!("undo /a/ --yes --snapshot {}/snapshot", dir.path().display());
        cluster.fill("/a/", 0..1, "old");
        cluster.fill("/b/", 0..1, "old");
        cluster.ctl(&format!("snapshot save {}/snapshot", dir.path().display()));
        // First a key outside of the prefix has other revisions, then one inside has another value.
        for [first, second] in [["/b/", "/a/"], ["/a/", "/b/"]] {
            cluster.server.terminate().unwrap();
            std::fs::remove_dir_all(cluster.server.data_dir()).unwrap();
            cluster.server.restart().unwrap();
            cluster.ctl(&format!("put {first}000000 new"));
            cluster.ctl(&format!("put {second}000000 new"));
            cluster.ctl(&format!("del {second}000000"));
            cluster.expect(&undo, 1, &[&format!("disagrees with the cluster about {first}000000")]);
        }
    }
}
