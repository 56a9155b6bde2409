//! `verify` against the restore itself: both must agree on every revision, whatever is wrong with the backup.

use std::fs;

use super::*;
use crate::backup::verify::Verified;

#[track_caller]
fn verify_and_compare(site: &Site, newest: i64) -> Verified {
    let [verified] = site.archive(None).verify(&mut |_, _| {}).unwrap().try_into().unwrap();
    for revision in 1..=newest + 1 {
        let is_claimed =
            verified.ranges.iter().any(|(from, to)| (from.revision..=to.revision).contains(&revision));
        let restored = site.restore(None, Target::Revision(revision)).map(drop);
        assert_eq!(is_claimed, restored.is_ok(), "revision {revision}: {restored:?}, {verified:#?}");
    }
    assert_eq!(verified.is_newest_restorable, site.restore(None, Target::Newest).is_ok(), "{verified:#?}");
    verified
}

/// Revisions 1 to 7, with checkpoints at both ends of a log object and inside of one.
fn three_checkpoints() -> Site {
    let site = Site { checkpoint_interval: Duration::ZERO, key: Key::parse(&[b'a'; 64]), ..Site::new() };
    let mut member = site.start_single(Data::new());
    for step in 1..=6 {
        member.data.work(1);
        match step {
            2 => member.rounds(),
            3 => _ = member.checkpointer.round(&member.shared.session().unwrap()).unwrap(),
            1 | 4 | 6 => member.round().unwrap(),
            _ => {}
        }
    }
    site
}

#[test]
fn finds_contents_that_do_not_continue_the_log_despite_a_valid_checksum() {
    let site = three_checkpoints();
    let (log, remote) = (site.names("/log/"), site.remote());
    let last = log.last().unwrap();
    let good = remote.get_existing(last).unwrap();
    let mut rest = &good[..];
    let first = Entry::decode(&mut rest).unwrap();
    let mut without_effects = Vec::new();
    Entry { effects: &[], ..first }.encode(&mut without_effects);
    without_effects.extend_from_slice(rest);
    for contents in [&good[..good.len() - 1], rest, &without_effects] {
        fs::remove_file(site.directory().join(last)).unwrap();
        remote.put(last, contents, &[]).unwrap();
        let [verified] = site.archive(None).verify(&mut |_, _| {}).unwrap().try_into().unwrap();
        assert!(verified.faults.concat().starts_with(&format!("object {last} is garbled")), "{verified:#?}");
        assert!(!verified.is_newest_restorable);
        site.assert_rejects(Target::Newest, "is garbled");
    }
}

#[test]
fn reports_times_lost_in_a_crash_and_a_gap_after_a_compaction() {
    let site = Site::new();
    let mut member = site.start_single(Data::new());
    member.data.work(3);
    let mut member = site.start_single(member.data);
    let verified = verify_and_compare(&site, 4);
    assert!(
        verified.faults.is_empty() && verified.notes.concat().contains("only by their revisions"),
        "{verified:#?}"
    );
    member.data.work(4);
    member.data.compact(7);
    let _member = site.start_single(member.data);
    let verified = verify_and_compare(&site, 8);
    assert!(
        verified.is_newest_restorable && verified.faults.concat().contains("a gap after revision 4"),
        "{verified:#?}"
    );
}

#[test]
fn names_a_missing_part_of_a_checkpoint() {
    let (site, mut data) = (Site::new(), Data::new());
    (0..5).for_each(|_| data.put("long", &vec![7; 1 << 20], 0));
    let _member = site.start_single(data);
    for name in site.names("/checkpoint/") {
        without(&site.directory().join(&name), || {
            let faults = verify_and_compare(&site, 6).faults;
            assert_eq!(faults, [format!("object {} is missing", name.trim_end_matches("-last"))]);
        });
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn names_each_corrupt_or_missing_object_and_what_is_left() {
        let site = three_checkpoints();
        let sound = verify_and_compare(&site, 7);
        assert!(sound.faults.is_empty() && sound.notes.is_empty() && sound.ranges.len() == 1, "{sound:#?}");
        let (checkpoints, log) = (site.names("/checkpoint/"), site.names("/log/"));
        assert!(checkpoints.len() >= 3 && log.len() >= 4, "{checkpoints:?} {log:?}");
        for name in checkpoints.iter().chain(&log) {
            let path = site.directory().join(name);
            let good = fs::read(&path).unwrap();
            fs::write(&path, &good[1..]).unwrap();
            let verified = verify_and_compare(&site, 7);
            assert_eq!(verified.faults, [format!("object {name} is corrupt: its checksum does not match")]);
            for (from, to) in verified.ranges {
                for time in [from.time, to.time] {
                    site.restore(None, Target::Time(time)).unwrap();
                }
            }
            fs::write(&path, good).unwrap();
            without(&path, || {
                let faults = verify_and_compare(&site, 7).faults.concat();
                let start = name.split_inclusive("-t").next().unwrap().trim_end_matches('t');
                assert!(
                    !log.contains(name) || faults.contains(&format!("{start}* is missing")),
                    "{name}: {faults}"
                );
            });
        }
    }
}
