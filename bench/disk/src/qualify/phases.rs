//! The list of phases, and the state that passes from one to the next.

use std::time::{Duration, Instant};

use bench::measure::Result;

use crate::commit::{Knee, TestLog};
use crate::document::Document;
use crate::phase::{Context, Cost, Settings};
use crate::stall_monitor::StallMonitor;
use crate::verdict::rules::P99_US;
use crate::{check, commit, disturb, environment, matrix, overtime, predict, recipes};

pub(super) struct Phase {
    /// The name that `--phases` accepts.
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    pub(super) cost: fn(&Settings) -> Cost,
    /// Runs the phase and stores its result in the session's document.
    pub(super) run: fn(&mut Session) -> Result<()>,
}

/// All phases, in the order in which they run. A phase may use the results of earlier ones.
pub(super) const PHASES: &[Phase] = &[
    Phase {
        name: "environment",
        about: "the device, the file system and their limits",
        cost: environment::cost,
        run: |session| {
            environment::run(&session.context).map(|found| session.document.environment = Some(found))
        },
    },
    Phase {
        name: "matrix",
        about: "the fastest method for durable writes on this disk",
        cost: matrix::cost,
        run: |session| matrix::run(&session.context).map(|found| session.document.matrix = Some(found)),
    },
    Phase {
        name: "recipes",
        about: "the fio recipes of IBM and OpenShift, for comparison",
        cost: recipes::cost,
        run: |session| recipes::run(&session.context).map(|found| session.document.recipes = Some(found)),
    },
    Phase {
        name: "log",
        about: "Graven's own log: closed loop to 1,024 writers, open loop up to the knee",
        cost: commit::cost,
        run: |session| {
            session
                .with_log(|context, log, _| commit::run(context, log, P99_US))
                .map(|found| session.document.commit = Some(found))
        },
    },
    Phase {
        name: "disturbance",
        about: "the log alone, and with a checkpoint, a reader and a neighbor that syncs",
        cost: disturb::cost,
        run: |session| {
            let began = Instant::now();
            let found = session.with_log(disturb::run)?;
            // The time of a checkpoint tells a long flush from a stall.
            if let Some(seconds) = found.checkpoint_seconds() {
                session.stalls.describe_load(began, disturb::CHECKPOINT_BYTES as f64, seconds, true);
            }
            session.document.disturbance = Some(found);
            Ok(())
        },
    },
    Phase {
        name: "time",
        about: "a steady load at half the knee, at most 20,000 records/s, second by second",
        cost: overtime::cost,
        run: |session| session.with_log(overtime::run).map(|found| session.document.over_time = Some(found)),
    },
    Phase {
        name: "prediction",
        about: "the puts per second of a real Graven member",
        cost: predict::cost,
        run: |session| {
            let method = session.method();
            // No later phase uses the test log, and the member needs its space.
            session.log = None;
            let over_time = session.document.over_time.as_ref();
            session.document.prediction = Some(predict::run(&session.context, method, over_time)?);
            Ok(())
        },
    },
    Phase {
        name: "verdict",
        about: "the load of a control plane, written as Graven and etcd do, as in check",
        cost: |settings| verdict_plan(settings).cost(),
        run: |session| {
            let method = session.method();
            session.log = None;
            let Session { context: Context { settings, stop, dir }, document, .. } = session;
            let mut found = check::Plan { method, ..verdict_plan(settings) }.measure(dir, stop)?;
            if let Some(time) = &document.over_time {
                let stalls = time.findings.iter().map(overtime::Finding::stall_us);
                found.longest_stall_us = stalls.fold(found.longest_stall_us, f64::max);
                let from = time.spans.last().map_or(0.0, |span| span.from);
                found.add_slowdown(overtime::passing_slowdown_us(&time.seconds, from));
            }
            document.check = Some(found);
            Ok(())
        },
    },
];

/// Half the time of `check`, because the earlier phases use up credit and look for stalls.
fn verdict_plan(settings: &Settings) -> check::Plan {
    let time =
        settings.scaled(Duration::from_secs(30)).clamp(Duration::from_secs(3), Duration::from_secs(3600));
    check::Plan { nodes: settings.target.nodes(), time, method: settings.method }
}

pub(super) struct Session {
    /// Created by the first phase that needs it. Declared first so that it drops before the work directory.
    log: Option<TestLog>,
    context: Context,
    stalls: StallMonitor,
    pub(super) document: Document,
    /// The cached result of the log's own sync-method probe.
    probed: Option<wal::Method>,
    /// Time zero of every series.
    started: Instant,
}

impl Session {
    pub(super) fn new(context: Context, stalls: StallMonitor, document: Document) -> Session {
        Session { log: None, context, stalls, document, probed: None, started: Instant::now() }
    }

    /// Runs `phase`, unless the user has interrupted the run.
    pub(super) fn run(&mut self, phase: &Phase) -> Result<()> {
        self.context.stop.check()?;
        bench::measure::note(format_args!("{}: {}", phase.name, phase.about));
        (phase.run)(self)
    }

    /// Closes the test log, removes the work directory and returns the results.
    pub(super) fn finish(self) -> Document {
        self.document
    }

    /// Calls `phase` with the test log and with the knee, if an earlier phase found one.
    fn with_log<T>(&mut self, phase: fn(&Context, &mut TestLog, Option<Knee>) -> Result<T>) -> Result<T> {
        if self.log.is_none() {
            let method = self.method();
            self.log = Some(TestLog::create(self.context.dir.scratch_dir("log")?, method, self.started)?);
        }
        let knee = self.document.commit.as_ref().and_then(|commit| commit.knee);
        phase(&self.context, self.log.as_mut().expect("created above"), knee)
    }

    /// The sync method of all phases: the user's choice, else the matrix's, else that of the log's own probe.
    fn method(&mut self) -> wal::Method {
        if self.context.settings.method != wal::Method::Auto {
            return self.context.settings.method;
        }
        let picked = self.document.matrix.as_ref().and_then(|matrix| matrix.picked.as_ref());
        if let Some(method) = picked.and_then(matrix::ProbePick::method) {
            return method;
        }
        let dir = self.context.dir.path();
        *self.probed.get_or_insert_with(|| wal::probe(dir, &wal::OsIo::new(), Instant::now).picked)
    }
}
