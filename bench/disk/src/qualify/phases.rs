//! The list of phases, and the state that passes from one to the next.

use std::time::{Duration, Instant};

use bench::measure::Result;

use crate::commit::{Knee, TestLog};
use crate::document::Document;
use crate::phase::{Context, Cost, Settings};
use crate::stall_monitor::StallMonitor;
use crate::{check, matrix};

pub(super) struct Phase {
    /// The name that `--phases` accepts.
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    pub(super) cost: fn(&Settings) -> Cost,
    /// Runs the phase and stores its result in the session's document.
    pub(super) run: fn(&mut Session) -> Result<()>,
}

/// Half the time of `check`, because the earlier phases use up credit and look for stalls.
pub(super) fn verdict_plan(settings: &Settings) -> check::Plan {
    let time =
        settings.scaled(Duration::from_secs(30)).clamp(Duration::from_secs(3), Duration::from_secs(3600));
    check::Plan { nodes: settings.target.nodes(), time, method: settings.method }
}

pub(super) struct Session {
    /// Created by the first phase that needs it. Declared first so that it drops before the work directory.
    pub(super) log: Option<TestLog>,
    pub(super) context: Context,
    pub(super) stalls: StallMonitor,
    pub(super) document: Document,
    /// The cached result of the log's own sync-method probe.
    pub(super) probed: Option<wal::Method>,
    /// Time zero of every series.
    pub(super) started: Instant,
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
    pub(super) fn with_log<T>(
        &mut self,
        phase: fn(&Context, &mut TestLog, Option<Knee>) -> Result<T>,
    ) -> Result<T> {
        if self.log.is_none() {
            let method = self.method();
            self.log = Some(TestLog::create(self.context.dir.scratch_dir("log")?, method, self.started)?);
        }
        let knee = self.document.commit.as_ref().and_then(|commit| commit.knee);
        phase(&self.context, self.log.as_mut().expect("created above"), knee)
    }

    /// The sync method of all phases: the user's choice, else the matrix's, else that of the log's own probe.
    pub(super) fn method(&mut self) -> wal::Method {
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
