//! The state machine: applies each committed entry, and publishes the results of a batch.
//!
//! [`StateMachine::apply_simple`] is the fast path for most writes. [`StateMachine::apply`] takes any entry, and passes
//! its request to `machine/execute.rs`.

mod execute;
mod free_space;
mod install;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use api::Rejection;
use api::etcdserverpb::PutRequest;
use base::mutants::fault;
use base::thresholds::crossed;
use bytes::Bytes;
use engine::{Applied, DeferredChanges, Store, View, WriteHints};
use entries::{Leadership, MembershipChange, Position};

use super::alarm::AlarmApplier;
use super::auth::AuthApplier;
use super::errors::ApplyError;
use super::membership::MembershipApplier;
use super::simple_write::{CheckedWrite, changed_keys};
use super::spills::{MustStop, Overflow, Spills};
use super::{ApplyResult, Host, Reporter, SimpleResult, lease};
use crate::alarm::Alarms;
use crate::auth::Access;
use crate::cluster::Members;
use crate::kv::{
    CompactionHashes, Failure, Operation, Proposal, ProposalDecodeError, SimpleWrite, StoreSizes,
};
use crate::lease::Lessor;
use crate::maintenance::{Maintainer, Report};
use crate::metrics::Executed;
use crate::thresholds::MIN_BATCH_BYTES;

/// The components of a [`StateMachine`], apart from its store.
pub struct Parts {
    /// Tracks lease expiry.
    pub lessor: Arc<Lessor>,
    /// Publishes the membership.
    pub members: Members,
    /// Publishes the alarms.
    pub alarms: Alarms,
    /// Receives a hash at each compaction, for `HashKV`. With `None` no hash is computed.
    pub hashes: Option<Arc<CompactionHashes>>,
    /// Publishes the size of the store.
    pub sizes: Arc<StoreSizes>,
    /// Runs between batches; no applied state depends on it.
    pub maintainer: Maintainer,
    /// Has the tokens and the metrics.
    pub host: Arc<dyn Host>,
}

/// The local caller that waits for the response to a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// There is none, so no result is reported.
    None,
    /// A caller of any request but a login.
    Request,
    /// A login whose password was verified.
    Login {
        /// The id of that password, to detect a change before the apply.
        password: u64,
    },
}

impl Caller {
    #[inline]
    pub(super) fn is_waiting(self) -> bool {
        self != Caller::None
    }

    fn password_id(self) -> Option<u64> {
        match self {
            Caller::Login { password } => Some(password),
            Caller::None | Caller::Request => None,
        }
    }
}

/// A member's replicated state. After a storage error, call none of its methods again.
pub struct StateMachine {
    store: Store,
    lessor: Arc<Lessor>,
    membership: MembershipApplier,
    /// A policy that may revoke a permission was already published during this batch.
    permissions_revoked: bool,
    alarms: AlarmApplier,
    auth: AuthApplier,
    hashes: Option<Arc<CompactionHashes>>,
    sizes: Arc<StoreSizes>,
    host: Arc<dyn Host>,
    /// The operations of the current batch, for the metrics.
    executed: Executed,
    maintainer: Maintainer,
    spills: Spills,
    /// The compact revision at the last call of [`StateMachine::free_space`].
    freeing_to: i64,
    /// As of the last step of maintenance.
    compact_revision: i64,
    /// The last published batch has spilled, until the caller asks.
    has_changes_in_history: bool,
    leadership: Leadership,
    /// False while the member replays its log at startup, before it has known a leader.
    had_leader: bool,
    /// The lessor becomes primary when the first entry of this term is applied.
    promotion_term: Option<u64>,
    /// Only the first skipped write of the v2 API causes a warning.
    has_skipped_v2_write: bool,
}

/// The summary of a published batch.
#[derive(Clone, Copy, Debug)]
pub struct Published {
    /// A permission may have been revoked, so watchers must be authorized again.
    pub permissions_revoked: bool,
    /// The batch's operations.
    pub executed: Executed,
}

impl StateMachine {
    /// Takes ownership of a store. Loads leases and members, but no keys.
    pub fn new(mut store: Store, parts: Parts) -> Result<StateMachine, engine::Error> {
        let Parts { lessor, members, alarms, hashes, sizes, maintainer, host } = parts;
        lessor.replace(lease::stored(&store, &lessor)?);
        sizes.set(&store);
        store.defer_changes();

        Ok(StateMachine {
            membership: MembershipApplier::new(&store, members)?,
            alarms: AlarmApplier::new(&store, alarms, Arc::clone(&host))?,
            auth: AuthApplier::new(&store, Arc::clone(&host))?,
            spills: Spills::new(&store, &maintainer),
            store,
            lessor,
            permissions_revoked: false,
            hashes,
            sizes,
            host,
            executed: Executed::default(),
            maintainer,
            freeing_to: 0,
            compact_revision: 0,
            has_changes_in_history: false,
            leadership: Leadership::default(),
            had_leader: false,
            promotion_term: None,
            has_skipped_v2_write: false,
        })
    }

    /// Reads and keeps in `file` the values of `--max-learners` with which etcd's entries were applied.
    pub fn open_learner_limits(&mut self, file: PathBuf) -> std::io::Result<()> {
        self.membership.learner_limits.open(file)
    }

    /// Call it between two batches.
    pub fn set_overflow(&mut self, overflow: Overflow) {
        self.spills.overflow = overflow;
        self.spills.begin_batch(&self.store, &self.maintainer);
    }

    /// A counter that increases while a long batch makes progress.
    pub fn steps(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.spills.steps)
    }

    /// A batch that waits for disk space fails with a storage error once `must_stop` returns true.
    pub fn end_waits_when(&mut self, must_stop: MustStop) {
        self.spills.must_stop = must_stop;
    }

    /// Spills if the entries of this batch have outgrown their memory together. Call it every few entries.
    #[inline]
    pub fn spill_if_due(&mut self) -> Result<(), engine::Error> {
        if !self.spills.is_due(&self.store) {
            return Ok(());
        }
        self.spills.with(&mut self.maintainer).after_change(&mut self.store.begin())
    }

    /// Whether the batch that was just published has spilled. Its changes are then only in the history.
    pub fn take_changes_in_history(&mut self) -> bool {
        std::mem::take(&mut self.has_changes_in_history)
    }

    /// The store, including the unpublished batch.
    #[inline]
    pub fn store(&self) -> &Store {
        &self.store
    }

    pub fn lessor(&self) -> &Lessor {
        &self.lessor
    }

    /// The maintainer.
    #[inline]
    pub fn maintainer(&self) -> &Maintainer {
        &self.maintainer
    }

    /// The maintainer, for requests and for reports about the log.
    #[inline]
    pub fn maintainer_mut(&mut self) -> &mut Maintainer {
        &mut self.maintainer
    }

    /// The last applied entry.
    pub fn last_applied(&self) -> Position {
        let Applied { index, term } = self.store.applied();
        Position { index, term }
    }

    /// The leadership that was last reported.
    #[inline]
    pub fn leadership(&self) -> Leadership {
        self.leadership
    }

    /// Applies an entry, and returns its decoded request with the result. Other members may understand an entry that
    /// fails to decode, so the member must stop: skipping the entry would make it diverge.
    #[inline]
    pub fn apply(
        &mut self,
        at: Position,
        entry: Bytes,
        caller: Caller,
        report: &mut dyn Reporter,
    ) -> Result<(Proposal, Result<ApplyResult, Failure>), ApplyError> {
        // The index advances first, because a rejected request counts as applied too. No checkpoint starts within an
        // entry, so the index never becomes durable without the entry's effects.
        let applied = at;
        fault!(Mutant::RefusalKeepsIndex, let applied = self.last_applied());
        self.advance(applied);
        fault!(Mutant::IndexStoredEarly, _ = self.store.checkpoint_now());

        // Decoding drops the entry's header, which names the user.
        let raw_entry = self.auth.is_enabled().then(|| entry.clone());
        let feed_changes = crate::feeds::FeedChange::of_entry(&entry);
        let request = match Proposal::decode(entry) {
            Ok(request) => request,
            Err(ProposalDecodeError::V2Keys) => self.skip_v2_write(at.index),
            Err(why) => return Err(ApplyError { index: at.index, why }),
        };

        let report: &mut dyn Reporter = if caller.is_waiting() { report } else { &mut () };
        let mut result = self.execute(at, raw_entry.as_deref(), request.clone(), caller, report);
        // etcd accepts some encodings that prost rejects. A rejected request has changed nothing, so it can run again.
        let is_undecodable =
            |result: &_| matches!(result, Err(Failure::Rejected(Rejection::UndecodableEntry)));
        if is_undecodable(&result)
            && let Some(readable) = request.with_known_fields()
        {
            result = self.execute(at, raw_entry.as_deref(), readable, caller, report);
        }

        if result.is_ok()
            && let Err(error) = feed_changes.iter().try_for_each(|change| change.apply(&mut self.store))
        {
            result = Err(Failure::Storage(error));
        }
        if is_undecodable(&result) {
            tracing::error!(index = at.index, term = at.term, "entry was not understood");
        }
        fault!(Mutant::RefusalKeepsIndex, result.iter().for_each(|_| self.advance(at)));
        Ok((request, result))
    }

    /// Applies an entry like [`StateMachine::apply`], but faster, if it is a simple write that succeeds. Returns
    /// the revision too. With `None` nothing has changed, and `apply` must be called.
    // A result that is returned through memory makes its reader wait for all stores of the put.
    #[inline(always)]
    pub fn apply_simple(
        &mut self,
        at: Position,
        entry: &Bytes,
        caller: Caller,
    ) -> Result<Option<(SimpleResult, i64)>, engine::Error> {
        // The checks only read. The general path handles active alarms and reports all rejections.
        if !self.alarms.active().all().is_empty() {
            return Ok(None);
        }
        let Some(write) = SimpleWrite::decode(entry) else { return Ok(None) };
        if self.auth.is_enabled() && !self.is_permitted(entry, &write)? {
            return Ok(None);
        }
        let host = caller.is_waiting().then_some(&*self.host);
        let Some(write) = CheckedWrite::check(&self.store, &write, host)? else { return Ok(None) };

        // From here on, only a storage error can stop the write.
        self.advance(at);
        fault!(Mutant::IndexStoredEarly, _ = self.store.checkpoint_now());
        let result = write.result();
        let spiller = self.spills.with(&mut self.maintainer);
        let revision = write.execute(&mut self.store, &mut self.executed, spiller)?;
        Ok(Some((result, revision)))
    }

    /// Moves the applied index. An empty entry needs nothing else.
    #[inline]
    pub fn advance(&mut self, at: Position) {
        self.store.set_applied(Applied { index: at.index, term: at.term });

        // All entries of earlier terms are applied now, so the lessor knows their leases and lease checkpoints.
        if self.promotion_term == Some(at.term) {
            self.promotion_term = None;
            self.lessor.promote(at.term);
        }
    }

    /// Takes the result of [`prepare_writes`](super::prepare_writes) for the next entries.
    pub fn offer_hints(&mut self, hints: WriteHints) {
        self.store.offer_hints(hints);
    }

    /// Looks up the keys of the next entries together on this thread, which overlaps their cache misses.
    pub fn prepare_writes<'e>(&mut self, entries: impl Iterator<Item = &'e [u8]>) {
        self.store.prepare_writes(changed_keys(entries));
    }

    /// See [`Store::load_leaves`].
    pub fn load_leaves<'e>(&self, entries: impl Iterator<Item = &'e [u8]>) {
        self.store.load_leaves(changed_keys(entries));
    }

    /// Whether a committed membership change is valid.
    pub fn is_valid_conf_change(&self, change: &MembershipChange) -> Result<bool, engine::Error> {
        self.membership.admits(&self.store, change)
    }

    /// Applies a membership change. `conf_state` is raft's state after it, even if the change is invalid.
    pub fn apply_conf_change(
        &mut self,
        at: Position,
        change: &MembershipChange,
        conf_state: &[u8],
    ) -> Result<(), Failure> {
        self.advance(at);
        self.membership.change(&mut self.store, change, conf_state)
    }

    /// The leader or the term has changed.
    pub fn leadership_changed(&mut self, leadership: Leadership) {
        // The lessor is also demoted between two terms of this member: another leader may have renewed leases in
        // between.
        let continues_as_leader = leadership.is_leader && leadership == self.leadership;
        if !continues_as_leader {
            self.lessor.demote();
            self.promotion_term = leadership.is_leader.then_some(leadership.term);
        }

        self.leadership = leadership;
        self.had_leader |= leadership.leader != 0;
    }

    /// Makes the batch visible, and returns its changes, if any. Any thread may read them later, if it needs them.
    /// Respond to callers afterward.
    pub fn publish_batch(&mut self) -> Result<(Published, Option<DeferredChanges>), engine::Error> {
        let revoked_now = self.publish_policy_and_store();
        let revoked_earlier = std::mem::take(&mut self.permissions_revoked);
        self.store.batch_ended();
        self.membership.publish(&self.store)?;

        let executed = std::mem::take(&mut self.executed);
        let published = Published { permissions_revoked: revoked_now || revoked_earlier, executed };
        // The changes are read from the published view, so they are taken after the store is published.
        self.has_changes_in_history = self.store.discard_incomplete_changes();
        if self.has_changes_in_history {
            crossed!(MIN_BATCH_BYTES, self.has_changes_in_history = false);
        }
        let changes = self.store.take_changes();
        self.spills.begin_batch(&self.store, &self.maintainer);
        Ok((published, changes))
    }

    /// One step of maintenance, between two batches. `wants_checkpoint` may request one before it is due.
    pub fn run_maintenance(
        &mut self,
        wants_checkpoint: impl FnOnce(&Store) -> bool,
    ) -> Result<Report, engine::Error> {
        self.free_space_of_lost_keys()?;
        self.sizes.set(&self.store);
        let wants_checkpoint = wants_checkpoint(&self.store);
        let data_bytes = self.store.data_bytes();
        let report = self.maintainer.step(&mut self.store, &self.sizes, wants_checkpoint);
        self.publish_freed_space(data_bytes);
        self.spills.begin_batch(&self.store, &self.maintainer);
        report
    }

    /// Lets a maintenance thread take the page faults that the next changes would cause.
    pub fn populate_memory(&mut self) {
        self.maintainer.populate_memory(&mut self.store);
    }

    /// Whether a compaction still has records to remove.
    pub fn is_compacting(&self) -> bool {
        self.store.compaction_pending() || self.maintainer.is_hashing() || self.is_folding()
    }

    /// The published state.
    pub fn view(&self) -> View {
        self.store.reader().view()
    }

    /// Writes a last checkpoint. Call it after the last batch, unless apply has stopped with an error.
    pub fn checkpoint_before_stop(&mut self) -> Result<(), engine::Error> {
        self.maintainer.checkpoint_before_stop(&mut self.store)
    }

    /// Waits for the background write in progress, if there is one.
    pub fn finish_background_write(&mut self) -> Result<(), engine::Error> {
        self.maintainer.finish_write(&mut self.store)
    }

    /// See [`Store::begin_exclusive_extents`]. Returns whether the background writer has got any.
    pub fn begin_exclusive_extents(&mut self) -> bool {
        self.maintainer.begin_exclusive_extents(&mut self.store)
    }

    /// The argument for [`Store::end_exclusive_extents`].
    pub fn wait_for_exclusive_extents(&mut self) -> Result<engine::BackgroundWriteDone, engine::Error> {
        self.maintainer.wait_for_exclusive_extents()
    }

    /// Waits for the running steps of the sweep, whose views keep the pages that a checkpoint would free.
    pub fn finish_sweeps(&mut self) -> Result<(), engine::Error> {
        self.maintainer.finish_sweeps(&mut self.store)
    }

    /// See [`Maintainer::limit_files`].
    pub fn limit_files(&mut self) -> Result<(), engine::Error> {
        self.maintainer.limit_files(&self.store)
    }

    /// For the size and the reserve of the file, and for compaction. The caller may write keys only in an exclusive
    /// write, which has no entry.
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Rejects a write without an entry if an active alarm forbids its operation.
    pub fn check_alarms(&self, operation: Operation) -> Result<(), Rejection> {
        self.alarms.admit(&Proposal { operation, body: Bytes::new() })
    }

    /// Returns a request without effect. etcd stores the keys of the v2 API apart from all other state, so the members
    /// stay equal. A leader sends such an entry to each member whose log ends before it, however old it is.
    #[cold]
    fn skip_v2_write(&mut self, index: u64) -> Proposal {
        if !self.has_skipped_v2_write {
            self.has_skipped_v2_write = true;
            tracing::warn!(index, "skipping writes of the v2 API; their keys remain only on etcd members");
        }
        Proposal { operation: Operation::Range, body: Bytes::new() }
    }

    /// False for a transaction, whose permissions only the general path checks.
    fn is_permitted(&self, entry: &Bytes, write: &SimpleWrite<'_>) -> Result<bool, engine::Error> {
        let SimpleWrite::Put(put) = write else { return Ok(false) };
        let request = PutRequest { key: entry.slice_ref(put.key), lease: put.lease, ..PutRequest::default() };
        match self.auth.authorize(Some(&entry[..]), Access::Put(&request), self.store.contents()) {
            Ok(()) => Ok(true),
            Err(Failure::Rejected(_)) => Ok(false),
            Err(Failure::Storage(error)) => Err(error),
        }
    }

    /// Publishes the policy before the store, so that a reader who sees a write also sees its policy. Returns true if a
    /// permission may have been revoked.
    fn publish_policy_and_store(&mut self) -> bool {
        let permissions_revoked = self.auth.publish();
        self.store.publish();
        permissions_revoked
    }
}
