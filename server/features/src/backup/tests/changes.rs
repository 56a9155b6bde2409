//! Reads changes from the log of a history.

use super::*;

#[test]
fn lists_each_revision_once_across_a_compaction_and_a_crash_and_names_gaps() {
    let site = Site::new();
    let mut member = site.start_single(Data::new());
    member.work(3);
    let time = distinct_time();
    member.work(3);
    member.data.compact(7);
    member.rounds();
    // These are reconstructed after the restart, as one entry.
    member.data.work(4);
    let member = site.start_single(member.data);
    let read = |after, until| {
        let (archive, mut revisions) = (site.archive(None), Vec::new());
        let log = archive.change_log(&member.history()).unwrap();
        let gaps = log.read(after, until, &mut |events, period| {
            let revision = events[0].kv.as_ref().unwrap().mod_revision;
            assert_eq!(*period.end() < time, revision <= 4);
            revisions.push(revision);
        });
        (revisions, gaps.unwrap().into_iter().flatten().collect::<Vec<_>>())
    };
    assert_eq!(read(0, 13), ((2..=11).collect(), vec![12, 13]));
    assert_eq!(read(8, 10), (vec![9, 10], vec![]));
    assert_eq!(site.archive(None).change_log(&member.history()).unwrap().revision_before(time), 4);
    without(&site.directory().join(&site.names("/log/")[1]), || {
        assert_eq!(read(2, 9), (vec![3, 4, 8, 9], vec![5, 6, 7]));
    });
}
