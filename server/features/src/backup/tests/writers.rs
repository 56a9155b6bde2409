//! Several members, and several clusters, at one location.

use super::*;

#[test]
fn a_new_leader_uploads_the_entries_that_the_old_one_missed() {
    let site = Site::new();
    let [_, mut second] = pair(&site);
    let health = second.shared.health();
    assert_eq!((health.written_bytes, health.buffered_bytes, health.restorable.unwrap().revision), (0, 0, 3));
    second.data.work(2);
    let (time, unsent) = (distinct_time(), second.data.contents());
    second.elected(2);
    second.work(1);
    assert_eq!((site.ranges(), second.shared.health().checkpoints), (vec![(1, 6, false)], 0));
    assert_eq!(site.contents(Target::Time(time)), unsent);
}

#[test]
fn a_stopping_follower_uploads_its_buffer_without_disturbing_the_leader() {
    let site = Site::new();
    let [mut first, mut second] = pair(&site);
    second.data.work(2);
    second.shipper.finish().unwrap();
    assert_eq!(site.contents(Target::Newest), second.data.contents());
    first.work(3);
    assert_eq!(site.contents(Target::Newest), first.data.contents());
}

#[test]
fn two_concurrent_leaders_write_one_consistent_history() {
    let site = Site::new();
    let [mut first, mut second] = pair(&site);
    first.data.work(2);
    second.data.work(3);
    second.elected(2);
    second.work(1);
    // The first member read the head before it was deposed, and writes afterwards.
    let of_second = site.names("/heads/000000000002-").into_iter().map(|name| site.directory().join(name));
    let moved: Vec<_> = of_second.map(|path| (std::fs::read(&path).unwrap(), path)).collect();
    moved.iter().for_each(|(_, path)| std::fs::remove_file(path).unwrap());
    first.rounds();
    moved.iter().for_each(|(contents, path)| std::fs::write(path, contents).unwrap());
    assert_eq!(site.contents(Target::Newest), second.data.contents());
    second.work(1);
    first.rounds();
    assert!(!first.shared.health().is_writer);
    assert_eq!(site.ranges(), [(1, 8, false)]);
    assert_eq!(site.contents(Target::Revision(5)), first.data.contents());
    assert_eq!(site.contents(Target::Newest), second.data.contents());
}

#[test]
fn a_member_that_was_given_a_snapshot_takes_over_without_a_gap() {
    let site = Site::new();
    let [mut first, mut second] = pair(&site);
    first.work(3);
    first.data.work(3);
    second.data.store.install(first.data.store);
    second.elected(2);
    second.work(1);
    assert_eq!(site.ranges(), [(1, 10, false)]);
    assert_eq!(site.contents(Target::Newest), second.data.contents());
}

#[test]
fn a_member_that_joined_by_a_snapshot_continues_the_history_after_a_requested_upload() {
    for (is_requested, expected) in [(false, 2), (true, 1)] {
        let site = Site::new();
        let mut members = [site.start_single(Data::new())];
        run(&mut members, 3 * SECOND, SECOND);
        let [mut first] = members;
        first.data.work(3);
        let snapshot = first.data.copy();
        std::fs::remove_file(snapshot.dir.path().join("history")).unwrap();
        let mut second = site.start(2, snapshot);
        second.round().unwrap();

        let upload = is_requested.then(|| first.shared.upload_requests.add());
        assert!(upload.iter().all(|upload| !upload.has_ended()));
        advance(SECOND);
        first.shipper.poll();
        assert!(upload.iter().all(|upload| upload.has_ended()));

        second.elected(2);
        second.work(1);
        assert_eq!(histories(&site.remote()).unwrap().len(), expected);
        let (restored, _) = site.restore(Some(&second.history()), Target::Newest).unwrap();
        assert_eq!(restored.contents(), second.data.contents());
    }
}

#[test]
fn another_cluster_with_equal_ids_and_numbers_has_a_history_of_its_own() {
    let site = Site::new();
    let histories = [(1, b"one"), (1, b"two"), (2, b"six")].map(|(id, value)| {
        let mut member = site.start(id, Data::new());
        member.elected(9);
        member.data.put("key", value, 0);
        member.data.work(2);
        (0..id).for_each(|_| member.elected(id));
        member.rounds();
        (member.history(), member.data.contents(), distinct_time())
    });
    site.assert_rejects(Target::Newest, "choose one with --history");
    site.assert_rejects(Target::Revision(4), "choose one with --history");
    for (history, contents, _) in histories {
        assert_eq!(site.restore(Some(&history), Target::Newest).unwrap().0.contents(), contents);
    }
}

#[test]
fn a_target_that_only_one_of_two_clusters_has_needs_a_history_too() {
    for other_id in [7, 8] {
        let site = Site::new();
        let mut first = site.start_single(Data::new());
        let site = Site { cluster_id: other_id, ..site };
        let mut second = site.start_single(Data::new());
        second.work(1);
        first.work(5);
        site.assert_rejects(Target::Revision(5), "several clusters have written to this URL");
        assert_eq!(site.archive(None).cluster_id(&second.history()), Some(other_id));
        assert_eq!(site.restore(Some(&first.history()), Target::Revision(5)).unwrap().1.revision, 5);
    }
}

#[test]
fn a_copied_data_directory_and_its_original_get_separate_histories() {
    for original_goes_first in [true, false] {
        let site = Site { doubt: Duration::ZERO, ..Site::new() };
        let [mut original, copy] = pair(&site);
        original.data.put("key", b"original", 0);
        if original_goes_first {
            original.rounds();
        }
        let mut copy = site.start_single(copy.data);
        copy.data.put("key", b"copy", 0);
        copy.work(1);
        original.work(1);
        for member in [original, copy] {
            let (restored, _) = site.restore(Some(&member.history()), Target::Newest).unwrap();
            assert_eq!(restored.contents(), member.data.contents());
        }
    }
}

#[test]
fn a_missing_key_does_not_cause_a_plaintext_backup() {
    let site = Site { key: Key::parse(&[b'a'; 64]), ..Site::new() };
    let data = site.start_single(Data::new()).data;
    assert!(!site.archive(None).ranges()[0].is_locked);
    let site = Site { key: None, ..site };
    let (before, mut member) = (site.names("/"), site.start(1, data));
    member.elected(1);
    assert!(member.round().unwrap_err().to_string().contains("give --backup-key-file"));
    assert_eq!(site.names("/"), before);
    assert!(site.archive(None).ranges()[0].is_locked);
}

#[test]
fn another_key_begins_another_history() {
    let site = Site::new();
    let member = site.start_single(Data::new());
    let (before, site) = (member.history(), Site { key: Key::parse(&[b'a'; 64]), ..site });
    assert_ne!(site.start_single(member.data).history(), before);
}
