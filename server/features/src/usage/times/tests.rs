use std::sync::Mutex;

use base::threads::lock;

use super::*;

const IDS: [u64; 2] = [1, 2];

fn mark(revision: i64, time_ms: i64) -> Mark {
    Mark { revision, time_ms }
}

fn observe(times: &mut RevisionTimes, marks: &[(i64, i64)]) {
    marks.iter().for_each(|&(revision, time_ms)| times.observe(mark(revision, time_ms), 0));
}

fn bounds(times: &RevisionTimes, revision: i64) -> (i64, i64) {
    let bounds = times.time_of(revision);
    (bounds.earliest_ms, bounds.latest_ms)
}

#[test]
fn an_idle_time_takes_one_mark_and_has_an_exact_revision() {
    let mut times = RevisionTimes::default();
    observe(&mut times, &[(7, 100), (7, 200), (7, 300), (7, 400), (12, 500)]);
    assert_eq!(times.marks.len(), 3);
    assert_eq!([7, 9, 12, 13].map(|at| bounds(&times, at)), [(0, 100), (400, 500), (400, 500), (500, 0)]);
    let at = |time_ms| times.revision_at(time_ms, mark(12, 500));
    let found = [50, 250, 450, 900].map(|time_ms| (at(time_ms).at_least, at(time_ms).at_most));
    assert_eq!(found, [(0, 7), (7, 7), (7, 12), (12, 12)]);
}

#[test]
fn days_of_writes_stay_bounded_and_their_bounds_stay_true() {
    let (mut times, last) = (RevisionTimes::default(), 2_000_000);
    (1..=last).for_each(|revision| times.observe(mark(revision, revision * 100), 0));
    assert!(times.marks.len() <= MAX_MARKS);
    for revision in (2..last).step_by(997) {
        let ((earliest, latest), time) = (bounds(&times, revision), revision * 100);
        assert!(earliest > 0 && (earliest..=latest).contains(&time));
        assert!(latest - earliest <= ((last * 100 - time) / AGE_PER_GAP).max(100), "{revision}");
    }
}

#[test]
fn a_clock_that_jumps_back_briefly_costs_no_marks_and_a_lasting_jump_only_the_later_ones() {
    let mut times = RevisionTimes::default();
    observe(&mut times, &[(1, 1000), (2, 2000), (3, 5), (4, 3000), (5, 900_000), (6, 4000)]);
    assert_eq!([2, 3, 6].map(|at| bounds(&times, at)), [(1000, 2000), (2000, 3000), (900_000, 0)]);
    times.observe(mark(7, 64_000), MAX_WAIT_FOR_CLOCK_MS);
    assert_eq!([2, 5, 7].map(|at| bounds(&times, at)), [(1000, 2000), (3000, 64_000), (3000, 64_000)]);
}

#[test]
fn an_older_database_drops_the_marks_of_its_future() {
    let mut times = RevisionTimes::default();
    observe(&mut times, &[(1, 100), (5, 200), (3, 300), (5, 400)]);
    assert_eq!([2, 5].map(|at| bounds(&times, at)), [(100, 300), (300, 400)]);
}

#[test]
fn any_corruption_of_the_file_loses_only_marks() {
    let dir = tempfile::tempdir().unwrap();
    let (path, times) = (dir.path().join("times"), Mutex::new(RevisionTimes::default()));
    let (mut file, _) = TimesFile::open(path.clone(), IDS);
    for marks in [&[(1, 10), (1, 20)][..], &[(1, 30), (2, 40)], &[(3, 50), (3, 60)]] {
        observe(&mut lock(&times), marks);
        file.save(&times);
    }
    let saved = [mark(1, 10), mark(1, 30), mark(2, 40), mark(3, 50)];
    let load = |ids| TimesFile::open(path.clone(), ids).1;
    assert_eq!((load(IDS), load([1, 3])), (saved.to_vec(), Vec::new()));
    let bytes = std::fs::read(&path).unwrap();
    for at in (0..bytes.len()).step_by(3) {
        let mut flipped = bytes.clone();
        flipped[at] ^= 0x10;
        for (corrupt, kept) in
            [(&flipped[..], if at < 20 { 0 } else { 3 }), (&bytes[..at], (at / 20).max(1) - 1)]
        {
            std::fs::write(&path, corrupt).unwrap();
            let (mut file, marks) = TimesFile::open(path.clone(), IDS);
            assert!(marks.len() == kept && marks.iter().all(|mark| saved.contains(mark)), "{at}: {marks:?}");
            let times = Mutex::new(RevisionTimes::new(marks));
            observe(&mut lock(&times), &[(4, 70)]);
            file.save(&times);
            assert_eq!(load(IDS), lock(&times).marks, "{at}");
        }
    }
}
