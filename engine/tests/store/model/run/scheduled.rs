//! Maintenance as a member runs it: the engine's schedules choose the work, with a fake clock.

use std::time::{Duration, Instant};

use engine::{BackgroundWrite, CheckpointPolicy, Goal, Schedules, Store, Write};
use rand::RngExt;

use super::{Run, text};
use crate::model::check::Check;

const MAX_WAITING_STEPS: usize = 10_000;

pub(super) struct Maintenance {
    schedules: Schedules,
    now: Instant,
    /// It has begun, and runs when it is completed.
    write: Option<BackgroundWrite>,
}

impl Maintenance {
    pub(super) fn new() -> Maintenance {
        let now = Instant::now();
        let mut schedules = Schedules::new(CheckpointPolicy::default(), now);
        schedules.defragmenter.enable_automatic(now);
        Maintenance { schedules, now, write: None }
    }

    pub(super) fn finish(&mut self, store: &mut Store) -> Check {
        let written = self.write.take().map(|write| write.run(&mut |_| ()));
        self.schedules.finish(store, written, self.now).map(drop).map_err(text)
    }

    pub(super) fn finish_within(&mut self, write: &mut Write<'_>) -> Check {
        let written = self.write.take().map(|write| write.run(&mut |_| ()));
        self.schedules.finish_within(write, written, self.now).map(drop).map_err(text)
    }
}

impl Run {
    /// One step of maintenance. The background work that it begins ends in any later step.
    pub(super) fn maintain(&mut self) -> Result<(), engine::Error> {
        let Run { maintenance: Some(maintenance), store, rng, steps, swept, shape, .. } = self else {
            return Ok(());
        };
        let Maintenance { schedules, now, write } = maintenance;
        store.publish();
        match rng.random_range(0..200) {
            0 => schedules.defragmenter.request(Goal::Shrink),
            1 => schedules.defragmenter.request(Goal::Erase),
            2 => store.reclaim_base(),
            3 => store.rewrite_values()?,
            4..8 => schedules.is_full_speed = !schedules.is_full_speed,
            _ => {}
        }

        // The further steps see a store without writes. As in a member, writes also wait while the sweep is behind.
        let min_steps = if rng.random_bool(0.05) { 8 } else { 1 };
        for step in 0.. {
            if step >= min_steps && !schedules.is_sweep_behind(store) {
                break;
            }
            assert!(step < MAX_WAITING_STEPS, "writes wait for the sweep forever");
            *now += Duration::from_millis([1, 1, 5, 5, 50, 1500, 11_000][rng.random_range(0..7)]);
            let now = *now;
            if let Some(write) = write.take_if(|_| rng.random()) {
                schedules.complete_write(store, write.run(&mut |_| ()), now)?;
            }
            swept.extend(steps.extract_if(.., |_| rng.random()).map(|step| step.run()));
            for swept in swept.extract_if(.., |_| rng.random()) {
                schedules.complete_sweep(store, swept)?;
            }
            schedules.run_slices(store, now, false, &mut || now)?;
            store.publish();
            while let Some(step) = schedules.begin_sweep(store, 3)? {
                steps.push(step);
            }
            if let Some(ahead) = schedules.begin_read(store) {
                let ahead = ahead.read(&store.reader().view(), rng.random_range(1..100_000))?;
                schedules.complete_read(store, ahead);
            }
            if let Some(begun) = schedules.begin_write(store, now, rng.random_bool(shape.checkpoint))? {
                *write = Some(begun);
            }
        }
        Ok(())
    }
}
