//! What one member's backup brings back.

use super::*;
use crate::catalog::Catalog;

#[test]
fn every_revision_and_time_comes_back_across_compactions_and_checkpoints() {
    let site = Site { checkpoint_interval: Duration::ZERO, key: Key::parse(&[b'a'; 64]), ..Site::new() };
    let (mut member, mut moments) = (site.sole(Data::new()), Vec::new());
    for step in 1..=20 {
        member.data.work(1);
        if step % 6 == 0 {
            member.data.compact(step - 1);
        }
        moments.push((instant(), member.data.picture()));
        match step {
            7 | 12 => member.rounds(),
            3 | 9 | 20 => member.shipper.round().unwrap(),
            _ => {}
        }
    }
    assert_eq!(site.stretches(), [(1, 21, false)]);
    for (time, picture) in moments {
        assert_eq!(site.picture(Target::Revision(picture.revision)), picture);
        assert_eq!(site.picture(Target::Time(time)), picture);
    }
    site.refuses(Target::Revision(22), "the backup ends before it");
    site.refuses(Target::Time(instant()), "the backup ends before it");
    site.refuses(Target::Time(Time(1)), "the backup begins after it");
    let mut raised = Data::new();
    site.archive(None)
        .plan(Target::Revision(5))
        .unwrap()
        .restore(&mut raised.store, Compacted::AfterRaisingBy(100))
        .unwrap();
    assert_eq!((raised.store.revision(), raised.store.compact_revision()), (105, 105));
}

#[test]
fn a_history_whose_revision_was_raised_comes_back_with_its_hash() {
    for revisions_since in [0, 3] {
        let (site, mut data) = (Site::new(), Data::new());
        data.work(3);
        data.entry(|store| snapshot::compact(store, -1, Compacted::AfterRaisingBy(100)).unwrap());
        data.work(revisions_since);
        let mut member = site.sole(data);
        member.data.work(2);
        member.rounds();
        assert_eq!(site.picture(Target::Newest), member.data.picture());
    }
}

#[test]
fn revisions_that_a_crash_kept_out_are_recalled_but_not_their_times() {
    let site = Site::new();
    let mut member = site.sole(Data::new());
    member.data.work(3);
    let (known, before) = (instant(), member.data.picture());
    member.rounds();
    member.data.work(3);
    let (lost, within) = (instant(), member.data.picture());
    member.data.work(5);
    let member = site.sole(member.data);
    assert_eq!((site.stretches(), member.shared.health().checkpoints), (vec![(1, 12, false)], 0));
    assert_eq!(site.picture(Target::Newest), member.data.picture());
    assert_eq!(site.picture(Target::Time(known)), before);
    site.refuses(Target::Time(lost), "use --to-revision");
    let (data, restored) = site.restore(None, Target::Revision(7)).unwrap();
    assert_eq!((data.picture().history, restored.only_keys_after), (within.history, Some(4)));
    assert!(data.store.system_get(SystemBucket::Lease, &6_i64.to_be_bytes()).unwrap().is_some());
}

#[test]
fn a_checkpoint_within_a_recalled_stretch_leads_to_its_end() {
    let site = Site { checkpoint_interval: Duration::ZERO, ..Site::new() };
    let mut member = site.sole(Data::new());
    member.data.work(3);
    member.keeper.round(&member.shared.tenure().unwrap()).unwrap();
    assert_eq!(site.stretches(), [(1, 1, false), (4, 4, false)], "no gap while the log may still come");
    member.data.work(3);
    let site = Site { checkpoint_interval: LONG, ..site };
    let member = site.sole(member.data);
    assert_eq!(site.picture(Target::Newest), member.data.picture());
}

#[test]
fn revisions_that_were_compacted_before_they_could_be_recalled_are_a_gap() {
    let site = Site::new();
    let mut member = site.sole(Data::new());
    member.data.work(5);
    member.data.compact(4);
    let member = site.sole(member.data);
    assert_eq!(site.stretches(), [(1, 1, false), (1, 6, true), (6, 6, false)]);
    assert_eq!(site.picture(Target::Newest), member.data.picture());
}

#[test]
fn an_outage_loses_nothing_within_the_bound_and_is_a_named_gap_beyond_it() {
    let site = Site { buffer_bytes: 8 << 10, ..Site::new() };
    let mut member = site.sole(Data::new());
    for revisions in [10, 100] {
        without(&site.folder(), || {
            member.data.work(revisions);
            assert!(matches!(member.shipper.round(), Err(Error::Remote { .. })) && !site.folder().exists());
            assert!(member.shared.health().buffered_bytes <= site.buffer_bytes);
        });
        member.work(1);
    }
    member.work(2);
    assert_eq!(site.stretches(), [(1, 12, false), (12, 113, true), (113, 115, false)]);
    site.refuses(Target::Revision(50), "there is a gap after revision 12");
    member.data.put("larger than the buffer", &[1; 9 << 10], 0);
    member.rounds();
    assert_eq!(site.picture(Target::Newest), member.data.picture());
    let health = member.shared.health();
    assert_eq!((health.gaps, health.buffered_bytes, health.restorable.unwrap().revision), (2, 0, 116));
}

#[test]
fn an_empty_mount_point_gets_no_backup_until_the_operator_says_so() {
    let site = Site::new();
    let mut member = site.sole(Data::new());
    without(&site.folder(), || {
        std::fs::create_dir(site.folder()).unwrap();
        member.data.work(2);
        assert!(member.shipper.round().unwrap_err().to_string().contains("mount its volume"));
        std::fs::remove_dir(site.folder()).unwrap();
    });
    member.rounds();
    assert_eq!(site.stretches(), [(1, 3, false)]);
    std::fs::remove_dir_all(site.folder().join(member.history())).unwrap();
    std::fs::remove_file(&member.shared.member.history_file).unwrap();
    member.rounds();
    assert_eq!(site.stretches(), [(3, 3, false)]);
}

#[test]
fn a_member_that_stops_sends_the_rest_and_a_time_stands_for_that_end() {
    let site = Site::new();
    let mut member = site.sole(Data::new());
    member.data.work(2);
    member.shipper.finish().unwrap();
    let open_end = |revision| site.archive(None).plan(Target::Revision(revision)).unwrap().open_end();
    assert_eq!(open_end(2), None);
    assert_eq!(site.picture(Target::Time(open_end(3).unwrap())), member.data.picture());
}

#[test]
fn what_somebody_has_deleted_is_made_up_for() {
    let site = Site::new();
    let mut member = site.sole(Data::new());
    for part in ["/log/", "/checkpoint/", "/"] {
        member.work(2);
        site.remote().delete(&site.names(part)).unwrap();
        member.work(1);
        assert_eq!(site.picture(Target::Newest), member.data.picture());
    }
}

#[test]
fn retention_keeps_the_checkpoint_that_the_oldest_moment_needs() {
    use crate::catalog::Name;
    let (site, hour) = (Site::new(), 3_600_000_000);
    let (remote, now) = (site.remote(), Time::now().0);
    let mark =
        |index, hours: i64| crate::Mark { index, term: index, revision: 1, time: Time(now - hours * hour) };
    let part = |at, is_last| Name::Part { at, number: 0, is_last }.below("h");
    let log = |from, to| Name::Log { from, to }.below("h");
    let [a, b, c, d] = [mark(1, 50), mark(2, 30), mark(3, 25), mark(4, 1)];
    let useless = [part(a, true), part(c, false), log(a, b)];
    let kept =
        [part(b, true), log(b, c), log(c, d), part(d, true), part(mark(5, 0), false), "h/log/notes".into()];
    remote.make_folder().unwrap();
    useless.iter().chain(&kept).for_each(|name| _ = remote.put(name, b"").unwrap());
    assert_eq!(Catalog::read(&remote, "h").unwrap().useless(LONG, 4), useless);
}

/// Written by a member that was stopped once and killed once; the hash is the one that it gave.
#[test]
fn a_backup_of_the_first_format_is_restored() {
    let site = Site { key: Key::parse(&[b'a'; 64]), ..Site::new() };
    std::os::unix::fs::symlink(concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/format-1"), site.folder())
        .unwrap();
    let [leases, .., roles] = site.picture(Target::Revision(3)).buckets;
    assert_eq!((leases.len(), roles.len()), (1, 1));
    let Picture { revision, compacted, history, buckets: [leases, ..] } = site.picture(Target::Newest);
    assert_eq!((revision, compacted, history, leases.len()), (5, 4, 250_386_249, 0));
}
