//! A read-only member beside a writer in another process.
//!
//! Its state is a checkpoint that it has pinned, and the later entries of the log, which it applies in memory. The writer
//! keeps the pages of a pinned checkpoint ([`engine::PinnedFile`]), but not the log.
//!
//! A refresh reads the log first, and looks for a newer checkpoint afterward. If there is none, it applies the new
//! entries. Otherwise it starts again from that checkpoint. The order matters: a large transaction is not in the log, but
//! its checkpoint is stored before any later entry is appended. The writer bounds the memory that the entries after a
//! checkpoint take here (`Maintainer::limit_replay`).
//!
//! Each start has a state machine of its own, and the member's readers get only its last view. So they never see a
//! revision again that they have passed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::threads::lock;
use engine::{OsFile, PinnedFile, ReaderLocks, Store};
use entries::Identity;
use state::data_dir::DataDir;

use super::failures::{Paths, io_error, unusable};
use super::leases::Deadlines;
use super::machine::Machine;
use super::member_state::MemberState;
use super::{Error, MaintenanceStatus, Member, Settings, directory, on_own_stack};

/// An attempt fails if the writer changes a file that it reads. An error that lasts this long has another cause.
const MAX_ATTEMPTS: u32 = 30;
/// The wait before the second attempt. Each further one waits longer by this much.
const BACKOFF_STEP: Duration = Duration::from_millis(1);

const UNFINISHED: &str = "the database was never completed; open the store once for writing";

/// How a member shares its directory with other processes.
pub(super) enum Sharing {
    Off,
    Writer(Arc<ReaderLocks>),
    Reader(Box<Mutex<Follower>>),
}

/// What a follower needs to start from a checkpoint.
pub(super) struct Source {
    pub(super) paths: Paths,
    pub(super) data_dir: Arc<DataDir>,
    pub(super) options: Settings,
    pub(super) config: entries::Config,
}

pub(super) struct Follower {
    source: Source,
    /// `None` after a refresh has failed.
    replica: Option<Replica>,
}

/// One checkpoint, with the entries that were applied to it.
pub(super) struct Replica {
    file: Arc<PinnedFile>,
    log: wal::Follower,
    /// Its reader is its own, which the member's readers do not see.
    machine: Machine,
    pub(super) identity: Identity,
    /// The requests and membership changes that were applied from the log.
    pub(super) replayed: u64,
}

/// What a start reads from the files that the writer changes.
struct Found {
    file: Arc<PinnedFile>,
    log: wal::Follower,
    entries: Vec<wal::Entry>,
    identity: Identity,
}

impl Sharing {
    /// Waits for a refresh in progress, and drops the replica with its views.
    pub(super) fn close(&self) {
        if let Sharing::Reader(follower) = self {
            lock(follower).replica = None;
        }
    }
}

impl Follower {
    pub(super) fn new(source: Source, replica: Replica) -> Follower {
        Follower { source, replica: Some(replica) }
    }

    /// Gives the member's readers all entries that were durable before the call. After an error they keep their view.
    fn refresh(&mut self, member: &MemberState, deadlines: &Deadlines) -> Result<i64, Error> {
        member.check()?;
        let source = &self.source;
        source.data_dir.check().map_err(io_error(&source.paths.dir))?;
        let continued = self.replica.take().map_or(Ok(None), |replica| replica.apply_new_entries(source))?;
        let replica = continued.map_or_else(|| Replica::start(source), Ok)?;

        let revision = replica.store().revision();
        let shown = member.reader.view().revision();
        if revision < shown {
            let reason =
                format!("its files end at revision {revision}, but revision {shown} was read from them");
            return Err(Error::Unusable { path: source.paths.dir.clone(), reason });
        }
        let reader = &replica.machine.shared.reader;
        let show = || member.reader.show_view_of(reader);
        if reader.view().applied() == member.reader.view().applied() {
            show();
        } else {
            deadlines.follow(&reader.view(), show).map_err(|error| source.paths.of_engine(error))?;
        }
        let sizes = replica.store().sizes();
        let changed_bytes = replica.store().checkpoint_backlog().dirty_bytes;
        member.set_status(MaintenanceStatus { sizes, changed_bytes, ..member.status() });
        for new_revision in shown + 1..=revision {
            member.hub.published_in_history(&member.reader, new_revision);
        }
        self.replica = Some(replica);
        Ok(revision)
    }
}

impl Replica {
    /// Opens the newest checkpoint, and applies the log.
    pub(super) fn start(source: &Source) -> Result<Replica, Error> {
        let Source { paths, data_dir, options, .. } = source;
        let Found { file, log, entries, identity } = retry(|| source.find())?;

        let store = Store::open(file.clone(), engine::Options::default());
        let mut store = store.map_err(|error| paths.of_engine(error))?;
        store.set_process_memory((options.read_memory)());
        store.set_max_table_bytes(options.max_write_memory_bytes());
        store.measure_unswept().map_err(|error| paths.of_engine(error))?;
        let (machine, _worker) = Machine::new(store, paths.clone(), data_dir, options)?;
        let mut replica = Replica { file, log, machine, identity, replayed: 0 };
        replica.apply(entries, source)?;

        directory::check_replayed(paths, replica.store(), identity.member_id)?;
        Ok(replica)
    }

    pub(super) fn store(&self) -> &Store {
        self.machine.state.store()
    }

    /// `None` if the follower must start again.
    fn apply_new_entries(mut self, source: &Source) -> Result<Option<Replica>, Error> {
        let is_newest = || self.file.is_newest().map_err(|error| source.paths.of_engine(error));
        // The log may still have far more entries after an old checkpoint than the writer allows after the newest.
        if !is_newest()? {
            return Ok(None);
        }
        // The log may have released the entries. A start reports any other error.
        let max_bytes = source.options.max_unstored_bytes() as u64;
        let Ok(Some(entries)) = self.log.read_new(max_bytes) else { return Ok(None) };
        if !is_newest()? {
            return Ok(None);
        }
        if !entries.is_empty() {
            self.apply(entries, source)?;
        }
        Ok(Some(self))
    }

    /// Skips the entries that the checkpoint has.
    fn apply(&mut self, entries: Vec<wal::Entry>, source: &Source) -> Result<(), Error> {
        let replayed = entries::apply_followed(&source.config, entries, &mut self.machine);
        self.replayed += self.machine.checked(replayed)?;
        Ok(())
    }
}

impl Source {
    fn find(&self) -> Result<Found, Error> {
        let Source { paths, options, .. } = self;
        let metadata = wal::Wal::read_headers(&paths.log, &options.wal_io);
        let (metadata, _bytes) = metadata.map_err(|error| paths.of_wal(error))?;
        let identity = entries::decode_identity(&metadata.0).map_err(|error| paths.of_log(error))?;

        let applied = engine::applied(&self.pin_newest()?).map_err(|error| paths.of_engine(error))?;
        let mut log = wal::Follower::new(&paths.log, Arc::clone(&options.wal_io), applied.index);
        let limit = options.max_unstored_bytes();
        let entries = log.read_new(limit as u64).map_err(|error| paths.of_wal(error))?;
        // Only a writer that shares the store keeps these entries few.
        let entries = entries.ok_or_else(|| Error::OutOfMemory { path: paths.dir.clone(), limit })?;
        // The entries may follow a large transaction that the first checkpoint lacks.
        let file = Arc::new(self.pin_newest()?);
        Ok(Found { file, log, entries, identity })
    }

    fn pin_newest(&self) -> Result<PinnedFile, Error> {
        let paths = &self.paths;
        let file = open_database(paths, &self.data_dir)?;
        let pinned = PinnedFile::pin_newest(file).map_err(|error| paths.of_engine(error))?;
        pinned.ok_or_else(|| unusable(&paths.database, UNFINISHED))
    }
}

/// Opens the database for reading, with locks of its own.
pub(super) fn open_database(paths: &Paths, data_dir: &DataDir) -> Result<OsFile, Error> {
    let locked = data_dir.locked(&paths.database).map_err(|error| directory::error(paths, error))?;
    let file = OsFile::open_read_only(&locked).map_err(io_error(&paths.database))?;
    Ok(super::open::configure_file(file).named(&paths.database))
}

fn retry<T>(attempt: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    for failures in 1..MAX_ATTEMPTS {
        if let result @ (Ok(_) | Err(Error::OutOfMemory { .. })) = attempt() {
            return result;
        }
        std::thread::sleep(BACKOFF_STEP * failures);
    }
    attempt()
}

impl Member {
    /// In a reader beside another process, shows all writes that are durable. Returns the current revision. An error does
    /// not poison the member.
    pub fn refresh(&self) -> Result<i64, Error> {
        self.check()?;
        let Sharing::Reader(follower) = &self.sharing else { return Ok(self.reader().view().revision()) };
        // A refresh that has panicked has left no replica, so the next one starts again.
        let refresh = || lock(follower).refresh(&self.shared, &self.deadlines);
        // Like opening, it moves the store through several frames.
        on_own_stack(refresh).map_err(io_error(&self.shared.paths.dir))?
    }

    /// In a writer that shares its directory, the id of each reading process, and the bytes that it holds.
    pub fn held_bytes_by_process(&self) -> Result<Vec<(u32, u64)>, Error> {
        self.check()?;
        let Sharing::Writer(locks) = &self.sharing else { return Ok(Vec::new()) };
        let by_process = locks.held_bytes_by_process().map_err(io_error(&self.shared.paths.database))?;
        Ok(by_process.into_iter().collect())
    }
}
