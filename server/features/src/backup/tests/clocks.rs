//! Restores to a time, and retention, with clocks that jump.

use super::*;

const HOUR: i64 = 3600;
const JUMPED: &str = "the clock of the backup's writer jumped from";

/// Writes a revision, and returns a later moment with its state. The backup then covers that moment.
fn moment(member: &mut Running) -> (Target, Contents) {
    advance(10 * SECOND);
    member.work(1);
    advance(10 * SECOND);
    let moment = (Target::Time(distinct_time()), member.data.contents());
    advance(3 * SECOND);
    member.rounds();
    moment
}

fn restart(site: &Site, member: Running, error: i64, reboots: bool) -> Running {
    advance(10 * SECOND);
    if reboots {
        site.machine.reboot();
    }
    site.machine.set_error(error);
    site.start_single(member.data)
}

#[test]
fn a_jump_and_its_correction_between_two_rounds_change_no_time() {
    let site = Site::new();
    let mut member = site.start_single(Data::new());
    site.machine.set_error(-HOUR);
    let states = [(); 2].map(|()| {
        member.data.work(1);
        (distinct_time(), member.data.contents())
    });
    site.machine.set_error(0);
    member.work(1);
    for (time, contents) in states {
        assert_eq!(site.contents(Target::Time(time)), contents);
    }
}

#[test]
fn the_stores_clock_tells_which_side_of_a_jump_was_right() {
    for errors in [[0, 30], [0, -30], [30, 0], [-30, 0]] {
        let site = Site::with_bucket();
        site.machine.set_error(errors[0]);
        let mut member = site.start_single(Data::new());
        let moments = errors.map(|error| {
            site.machine.set_error(error);
            moment(&mut member)
        });
        let site = Site { machine: Machine::new(), ..site };
        for (error, (target, contents)) in errors.into_iter().zip(moments) {
            match error {
                0 => assert_eq!(site.contents(target), contents),
                _ => site.assert_rejects(target, JUMPED),
            }
        }
    }
}

#[test]
fn a_jump_that_no_other_clock_explains_needs_the_operators_decision() {
    let site = Site::with_bucket();
    site.bucket().machine = Arc::clone(&site.machine);
    let mut member = site.start_single(Data::new());
    let (before, contents) = moment(&mut member);
    site.machine.set_error(HOUR);
    moment(&mut member);
    let site = Site { machine: Machine::new(), ..site };
    site.assert_rejects(before, "--ignore-clock-jumps");
    let (archive, mut data) = (site.archive(None).ignoring_clock_jumps(), Data::new());
    archive.plan(before).unwrap().restore(&mut data.store, Compacted::AsSaved).unwrap();
    assert_eq!(data.contents(), contents);
    let end = archive.plan(Target::Newest).unwrap().open_end().unwrap();
    archive.plan(Target::Time(end)).unwrap().restore(&mut Data::new().store, Compacted::AsSaved).unwrap();
}

#[test]
fn a_clock_that_was_wrong_for_the_whole_history_is_noticed() {
    let site = Site::with_bucket();
    site.machine.set_error(5);
    let (target, _) = moment(&mut site.start_single(Data::new()));
    site.machine.set_error(0);
    site.assert_rejects(target, "the clock of this machine has jumped");
    Site { machine: Machine::new(), ..site }.assert_rejects(target, "differed from the store's");
}

#[test]
fn a_directory_cannot_measure_the_time_of_a_reboot() {
    let site = Site::new();
    let mut member = site.start_single(Data::new());
    moment(&mut member);
    site.machine.reboot();
    let mut timeline = member.shared.session().unwrap().timeline;
    let end = member.shared.restorable().unwrap().time;
    site.machine.set_error(30 * 24 * HOUR);
    timeline.resume(&*site.machine, end, None);
    timeline.mark_unmeasured(&*site.machine, end);
    advance(SECOND);
    assert_eq!(timeline.age(&*site.machine, end), 1_000_000);
    let why = RetainedTimeline::new(&timeline, Time(0)).resolve(true_time(), &*site.machine).unwrap_err();
    assert!(why.contains("cannot be ruled out"), "{why}");
    let session = site.start_single(member.data).shared.session().unwrap();
    assert!(session.timeline.spans().any(|(_, span)| span.is_unmeasured));
}

#[test]
fn a_deposed_leaders_head_does_not_delay_the_times_of_its_successors_entries() {
    let site = Site::new();
    let [mut first, mut second] = pair(&site);
    second.elected(2);
    second.data.work(1);
    let (time, contents) = (distinct_time(), second.data.contents());
    advance(10 * SECOND);
    first.rounds();
    second.work(1);
    assert_eq!(site.contents(Target::Time(time)), contents);
}

#[test]
fn one_wrong_clock_deletes_nothing() {
    let month = 30 * 24 * HOUR;
    for (member_error, store_error, reboots) in
        [(month, 0, false), (month, 0, true), (0, month, true), (month, month, false), (-month, 0, true)]
    {
        let site = Site { checkpoint_interval: Duration::ZERO, ..Site::with_bucket() };
        let mut member = site.start_single(Data::new());
        (0..2).for_each(|_| _ = moment(&mut member));
        for (member_error, store_error) in [(member_error, store_error), (0, 0)] {
            site.bucket().machine.set_error(store_error);
            member = restart(&site, member, member_error, reboots);
            moment(&mut member);
        }
        assert_eq!(site.ranges(), [(1, 5, false)], "{member_error}, {store_error}, {reboots}");
    }
}

#[test]
fn retention_keeps_the_checkpoint_that_the_oldest_state_needs() {
    let site = Site { checkpoint_interval: Duration::ZERO, ..Site::with_bucket() };
    let mut member = site.start_single(Data::new());
    let history = member.history();
    let at = member.shared.restorable().unwrap();
    let abandoned = Name::Part { at: Point { index: 2, ..at }, number: 0, is_last: false }.path(&history);
    let foreign = format!("{history}/log/notes");
    [&abandoned, &foreign].into_iter().for_each(|name| _ = site.remote().put(name, b"", &[]).unwrap());
    for hours in [20, 20, 5] {
        advance(hours * 3600 * SECOND);
        member.work(1);
    }
    assert_eq!(site.ranges(), [(2, 4, false)], "revision 2 was current 24 hours ago");
    assert_eq!(site.contents(Target::Revision(2)).revision, 2);
    assert_eq!((site.names(&abandoned), site.names(&foreign)), (vec![], vec![foreign]));
    assert!(site.names("/heads/").len() <= 4, "superseded heads are deleted");
}

#[test]
fn a_backward_jump_in_a_backup_of_cc8e807_is_named() {
    let site = Site::new();
    let (history, start) = (site.start_single(Data::new()).history(), true_time());
    let point =
        |index, seconds: i64| Point { index, term: 1, revision: 1, time: start.plus(seconds * 1_000_000) };
    let put_log = |from: Point, points: &[Point]| {
        let mut object = Vec::new();
        points
            .iter()
            .for_each(|&point| Entry { point, source: Source::Live, effects: &[4] }.encode(&mut object));
        site.remote()
            .put(&Name::Log { from, to: points[points.len() - 1] }.path(&history), &object, &[])
            .unwrap();
    };
    put_log(point(1, 0), &[point(2, HOUR), point(3, 10), point(4, 20)]);
    site.assert_rejects(Target::Time(point(0, 15).time), JUMPED);
    put_log(point(4, 20), &[point(5, HOUR)]);
    put_log(point(5, HOUR), &[point(6, 30), point(7, 40)]);
    site.assert_rejects(Target::Time(point(0, 35).time), JUMPED);
}

#[test]
fn a_time_that_a_shared_clock_showed_twice_is_rejected() {
    let site = Site::with_bucket();
    site.bucket().machine = Arc::clone(&site.machine);
    let mut member = site.start_single(Data::new());
    let (twice, _) = moment(&mut member);
    site.machine.set_error(-15);
    moment(&mut member);
    site.assert_rejects(twice, JUMPED);
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn times_around_a_wrong_clock_are_restored_and_those_within_are_rejected() {
        let sites: [(fn() -> Site, bool); 3] =
            [(Site::new, false), (Site::with_bucket, false), (Site::with_bucket, true)];
        for ((new_site, reboots), error) in sites.into_iter().flat_map(|site| [(site, HOUR), (site, -15)]) {
            let site = new_site();
            let mut member = site.start_single(Data::new());
            let before = moment(&mut member);
            let mut member = restart(&site, member, error, reboots);
            let (within, _) = moment(&mut member);
            let mut member = restart(&site, member, 0, reboots);
            let after = moment(&mut member);
            member.work(1);
            for (target, contents) in [before, after] {
                assert_eq!(site.contents(target), contents, "{error} s, reboots: {reboots}");
            }
            site.assert_rejects(within, JUMPED);
            assert_eq!(site.archive(None).faults().filter(|note| note.contains(JUMPED)).count(), 2);
        }
    }
}
