//! The loads of `graven-compare` that run beside maintenance.

use harness::test_support::memory_dir;

use crate::assert_error;
use crate::cluster::graven_member;
use crate::compare::compare;

#[test]
fn names_the_flag_that_a_load_needs() {
    let (dir, graven) = (memory_dir(), graven_member());
    for (flags, expected) in [
        ("--loads beside-defrag", "give --rate"),
        ("--loads beside-new-follower --rate 10", "--members 3"),
        ("--loads beside-new-follower --rate 10 --members 3 --clients-at all", "--clients-at leader"),
    ] {
        let flags = Vec::from_iter(flags.split(' '));
        assert_error(&compare(dir.path(), &graven, &graven, &flags).output().unwrap(), expected);
    }
}

mod long {
    use super::*;
    use crate::{measured, text};

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn periodic_tasks_are_found_in_the_log() {
        let (dir, graven) = (memory_dir(), format!("{} --snapshot-count 10", graven_member()));
        let backups = memory_dir();
        let with_backup = format!(
            "{graven} --backup-url file://{} --backup-checkpoint-interval 3s --backup-max-lag 1s",
            backups.path().display()
        );
        let flags = Vec::from_iter(
            "--rounds 1 --retries 0 --rate 200 --loads beside-checkpoint,beside-backup".split(' '),
        );
        let (document, output) = measured(compare(dir.path(), &with_backup, &graven, &flags), 0);
        for (turn, load, is_measured) in [(0, 0, true), (0, 1, true), (1, 0, true), (1, 1, false)] {
            let beside = &document["turns"][turn]["samples"][load]["beside"];
            assert_eq!(beside["seconds"].as_f64() > Some(0.0), is_measured, "{beside}");
            assert_eq!(beside["kinds_before"][0]["requests"].as_u64() > Some(0), is_measured, "{beside}");
        }
        assert!(text(&output.stderr).contains("beside-backup is left out"));
        assert!(text(&output.stderr).contains("needs --backup-url"));
        assert!(text(&output.stderr).contains("--backup-checkpoint-interval sets how often"));
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn the_files_of_a_replaced_follower_stay_until_the_turn_ends() {
        let (dir, out) = (memory_dir(), memory_dir());
        // Counts the data directories when a new follower starts.
        let (script, counts) = (out.path().join("start"), out.path().join("counts"));
        let count = format!("find {} -name member | wc -l >>{}", dir.path().display(), counts.display());
        std::fs::write(
            &script,
            format!("[ \"$ETCD_INITIAL_CLUSTER_STATE\" = existing ] && {count}\nexec \"$@\""),
        )
        .unwrap();
        let graven = format!("sh {} {}", script.display(), graven_member());
        let flags = "--rounds 1 --retries 0 --members 3 --rate 200 --loads beside-new-follower";
        measured(compare(dir.path(), &graven, &graven, &Vec::from_iter(flags.split(' '))), 0);
        assert_eq!(std::fs::read_to_string(counts).unwrap(), "3\n3\n");
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn each_task_reaches_the_server_and_ends_its_load() {
        let (dir, out, graven) = (memory_dir(), memory_dir(), graven_member());
        let audited = format!("{graven} --audit-log-path {}/{{name}}", out.path().display());
        let loads = "beside-compaction,beside-defrag,beside-snapshot,beside-lists,beside-busy-thread,beside-new-follower";
        let flags = format!("--rounds 1 --retries 0 --members 3 --leader 1 --rate 200 --loads {loads},put");
        let flags = Vec::from_iter(flags.split(' '));
        let (document, output) = measured(compare(dir.path(), &audited, &graven, &flags), 0);
        let calls = std::fs::read_to_string(out.path().join("m1")).unwrap();
        for method in ["Compact", "Defragment", "Snapshot", "MemberRemove", "MemberAdd"] {
            assert!(calls.contains(method), "{method}");
        }
        for (at, load) in loads.split(',').enumerate() {
            assert_eq!(document["turns"][0]["samples"][at]["beside"]["name"], load);
            assert!(text(&output.stdout).contains(&format!("| {load} ")), "{load}");
        }
        let lists = &document["turns"][0]["samples"][3]["beside"];
        assert!(
            lists["kinds"][0]["requests"].as_u64() > Some(0)
                && lists["client_cpu_seconds"].as_f64() > Some(0.0),
            "{lists}"
        );
    }
}
