//! Thresholds: how a seed shrinks them, and how a model's paths are checked.

use std::collections::BTreeSet;
use std::sync::mpsc;

use base::threads::{self, Kind};
use base::thresholds::{Draw, Paths, crossed};

base::thresholds! {
    /// Its bug changes the result.
    LARGE: usize = 1 << 30, shrunk = 3..=100;
    /// Its bug changes nothing.
    HARMLESS: u32 = 1 << 20, shrunk = 0..=8;
    /// No input reaches it.
    TOO_HIGH: u64 = 1 << 40, shrunk = 5000..=6000;
}

fn doubled(number: usize) -> usize {
    if number as u64 > TOO_HIGH.get() {
        crossed!(TOO_HIGH);
    }
    if number > HARMLESS.get() as usize {
        crossed!(HARMLESS, std::hint::black_box(number));
    }
    if number > LARGE.get() {
        crossed!(LARGE, let number = number + 1);
        return number + number;
    }
    2 * number
}

#[test]
fn seeds_draw_the_whole_range_and_the_real_value() {
    let drawn = BTreeSet::from_iter((0..5000).map(|seed| Draw::new(seed).run(|| LARGE.get())));
    assert_eq!(drawn, BTreeSet::from_iter((3..=100).chain([1 << 30])));
    assert_eq!(LARGE.get(), 1 << 30);
    assert!((0..20).all(|seed| Draw::except(seed, vec![LARGE.row()]).run(|| LARGE.get()) == 1 << 30));
}

#[test]
fn threads_and_jobs_use_the_thresholds_of_their_caller() {
    let pool = threads::Pool::new(Kind::Job, 1);
    let in_pool = || {
        let (sender, receiver) = mpsc::channel();
        pool.run(move || sender.send(LARGE.get()).unwrap());
        receiver.recv().unwrap()
    };
    for seed in 0..20 {
        Draw::new(seed).run(|| {
            let in_thread = threads::spawn(Kind::Job, || LARGE.get()).unwrap().join().unwrap();
            assert_eq!([in_thread, in_pool()], [LARGE.get(); 2]);
        });
    }
    assert_eq!(in_pool(), 1 << 30);
}

#[test]
fn a_path_that_no_seed_takes_and_a_bug_that_none_finds_are_named() {
    let passes = |_seed| (0..200).all(|number| doubled(number) == 2 * number);
    let paths = Paths::default();
    assert!((0..10).all(|seed| paths.run(seed, || passes(seed))));
    assert_eq!(paths.untaken(TABLE), [TOO_HIGH.row().name]);
    assert_eq!(paths.undetected(TABLE, passes), [HARMLESS.row().name]);
}
