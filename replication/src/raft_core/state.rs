//! The core's access to the state machine, which a worker may have borrowed.
//!
//! The server and the library implement `Apply::detach`, so raft goes on while they apply entries. The method is
//! optional, and without it raft must call the state machine itself, which it cannot do while a worker has it. So such a
//! state machine is *attached*: it runs under raft's lock, and gets only entries that are durable on this member.

use std::sync::Arc;

use entries::{ConcurrentWork, Detached, Entry, EntryKind, Inspect, Leadership, ReplicatedState, Status};

use crate::apply_stage::{ApplyBatch, ApplyStage};
use crate::known_commit::KnownCommit;
use crate::queue::Queue;

pub(crate) struct State<S: ReplicatedState> {
    /// `None` while a worker has it.
    stage: Option<Box<ApplyStage<S>>>,
    /// Without it, the stage runs under raft's lock, so a step always finds it here.
    detached: Option<Box<dyn Detached<S::Ticket>>>,
    /// The state machine's results after its last batch.
    pub(super) is_memory_full: bool,
    pub(super) is_memory_exhausted: bool,
    pub(super) memory_left_on_full_disk: Option<u64>,
}

impl<S: ReplicatedState> State<S> {
    pub(super) fn new(
        machine: S,
        known_commit: KnownCommit,
        queue: Arc<Queue<S::Ticket>>,
        status: Status,
    ) -> State<S> {
        let mut state = State {
            stage: None,
            detached: machine.detach(),
            is_memory_full: false,
            is_memory_exhausted: false,
            memory_left_on_full_disk: None,
        };
        state.put_back(Box::new(ApplyStage::new(machine, known_commit, queue, status)));
        state
    }

    pub(crate) fn is_detached(&self) -> bool {
        self.detached.is_some()
    }

    pub(crate) fn is_borrowed(&self) -> bool {
        self.stage.is_none()
    }

    pub(crate) fn machine(&mut self) -> &mut S {
        &mut self.stage.as_mut().expect("no worker has the state machine").state
    }

    pub(super) fn concurrent_work(&self) -> Option<Arc<dyn ConcurrentWork>> {
        self.stage.as_ref().expect("no worker has the state machine").work.clone()
    }

    pub(super) fn batch(&mut self) -> &mut ApplyBatch<S::Ticket> {
        &mut self.stage.as_mut().expect("no worker has the state machine").batch
    }

    pub(super) fn known_commit(&mut self) -> &mut KnownCommit {
        &mut self.stage.as_mut().expect("no worker has the state machine").known_commit
    }

    pub(crate) fn borrow(&mut self) -> Box<ApplyStage<S>> {
        self.stage.take().expect("no worker has the state machine")
    }

    pub(crate) fn put_back(&mut self, stage: Box<ApplyStage<S>>) {
        self.stage = Some(stage);
        self.read_memory_state();
    }

    pub(crate) fn read_memory_state(&mut self) {
        let Some(stage) = &self.stage else { return };
        self.is_memory_full = stage.state.is_memory_full();
        self.is_memory_exhausted = stage.state.is_memory_exhausted();
        self.memory_left_on_full_disk = stage.state.memory_left_on_full_disk();
    }

    fn attached(&self) -> &S {
        &self.stage.as_ref().expect("it runs under raft's lock").state
    }

    pub(super) fn inspect(&self) -> &dyn Inspect {
        match &self.detached {
            Some(detached) => &**detached,
            None => self.attached(),
        }
    }

    pub(super) fn caller_id(&self, ticket: &S::Ticket) -> Option<u128> {
        match &self.detached {
            Some(detached) => detached.caller_id(ticket),
            None => self.attached().caller_id(ticket),
        }
    }

    pub(super) fn apply_steps(&self) -> u64 {
        self.detached.as_ref().map_or(0, |detached| detached.apply_steps())
    }

    pub(super) fn announce_leadership(&self, leadership: Leadership) {
        if let Some(detached) = &self.detached {
            detached.leadership_changed(leadership);
        }
    }

    pub(super) fn appended(&self, entries: &[Entry]) {
        if let Some(detached) = &self.detached
            && !entries.is_empty()
        {
            let proposals = entries.iter().filter(|entry| entry.kind == EntryKind::Proposal);
            detached.appended(&mut proposals.map(|entry| &entry.data));
        }
    }

    pub(super) fn log_write_started(&mut self, index: u64) {
        match &self.detached {
            Some(detached) => detached.log_write_started(index),
            None => self.machine().log_write_started(),
        }
    }

    pub(super) fn log_write_finished(&mut self, index: u64) {
        match &self.detached {
            Some(detached) => detached.log_write_finished(index),
            None => self.machine().log_write_finished(),
        }
    }
}
