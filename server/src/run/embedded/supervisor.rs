//! The thread `graven-store`, which starts a member, waits, and stops it.
//!
//! Runtimes are created and dropped only there, so the program may call from inside a runtime of its own.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Context as _;
use base::threads::{self, lock};

use super::EmbeddedError;
use super::setup::Setup;
use crate::config::Config;
use crate::logging::error_chain;
use crate::run::auto_join::AutoJoin;
use crate::run::bootstrap::InitialPeers;
use crate::run::diagnostic_record::RecordedRun;
use crate::run::hosting::{EmbeddedState, Hosting, Interrupted};
use crate::run::sockets::Sockets;
use crate::run::{Removed, Server, log_settings, repair};

/// How long a stop waits for requests and clients. It is short, because a client on the thread that stops the member
/// cannot respond meanwhile.
const STOP_GRACE: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Starting,
    Serving,
    /// It has no client connections any more.
    Ended(Result<(), EmbeddedError>),
}

#[derive(Default)]
struct Progress {
    phase: Mutex<Phase>,
    changed: Condvar,
}

impl Progress {
    /// `Ended` is final.
    fn advance(&self, next: Phase) {
        let mut phase = lock(&self.phase);
        if !matches!(*phase, Phase::Ended(_)) {
            *phase = next;
        }
        self.changed.notify_all();
    }
}

/// Releases the member's resources and wakes the callers that wait, also after a panic.
struct Finish(Arc<EmbeddedState>, Arc<Progress>);

impl Drop for Finish {
    fn drop(&mut self) {
        self.0.release();
        self.1.advance(Phase::Ended(Err(EmbeddedError::Panicked)));
    }
}

/// Dropping this stops the member.
pub(super) struct Supervisor {
    pub(super) state: Arc<EmbeddedState>,
    progress: Arc<Progress>,
    thread: Option<JoinHandle<()>>,
    /// The child of a `fork` has another id, and none of the member's threads.
    process: u32,
}

impl Supervisor {
    pub(super) fn spawn(setup: Setup) -> Result<Supervisor, EmbeddedError> {
        let Setup { flags, config, sockets, temporary, admitted } = setup;
        let (state, progress) = (Arc::new(EmbeddedState::new(repair::directory(&config))), Arc::default());
        let finish = Finish(Arc::clone(&state), Arc::clone(&progress));
        let run = move || {
            // Declared first, so that it is removed last.
            let _temporary = temporary;
            let finish = finish;
            config.log_notes();
            log_settings(&flags, &config);
            let Finish(state, progress) = &finish;
            let record = RecordedRun::new(Some(&flags));
            let result = start(&config, (sockets, admitted), state, &record)
                .and_then(|server| server.map_or(Ok(()), |server| serve(server, state, progress)));
            let result = state.failure().map_or(result, Err);
            let failure = result.as_ref().err().filter(|error| **error != EmbeddedError::Removed);
            record.end(failure.map(ToString::to_string).as_deref());
            progress.advance(Phase::Ended(result));
        };
        let thread = threads::spawn(threads::Kind::Store, run);
        let thread = thread.context("cannot start a thread").map_err(EmbeddedError::start)?;
        Ok(Supervisor { state, progress, thread: Some(thread), process: std::process::id() })
    }

    fn phase_after_fork(&self) -> Option<Phase> {
        (std::process::id() != self.process).then_some(Phase::Ended(Err(EmbeddedError::Forked)))
    }

    pub(super) fn phase(&self) -> Phase {
        self.phase_after_fork().unwrap_or_else(|| lock(&self.progress.phase).clone())
    }

    /// Returns the phase once `is_waiting` is false for it, or after `timeout`.
    pub(super) fn wait_while(&self, timeout: Duration, is_waiting: fn(&Phase) -> bool) -> Phase {
        if let Some(phase) = self.phase_after_fork() {
            return phase;
        }
        let phase = lock(&self.progress.phase);
        let waited = self.progress.changed.wait_timeout_while(phase, timeout, |at| is_waiting(at));
        waited.unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    pub(super) fn stop(&mut self) {
        if self.phase_after_fork().is_some() {
            return std::mem::forget((self.thread.take(), Arc::clone(&self.state)));
        }
        self.state.request_stop();
        // `Finish` has recorded a panic.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.stop();
    }
}

/// `None` if the start is interrupted, or has a failure that `state` records.
fn start(
    config: &Config,
    (sockets, admitted): (Sockets, Option<InitialPeers>),
    state: &Arc<EmbeddedState>,
    record: &Arc<RecordedRun>,
) -> Result<Option<Server>, EmbeddedError> {
    let join = AutoJoin::new(config).map_err(EmbeddedError::start)?;
    let hosting = Hosting::Embedded(Arc::clone(state));
    match Server::try_start(config, join.as_ref(), (sockets, admitted), &hosting, record, &|| {}) {
        Ok(server) => Ok(Some(server)),
        Err(error) if error.is::<Interrupted>() => Ok(None),
        Err(error) if error.is::<Removed>() => {
            join.inspect(|join| _ = join.mark_removed());
            Err(EmbeddedError::Removed)
        }
        Err(error) => {
            state.fail(error.as_ref(), EmbeddedError::Start);
            Ok(None)
        }
    }
}

fn serve(mut server: Server, state: &EmbeddedState, progress: &Progress) -> Result<(), EmbeddedError> {
    progress.advance(Phase::Serving);
    state.wait();
    let removal = server.removal();
    if removal.check().is_err() {
        removal.wait();
    }
    if let Some(failure) = state.failure() {
        // Report before the storage threads are joined, because a write to a failed disk may hang.
        server.abandon(|| progress.advance(Phase::Ended(Err(failure))));
        return Ok(());
    }
    server.grace = STOP_GRACE;
    server.stop().map_err(|error| EmbeddedError::Storage(error_chain(error.as_ref())))?;
    removal.check().map_err(|Removed| EmbeddedError::Removed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The child of a `fork` has this state: a member that serves, and the id of another process.
    #[test]
    fn a_forked_process_gets_an_error_and_stops_nothing() {
        let (state, progress) = (Arc::<EmbeddedState>::default(), Arc::<Progress>::default());
        progress.advance(Phase::Serving);
        let process = std::process::id() + 1;
        let mut child = Supervisor { state: Arc::clone(&state), progress, thread: None, process };
        let forked = Phase::Ended(Err(EmbeddedError::Forked));
        assert_eq!(child.phase(), forked);
        assert_eq!(child.wait_while(Duration::ZERO, |_| true), forked);
        child.stop();
        assert!(Hosting::Embedded(state).check().is_ok(), "it has requested a stop");
    }
}
