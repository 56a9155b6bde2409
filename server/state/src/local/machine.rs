//! Connects the state machine to the driver, for callers in this process.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use grpc::framing::PREFIX_BYTES;
use replication::{
    Apply, Detached, Identity, Inspect, Leadership, Maintain, Maintenance, MembershipChange, Position,
    RejectReason, Snapshot, Snapshots,
};

use super::failures::io_error;
use super::progress::{LastStep, Progress};
use super::shared::{Memory, NoSpaceCause, Shared};
use super::ticket::{Outcome, Ticket};
use super::{Error, Options, Response, directory};
use crate::apply::{self, ApplyResult, Caller, StateMachine};
use crate::cluster;
use crate::data_dir::DataDir;
use crate::kv::{Failure, Operation, Proposal, StoreSizes};
use crate::lease::Lessor;
use crate::maintenance::{self, LONG_VIEW_THRESHOLD, Maintainer, ScrubParts};

/// Once the member is poisoned, it applies nothing and drops all tickets.
pub(super) struct Machine {
    /// Taken only when this is dropped.
    state: Option<StateMachine>,
    shared: Arc<Shared>,
    progress: Progress,
    /// Held back until the batch is published.
    responses: Vec<(Ticket, Outcome)>,
}

impl Machine {
    pub(super) fn new(
        store: engine::Store,
        identity: Identity,
        lessor: Arc<Lessor>,
        shared: Arc<Shared>,
        data_dir: &DataDir,
        options: &Options,
    ) -> Result<Machine, Error> {
        let (paths, sizes, last_step) =
            (&shared.paths, Arc::<StoreSizes>::default(), Arc::<LastStep>::default());
        let maintenance = maintenance::Options {
            checkpoints: options.checkpoints,
            auto_defragment: options.auto_defragment,
            scrub: options.scrub_interval.map(|interval| ScrubParts {
                interval,
                reader: store.reader(),
                log: wal::Scrub::new(&paths.log, Arc::clone(&options.wal_io), options.wal.watch.clone()),
                sizes: Arc::clone(&sizes),
            }),
            long_view: LONG_VIEW_THRESHOLD,
        };
        let maintainer =
            Maintainer::spawn(maintenance, Arc::clone(&options.clock), Arc::default(), last_step.clone());
        let parts = apply::Parts {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            lessor,
            members: Default::default(),
            alarms: Default::default(),
            // There is no peer to compare them with.
            hashes: None,
            sizes,
            maintainer: maintainer.map_err(io_error(&paths.dir))?,
            host: Arc::new(()),
        };
        let state = Some(StateMachine::new(store, parts).map_err(|error| paths.of_engine(error))?);
        let progress = Progress::new(last_step, options.observer.clone(), *shared.status());
        let limits = files::learner_limits(&paths.dir);
        let locked = data_dir.locked(&limits).map_err(|error| directory::error(paths, error))?;
        let mut machine = Machine { state, shared, progress, responses: Vec::new() };
        machine.state_mut().open_learner_limits(locked).map_err(io_error(&limits))?;
        Ok(machine)
    }

    pub(super) fn state(&self) -> &StateMachine {
        self.state.as_ref().expect("it is taken only in drop")
    }

    fn state_mut(&mut self) -> &mut StateMachine {
        self.state.as_mut().expect("it is taken only in drop")
    }

    /// Call it after the driver has stopped without an error.
    pub(super) fn checkpoint_before_stop(mut self) -> Result<(), Error> {
        if self.is_poisoned() {
            return Ok(());
        }
        self.state_mut().checkpoint_before_stop().map_err(|error| self.shared.paths.of_maintenance(error))
    }

    fn is_poisoned(&self) -> bool {
        self.shared.failure().is_some()
    }

    fn fail(&self, error: engine::Error) {
        self.shared.read_failed(error);
    }

    /// Only changes count, not the pages that views hold: a thread with a view would wait for itself.
    fn publish_memory(&self) {
        self.shared.set_memory(match self.is_memory_full() {
            false => Memory::Available,
            true if self.is_memory_exhausted() => Memory::Exhausted,
            true => Memory::Full,
        });
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.responses.clear();
        if let Some(state) = self.state.take() {
            state.join();
        }
    }
}

impl Apply for Machine {
    type Ticket = Ticket;

    fn last_applied(&self) -> Position {
        self.state().last_applied()
    }

    fn stored_conf_state(&self) -> Vec<u8> {
        cluster::conf_state(self.state().store().contents())
            .map_err(|error| self.fail(error))
            .unwrap_or_default()
    }

    fn apply_proposal(&mut self, at: Position, proposal: Bytes, ticket: Option<Ticket>) {
        if self.is_poisoned() {
            return;
        }
        let caller = if ticket.is_some() { Caller::Request } else { Caller::None };
        let result = match self.state_mut().apply(at, proposal, caller) {
            Ok((_, Ok(ApplyResult::Done(Some(framed))))) => Ok(Response(framed.slice(PREFIX_BYTES..))),
            Ok((_, Ok(ApplyResult::Done(None) | ApplyResult::AfterCompaction))) => Ok(Response::default()),
            Ok((_, Ok(ApplyResult::TooLarge(status)) | Err(Failure::Rejected(status)))) => Err(status),
            Ok((_, Err(Failure::Storage(error)))) => return self.fail(error),
            Err(unknown) => {
                self.shared.poison(Error::Unusable {
                    path: self.shared.paths.log.clone(),
                    reason: unknown.to_string(),
                });
                return;
            }
        };
        self.responses.extend(ticket.map(|ticket| (ticket, Outcome::Applied(result))));
    }

    /// Only replayed changes come here, so there is no caller.
    fn apply_conf_change(
        &mut self,
        at: Position,
        change: MembershipChange,
        conf_state: Vec<u8>,
        _: Option<Ticket>,
    ) {
        if !self.is_poisoned()
            && let Err(Failure::Storage(error)) = self.state_mut().apply_conf_change(at, &change, &conf_state)
        {
            self.fail(error);
        }
    }

    fn apply_empty(&mut self, at: Position) {
        if !self.is_poisoned() {
            self.state_mut().advance(at);
        }
    }

    fn reject(&mut self, ticket: Ticket, why: RejectReason) {
        ticket.complete(Outcome::NotApplied(why));
    }

    fn detach(&self) -> Option<Box<dyn Detached<Ticket>>> {
        Some(Box::new(Inspector(Arc::clone(&self.shared))))
    }

    fn leadership_changed(&mut self, leadership: Leadership) {
        self.state_mut().leadership_changed(leadership);
    }

    fn publish_batch(&mut self, _progress: replication::Progress) {
        let Some(state) = self.state.as_mut().filter(|_| self.shared.failure().is_none()) else {
            return self.responses.clear();
        };
        if let Err(error) = state.publish_batch(|changes| self.shared.sink.publish(changes)) {
            self.fail(error);
            return self.responses.clear();
        }
        self.publish_memory();
        self.responses.drain(..).for_each(|(ticket, outcome)| ticket.complete(outcome));
    }
}

/// Serves raft's queries while another thread applies.
struct Inspector(Arc<Shared>);

impl Inspect for Inspector {
    fn request_id(&self, proposal: &[u8]) -> Option<u64> {
        Proposal::identify(proposal)
    }

    /// Puts and transactions change only the store and the pending batch. Raft asks several times for each entry, so
    /// only the key of its first field is decoded.
    fn can_apply_early(&self, proposal: &Bytes) -> bool {
        let field = prost::encoding::decode_key(&mut &proposal[..]).map_or(0, |(field, _)| field);
        [Operation::Put as u32, Operation::Txn as u32].contains(&field)
            && self.0.applies_early.load(Ordering::Relaxed)
    }
}

impl Detached<Ticket> for Inspector {
    fn caller_id(&self, _ticket: &Ticket) -> Option<u128> {
        None
    }
}

impl Inspect for Machine {
    fn request_id(&self, proposal: &[u8]) -> Option<u64> {
        Proposal::identify(proposal)
    }

    fn is_valid_conf_change(&self, change: &MembershipChange) -> bool {
        !self.is_poisoned()
            && self.state().is_valid_conf_change(change).map_err(|error| self.fail(error)).unwrap_or(false)
    }
}

/// There is no peer to send a state to, or to receive one from.
impl Snapshots for Machine {
    type View = ();
    type Received = Infallible;

    fn take_snapshot(&self) -> Snapshot<()> {
        Snapshot { at: self.last_applied(), conf_state: self.stored_conf_state(), state: () }
    }

    fn install_snapshot(&mut self, snapshot: Snapshot<Infallible>) {
        match snapshot.state {}
    }
}

impl Maintain for Machine {
    fn run_maintenance(&mut self) -> Maintenance {
        let Some(state) = self.state.as_mut().filter(|_| self.shared.failure().is_none()) else {
            return Maintenance::default();
        };
        match self.progress.step(state, &self.shared) {
            Ok(maintenance) => {
                self.publish_memory();
                maintenance
            }
            Err(error) => {
                self.shared.poison(self.shared.paths.of_maintenance(error));
                Maintenance::default()
            }
        }
    }

    fn log_durable(&mut self, index: u64) {
        self.state_mut().maintainer_mut().log_durable(index);
    }

    /// A replay waits while this is true, and nothing is stored after a failure.
    fn is_memory_full(&self) -> bool {
        !self.is_poisoned() && self.state().maintainer().is_full(self.state().store())
    }

    fn is_memory_exhausted(&self) -> bool {
        !self.is_poisoned() && self.state().maintainer().is_exhausted(self.state().store())
    }

    /// The program's views cannot be ended, and a writer may hold them itself. So writes fail before the address space
    /// runs out, as on a full disk.
    fn memory_left_on_full_disk(&self) -> Option<u64> {
        let store = self.state().store();
        let (left, cause) = match self.state().maintainer().memory_left_on_full_disk(store) {
            _ if store.views_fill_address_space() => (Some(0), NoSpaceCause::AddressSpace),
            Some(left) => (Some(left), NoSpaceCause::Database),
            None => (None, NoSpaceCause::Log),
        };
        // The driver rejects writes by this result, so the cause must be from the same moment.
        self.shared.set_no_space_cause(cause);
        left
    }

    fn log_restarted(&mut self) {
        self.state_mut().maintainer_mut().log_restarted();
    }

    fn storage_failed(&mut self, error: &replication::Error) {
        self.shared.poison(self.shared.paths.of_failed_log(error));
        self.responses.clear();
    }
}
