//! The clocks of a machine, which move only when a test says so.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use graven::Options;

use crate::setup::small;

pub(crate) const YEAR_SECONDS: i64 = 365 * 24 * 3600;

pub(crate) struct Clocks(Arc<Mutex<Times>>);

struct Times {
    monotonic: Instant,
    boot: Duration,
    boot_id: u64,
    wall: Duration,
}

impl Clocks {
    pub(crate) fn new() -> Clocks {
        let wall = Duration::from_secs(2_000_000_000);
        Clocks(Arc::new(Mutex::new(Times {
            monotonic: Instant::now(),
            boot: Duration::ZERO,
            boot_id: 1,
            wall,
        })))
    }

    /// The options are valid until a restart.
    pub(crate) fn add_to(&self, options: Options) -> Options {
        options.member_options(|options| {
            options.clock = self.reader(|times| times.monotonic);
            options.boot_clock = self.reader(|times| times.boot);
            options.boot_id = self.0.lock().unwrap().boot_id;
            options.wall_clock = self.reader(|times| times.wall);
        })
    }

    fn reader<T: 'static>(&self, read: fn(&Times) -> T) -> Arc<dyn Fn() -> T + Send + Sync> {
        let times = Arc::clone(&self.0);
        Arc::new(move || read(&times.lock().unwrap()))
    }

    pub(crate) fn options(&self) -> Options {
        self.add_to(small())
    }

    pub(crate) fn advance(&self, time: Duration) {
        self.pass(time, time);
    }

    pub(crate) fn suspend(&self, time: Duration) {
        self.pass(time, Duration::ZERO);
    }

    fn pass(&self, time: Duration, awake: Duration) {
        let mut times = self.0.lock().unwrap();
        times.monotonic += awake;
        times.boot += time;
        times.wall += time;
    }

    /// Sets the wall clock.
    pub(crate) fn jump(&self, seconds: i64) {
        let step = Duration::from_secs(seconds.unsigned_abs());
        let mut times = self.0.lock().unwrap();
        times.wall = if seconds < 0 { times.wall - step } else { times.wall + step };
    }

    pub(crate) fn restart(&self) {
        let mut times = self.0.lock().unwrap();
        times.boot_id += 1;
        times.boot = Duration::ZERO;
    }
}
