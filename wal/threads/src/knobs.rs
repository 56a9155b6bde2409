// TRY: the whole file
#![allow(missing_docs, reason = "TRY")]
use std::io::Write;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, Once};
use std::time::{Duration, Instant};

static K: [AtomicUsize; 32] = [const { AtomicUsize::new(usize::MAX) }; 32];
static T: Mutex<Vec<(&'static str, Instant, Duration)>> = Mutex::new(Vec::new());

pub fn knob(i: usize, default: usize) -> usize {
    let v = K[i].load(Relaxed);
    if v == usize::MAX { default } else { v }
}
pub fn knob_us(i: usize, default: usize) -> Duration {
    Duration::from_micros(knob(i, default) as u64)
}
pub fn trace(tag: &'static str, began: Instant) {
    if knob(31, 0) == 1 && began.elapsed() > Duration::from_micros(30) {
        crate::lock(&T).push((tag, began, began.elapsed()));
    }
}
pub(crate) fn start() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let Ok(path) = std::env::var("M_KNOBS") else { return };
        std::thread::spawn(move || {
            loop {
                let mut all = [usize::MAX; 32];
                let text = std::fs::read_to_string(&path).unwrap_or_default();
                for (i, v) in text.split_whitespace().filter_map(|w| w.split_once('=')) {
                    all[i.parse::<usize>().unwrap()] = v.parse().unwrap();
                }
                K.iter().zip(all).for_each(|(k, v)| k.store(v, Relaxed));
                if knob(31, 0) == 2 {
                    let file =
                        std::fs::File::options().append(true).create(true).open(format!("{path}.trace"));
                    let mut out = std::io::BufWriter::new(file.unwrap());
                    for (tag, at, took) in crate::lock(&T).drain(..) {
                        writeln!(out, "{tag} {at:?} {}", took.as_micros()).unwrap();
                    }
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        });
    });
}
