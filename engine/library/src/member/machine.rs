//! The state machine with its maintenance, for the committer and for the replay of the log.

use std::convert::Infallible;
use std::sync::Arc;

use api::Rejection;
use bytes::Bytes;
use entries::{Apply, Inspect, Leadership, Maintain, Maintenance, MembershipChange, Position, RejectReason};
use state::apply::{self, Caller, Overflow, StateMachine};
use state::cluster::{self, ClusterOptions};
use state::compression::Compression;
use state::data_dir::DataDir;
use state::kv::{Failure, Operation, Proposal, StoreSizes};
use state::lease::Lessor;
use state::library_records::LibraryRecord;
use state::maintenance::{self, LONG_VIEW_THRESHOLD, Maintainer, ScrubParts, Worker};
use state::memory::MemoryFollower;

use super::failures::{Paths, io_error, unusable};
use super::member_state::MemberState;
use super::progress::Progress;
use super::{Error, Provenance, Response, Settings, StoredOptions, directory};

/// Converts the errors of the state machine, and tells the callers and the watchers what it has done.
pub(super) struct Machine {
    pub(super) state: Box<StateMachine>,
    pub(super) shared: Arc<MemberState>,
    progress: Progress,
    /// Nothing is stored, so the replay keeps all changes in memory.
    is_read_only: bool,
    /// The options of the opening, and the compression that they have with the stored ones.
    named: Option<Box<(Settings, Compression)>>,
}

impl Machine {
    pub(super) fn new(
        store: engine::Store,
        paths: Paths,
        data_dir: &Arc<DataDir>,
        options: &Settings,
    ) -> Result<(Machine, Worker), Error> {
        let shared = Arc::new(MemberState::new(paths, data_dir, &store));
        let paths = &shared.paths;
        let sizes = Arc::<StoreSizes>::default();
        let (maintainer, worker) = new_maintainer(&store, &sizes, &shared, options);

        let parts = apply::Parts {
            lessor: Arc::new(Lessor::without_leases(
                Arc::clone(&options.clock),
                ClusterOptions::default().election,
            )),
            members: Default::default(),
            alarms: Default::default(),
            // There is no peer to compare them with.
            hashes: None,
            sizes,
            maintainer,
            host: Arc::new(()),
        };
        let mut state = Box::new(StateMachine::new(store, parts).map_err(|error| paths.of_engine(error))?);
        let progress = Progress::new(options, shared.status());

        // A caller gets an error where a server would wait for disk space.
        state.end_waits_when(Box::new(|| true));
        let is_read_only = options.is_read_only;
        if is_read_only {
            // A change that finds no address space is fatal.
            let limit_bytes = options.max_unstored_bytes().min(2 * state.store().max_dirty_bytes());
            state.set_overflow(Overflow::Fail { limit_bytes });
        } else {
            let limits = base::files::learner_limits(&paths.dir);
            let locked = data_dir.locked(&limits).map_err(|error| directory::error(paths, error))?;
            state.open_learner_limits(locked).map_err(io_error(&limits))?;
        }
        Ok((Machine { state, shared, progress, is_read_only, named: None }, worker))
    }

    /// Lets the replay of a read-only member store its changes, because its database is a copy.
    pub(super) fn allow_writes(&mut self) {
        self.is_read_only = false;
        self.state.set_overflow(Overflow::Spill);
    }

    /// Makes the files that the replay writes follow the stored options, also those that it has yet to apply.
    pub(super) fn follow_stored_options(&mut self, named: &Settings) -> Result<(), Error> {
        self.named = Some(Box::new((named.clone(), named.compression.clone())));
        self.update_options().map_err(|error| self.shared.paths.of_engine(error))
    }

    fn update_options(&mut self) -> Result<(), engine::Error> {
        let Some((named, compression)) = self.named.as_deref_mut() else { return Ok(()) };
        let options = StoredOptions::resolve(self.state.store().contents(), named, Provenance::Unknown)?;
        self.shared.data_dir.set_file_mode(options.file_mode());
        if options.compression() != *compression {
            *compression = options.compression();
            self.state.finish_background_write()?;
            self.state.store_mut().set_compression(compression.of_database());
        }
        Ok(())
    }

    /// Calls the state machine, and converts its error.
    pub(super) fn with_state(
        &mut self,
        call: fn(&mut StateMachine) -> Result<(), engine::Error>,
    ) -> Result<(), Error> {
        call(&mut self.state).map_err(|error| self.shared.paths.of_engine(error))
    }

    /// Converts the result of a replay. A failure of the state machine comes first: it has only poisoned the member, and
    /// may have caused the replay's error.
    pub(super) fn checked<T>(&self, replayed: Result<T, entries::Error>) -> Result<T, Error> {
        self.shared.check()?;
        replayed.map_err(|error| self.shared.replay_error(error))
    }

    pub(super) fn maintainer_mut(&mut self) -> &mut Maintainer {
        self.state.maintainer_mut()
    }

    /// The index of the last entry that the database file has.
    pub(super) fn checkpointed_index(&self) -> u64 {
        self.state.store().durable_applied().index
    }

    /// Applies an entry in memory. The inner error is the state machine's.
    pub(super) fn apply(
        &mut self,
        at: Position,
        entry: &Bytes,
        caller: Caller,
    ) -> Result<Result<Response, Rejection>, Error> {
        let paths = &self.shared.paths;
        self.state.maintainer_mut().count_entry(at.index, entry.len());

        // Most puts and small transactions take this faster path.
        let simple = self.state.apply_simple(at, entry, caller).map_err(|error| paths.of_engine(error))?;
        if let Some((_, revision)) = simple {
            return Ok(Ok(Response { revision, ..Response::default() }));
        }

        let mut response = Response::default();
        let applied = self.state.apply(at, entry.clone(), caller, &mut response);
        let (_, result) = applied.map_err(|unknown| unusable(&paths.log, unknown))?;
        match result {
            Ok(_) => Ok(Ok(Response { revision: self.state.store().revision(), ..response })),
            Err(Failure::Rejected(why)) => Ok(Err(why)),
            Err(Failure::Storage(error)) => Err(paths.of_engine(error)),
        }
    }

    /// Makes the applied entries visible to readers, and then passes their changes to the watchers.
    pub(super) fn publish(&mut self) -> Result<(), Error> {
        // A failed read may have poisoned the member meanwhile.
        if let Some(error) = self.shared.failure() {
            return Err(error.clone());
        }

        let MemberState { paths, hub, .. } = &*self.shared;
        let (_, changes) = self.state.publish_batch().map_err(|error| paths.of_engine(error))?;
        if let Some(changes) = changes
            && !hub.skip(changes.last_revision())
        {
            let changes = changes.read().map_err(|error| paths.of_engine(error))?;
            hub.publish(&changes);
        }
        let revision = self.state.store().revision();
        if self.state.take_changes_in_history() && !hub.skip(revision) {
            for revision in hub.revision() + 1..=revision {
                hub.published_in_history(&self.shared.reader, revision);
            }
        }

        self.shared.set_memory(&self.state);
        Ok(())
    }

    /// Runs one step of maintenance.
    pub(super) fn step(&mut self) -> Result<Maintenance, Error> {
        let stepped = self.progress.step(&mut self.state, &self.shared);
        stepped.map_err(|error| self.shared.paths.of_engine(error))
    }

    pub(super) fn holds_checkpoint(&self) -> bool {
        self.state.maintainer().holds_checkpoint()
    }

    /// Fails if an active alarm forbids this operation.
    pub(super) fn check_alarms(&self, operation: Operation) -> Result<(), Error> {
        self.state.check_alarms(operation).map_err(|why| self.shared.rejection(why))
    }

    /// Fails if old views leave no address space for changes.
    #[inline]
    pub(super) fn check_address_space(&self) -> Result<(), Error> {
        // The program's views cannot be ended, and a writer may hold them itself.
        if self.state.store().views_fill_address_space() {
            return Err(Error::Rejected {
                reason: format!(
                    "old views of {} hold the address space for changes: drop them, or raise the limit (ulimit -v)",
                    self.shared.paths.database.display()
                ),
            });
        }
        Ok(())
    }

    /// Fails if the database has no room for entries of this size that add data.
    pub(super) fn check_room(&self, bytes: u64) -> Result<(), Error> {
        self.check_address_space()?;
        match self.state.maintainer().memory_left_on_full_disk(self.state.store()) {
            Some(left) if left < bytes => Err(Error::NoSpace { path: self.shared.paths.database.clone() }),
            _ => Ok(()),
        }
    }

    /// The replay has no way to return an error, so the first one poisons the member, and the later calls do nothing.
    fn replay<T: Default>(&mut self, call: impl FnOnce(&mut Machine) -> Result<T, Error>) -> T {
        if self.is_poisoned() {
            return T::default();
        }
        call(self).unwrap_or_else(|error| {
            self.shared.poison(error);
            T::default()
        })
    }

    fn is_poisoned(&self) -> bool {
        self.shared.failure().is_some()
    }

    /// For the reads of the replay: an error poisons the member, and gives the default value.
    fn or_poison<T: Default>(&self, read: Result<T, engine::Error>) -> T {
        read.unwrap_or_else(|error| {
            self.shared.read_failed(error);
            T::default()
        })
    }
}

/// The maintainer's only thread is the writer, which wakes `graven-store` through the timer after each write.
/// `graven-store` runs the returned worker.
fn new_maintainer(
    store: &engine::Store,
    sizes: &Arc<StoreSizes>,
    shared: &MemberState,
    options: &Settings,
) -> (Maintainer, Worker) {
    let scrub = options.scrub_interval.map(|interval| ScrubParts {
        interval,
        reader: store.reader(),
        log: wal::Scrub::new(&shared.paths.log, Arc::clone(&options.wal_io), options.wal.watch.clone()),
        sizes: Arc::clone(sizes),
    });
    let maintenance = maintenance::Options {
        checkpoints: options.checkpoints,
        auto_defragment: options.auto_defragment,
        scrub,
        long_view: LONG_VIEW_THRESHOLD,
    };
    let timer = Arc::clone(&shared.timer);
    let wake = move || timer.set_now();
    let (mut maintainer, worker) = Maintainer::with_worker(maintenance, Arc::clone(&options.clock), wake);

    if let Some(bytes) = options.max_changed_bytes {
        maintainer.full_bytes = maintainer.full_bytes.min(bytes);
    }
    // The replay comes before the first step, which would do this.
    if let Some(bytes) = options.small_memory_limit() {
        maintainer.set_small_limit(bytes);
    }
    if options.is_shared && !options.is_read_only {
        maintainer.limit_replay();
    }
    let read_memory = Arc::clone(&options.read_memory);
    let mut follower = MemoryFollower::new(move || read_memory());
    follower.sets_checkpoints = options.has_default_memory_limit();
    follower.is_for_library = follower.sets_checkpoints;
    maintainer.follow_memory(follower);
    (maintainer, worker)
}

/// For the replay, which has no callers.
impl Apply for Machine {
    type Ticket = Infallible;

    fn last_applied(&self) -> Position {
        self.state.last_applied()
    }

    fn stored_conf_state(&self) -> Vec<u8> {
        self.or_poison(cluster::conf_state(self.state.store().contents()))
    }

    fn prefetch(&mut self, proposals: &mut dyn Iterator<Item = (&Bytes, bool)>) {
        self.state.load_leaves(proposals.map(|(proposal, _)| &proposal[..]));
    }

    fn apply_proposal(&mut self, at: Position, proposal: Bytes, _: Option<Infallible>) {
        self.replay(|machine| {
            machine.apply(at, &proposal, Caller::None).map(drop)?;
            if LibraryRecord::of_entry(&proposal).is_some() {
                machine.update_options().map_err(|error| machine.shared.paths.of_engine(error))?;
            }
            machine.with_state(StateMachine::spill_if_due)
        });
    }

    fn apply_conf_change(
        &mut self,
        at: Position,
        change: MembershipChange,
        conf_state: Vec<u8>,
        _: Option<Infallible>,
    ) {
        self.replay(|machine| match machine.state.apply_conf_change(at, &change, &conf_state) {
            Err(Failure::Storage(error)) => Err(machine.shared.paths.of_engine(error)),
            _ => Ok(()),
        });
    }

    fn apply_empty(&mut self, at: Position) {
        if !self.is_poisoned() {
            self.state.advance(at);
        }
    }

    fn reject(&mut self, ticket: Infallible, _why: RejectReason) {
        match ticket {}
    }

    fn leadership_changed(&mut self, leadership: Leadership) {
        self.state.leadership_changed(leadership);
    }

    fn publish_batch(&mut self, _progress: entries::Progress) {
        self.replay(Machine::publish);
    }
}

impl Inspect for Machine {
    fn request_id(&self, proposal: &[u8]) -> Option<u64> {
        Proposal::identify(proposal)
    }

    fn is_valid_conf_change(&self, change: &MembershipChange) -> bool {
        !self.is_poisoned() && self.or_poison(self.state.is_valid_conf_change(change))
    }
}

impl Maintain for Machine {
    fn run_maintenance(&mut self) -> Maintenance {
        if self.is_read_only {
            return Maintenance::default();
        }
        self.replay(Machine::step)
    }

    fn log_durable(&mut self, index: u64) {
        self.state.maintainer_mut().log_durable(index);
    }

    /// A replay waits while this is true, and nothing is stored after a failure.
    fn is_memory_full(&self) -> bool {
        !self.is_read_only && !self.is_poisoned() && self.state.maintainer().is_full(self.state.store())
    }

    fn storage_failed(&mut self, error: &entries::Error) {
        unreachable!("only the driver reports a failure, and the replay returns it: {error}");
    }
}
