//! Restores from the backup of a single member.

use super::*;

#[test]
fn restores_every_revision_and_time_across_compactions_and_checkpoints() {
    let site = Site { checkpoint_interval: Duration::ZERO, key: Key::parse(&[b'a'; 64]), ..Site::new() };
    let (mut member, mut states) = (site.start_single(Data::new()), Vec::new());
    for step in 1..=20 {
        member.data.work(1);
        if step % 6 == 0 {
            member.data.compact(step - 1);
        }
        states.push((distinct_time(), member.data.contents()));
        match step {
            7 | 12 => member.rounds(),
            3 | 9 | 20 => member.round().unwrap(),
            _ => {}
        }
    }
    assert_eq!(site.ranges(), [(1, 21, false)]);
    for (time, contents) in states {
        assert_eq!(site.contents(Target::Revision(contents.revision)), contents);
        assert_eq!(site.contents(Target::Time(time)), contents);
    }
    // The last compaction is only in the log.
    let (newest, _) = site.restore(None, Target::Newest).unwrap();
    assert_eq!((newest.store.compact_revision(), newest.store.compaction_pending()), (17, false));
    site.assert_rejects(Target::Revision(22), "the backup ends before it");
    site.assert_rejects(Target::Time(distinct_time()), "the backup ends before it");
    site.assert_rejects(Target::Time(Time(1)), "the backup begins after it");
    let mut raised = Data::new();
    let (archive, bumped) = (site.archive(None), Compacted::AfterRaisingBy(100));
    archive.plan(Target::Revision(5)).unwrap().restore(&mut raised.store, bumped).unwrap();
    assert_eq!((raised.store.revision(), raised.store.compact_revision()), (105, 105));
}

#[test]
fn restores_a_history_with_a_bumped_revision_to_the_same_hash() {
    for revisions_since in [0, 3] {
        let (site, mut data) = (Site::new(), Data::new());
        data.work(3);
        data.entry(|store| state::snapshot::compact(store, -1, Compacted::AfterRaisingBy(100)).unwrap());
        data.work(revisions_since);
        let mut member = site.start_single(data);
        member.data.work(2);
        member.rounds();
        assert_eq!(site.contents(Target::Newest), member.data.contents());
    }
}

#[test]
fn a_restore_knows_the_revisions_that_a_recovery_has_skipped() {
    for skips_before_the_backup in [true, false] {
        let (site, mut data) = (Site::new(), Data::new());
        let skip = |data: &mut Data| data.entry(|store| state::lost_revisions::skip_to(store, 100).unwrap());
        data.work(3);
        if skips_before_the_backup {
            skip(&mut data);
        }
        let mut member = site.start_single(data);
        if !skips_before_the_backup {
            skip(&mut member.data);
        }
        for writes in [0, 2] {
            member.data.work(writes);
            member.rounds();
            assert_eq!(site.contents(Target::Newest), member.data.contents());
        }
        let (archive, mut restored) = (site.archive(None), Data::new());
        archive.plan(Target::Newest).unwrap().restore(&mut restored.store, Compacted::AsSaved).unwrap();
        assert!(state::lost_revisions::is_lost(restored.store.contents(), 50).unwrap());
    }
}

#[test]
fn revisions_missed_in_a_crash_are_reconstructed_without_their_times() {
    let site = Site::new();
    let mut member = site.start_single(Data::new());
    member.data.work(3);
    let (known, before) = (distinct_time(), member.data.contents());
    member.rounds();
    member.data.work(3);
    let (lost, within) = (distinct_time(), member.data.contents());
    member.data.work(5);
    let member = site.start_single(member.data);
    assert_eq!((site.ranges(), member.shared.health().checkpoints), (vec![(1, 12, false)], 0));
    assert_eq!(site.contents(Target::Newest), member.data.contents());
    assert_eq!(site.contents(Target::Time(known)), before);
    site.assert_rejects(Target::Time(lost), "use --to-revision");
    let (data, restored) = site.restore(None, Target::Revision(7)).unwrap();
    assert_eq!((data.contents().history, restored.only_keys_after), (within.history, Some(4)));
    assert!(data.store.system_get(SystemBucket::Lease, &6_i64.to_be_bytes()).unwrap().is_some());
}

#[test]
fn restores_from_a_checkpoint_inside_a_reconstructed_range() {
    let site = Site { checkpoint_interval: Duration::ZERO, ..Site::new() };
    let mut member = site.start_single(Data::new());
    member.data.work(3);
    member.checkpointer.round(&member.shared.session().unwrap()).unwrap();
    assert_eq!(site.ranges(), [(1, 1, false), (4, 4, false)], "no gap while the log may still come");
    member.data.work(3);
    let site = Site { checkpoint_interval: LONG, ..site };
    let member = site.start_single(member.data);
    assert_eq!(site.contents(Target::Newest), member.data.contents());
}

#[test]
fn missed_revisions_that_were_compacted_leave_a_gap() {
    let site = Site::new();
    let mut member = site.start_single(Data::new());
    member.data.work(5);
    member.data.compact(4);
    let member = site.start_single(member.data);
    assert_eq!(site.ranges(), [(1, 1, false), (1, 6, true), (6, 6, false)]);
    assert_eq!(site.contents(Target::Newest), member.data.contents());
}

#[test]
fn an_outage_leaves_a_gap_only_if_the_buffer_overflows() {
    let site = Site { buffer_bytes: 8 << 10, ..Site::new() };
    let mut member = site.start_single(Data::new());
    for revisions in [10, 100] {
        without(&site.directory(), || {
            assert!(matches!(member.round(), Err(Error::Remote { .. })) && !site.directory().exists());
            member.data.work(revisions);
            assert!(member.shared.health().buffered_bytes <= site.buffer_bytes);
        });
        member.work(1);
    }
    member.work(2);
    assert_eq!(site.ranges(), [(1, 12, false), (12, 113, true), (113, 115, false)]);
    site.assert_rejects(Target::Revision(50), "there is a gap after revision 12");
    member.data.put("larger than the buffer", &[1; 9 << 10], 0);
    member.rounds();
    assert_eq!(site.contents(Target::Newest), member.data.contents());
    let health = member.shared.health();
    assert_eq!((health.gaps, health.buffered_bytes, health.restorable.unwrap().revision), (2, 0, 116));
}

#[test]
fn an_empty_mount_point_is_rejected_until_the_history_file_is_deleted() {
    let site = Site::new();
    let mut member = site.start_single(Data::new());
    without(&site.directory(), || {
        std::fs::create_dir(site.directory()).unwrap();
        member.data.work(2);
        assert!(member.round().unwrap_err().to_string().contains("mount its volume"));
        std::fs::remove_dir(site.directory()).unwrap();
    });
    member.rounds();
    assert_eq!(site.ranges(), [(1, 3, false)]);
    std::fs::remove_dir_all(site.directory().join(member.history())).unwrap();
    std::fs::remove_file(&member.shared.member.history_file).unwrap();
    member.rounds();
    assert_eq!(site.ranges(), [(3, 3, false)]);
}

#[test]
fn a_stopping_member_uploads_its_buffer_and_the_open_end_is_restorable() {
    let site = Site::new();
    let mut member = site.start_single(Data::new());
    member.data.work(2);
    member.shipper.finish().unwrap();
    let open_end = |revision| site.archive(None).plan(Target::Revision(revision)).unwrap().open_end();
    assert_eq!(open_end(2), None);
    assert_eq!(site.contents(Target::Time(open_end(3).unwrap())), member.data.contents());
}

#[test]
fn the_backup_recovers_from_deleted_objects() {
    let site = Site::new();
    let mut member = site.start_single(Data::new());
    for part in ["/log/", "/checkpoint/", "/"] {
        member.work(2);
        site.remote().delete(&site.names(part)).1.unwrap();
        member.work(1);
        assert_eq!(site.contents(Target::Newest), member.data.contents());
    }
}

/// The fixture's member was stopped once and killed once. The hash is the one that it reported.
#[test]
fn restores_a_backup_of_format_1() {
    let site = Site { key: Key::parse(&[b'a'; 64]), ..Site::new() };
    std::os::unix::fs::symlink(concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/format-1"), site.directory())
        .unwrap();
    let [leases, .., roles] = site.contents(Target::Revision(3)).buckets;
    assert_eq!((leases.len(), roles.len()), (1, 1));
    let Contents { revision, compacted, history, buckets: [leases, ..], .. } = site.contents(Target::Newest);
    assert_eq!((revision, compacted, history, leases.len()), (5, 4, 250_386_249, 0));
}

#[test]
fn the_lookup_of_the_newest_range_ends_when_it_is_abandoned() {
    let site = Site::new();
    let _member = site.start_single(Data::new());
    for is_abandoned in [false, true] {
        let options =
            Options { location: site.location(), max_lag: LONG, checkpoint_interval: LONG, retention: LONG };
        let prepared = crate::backup::service::Prepared::new(options, None).unwrap();
        let found = prepared.newest_range(site.cluster_id, move || is_abandoned);
        assert_eq!(found.is_err(), is_abandoned);
    }
}
