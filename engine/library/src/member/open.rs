//! Opens or creates a member, and applies the log's entries that the last checkpoint lacks. No checkpoint is written
//! before the whole log is verified and the member is known to have no peers.

use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use base::files::OptionalCall;
use base::text::since_epoch;
use base::threads;
use engine::{OsFile, ReaderLocks, Store};
use entries::{Bootstrap, Identity, Leadership, Limits, LogOpener, SoleLog};
use prost::Message as _;
use state::alarm::ActiveAlarms;
use state::apply::Overflow;
use state::auth::{AuthPolicy, ROOT};
use state::cluster::Membership;
use state::data_dir::DataDir;
use state::kv::{Header, Operation, RequestIds, entry_filter};
use state::snapshot::{default_identity, default_member};
use state::storage::unsynced::UnsyncedFile;
use state::storage::{self, DatabaseFile, Stored};
use state::wal_method;

use super::commit::{Committer, KeyLeases};
use super::failures::{Paths, io_error};
use super::follower::{self, Follower, Replica, Sharing, Source};
use super::leases::Deadlines;
use super::log::Log;
use super::machine::Machine;
use super::member_state::MemberState;
use super::propose::Proposals;
use super::queue::Queue;
use super::request::{Origin, Request};
use super::settings::WriteMode;
use super::tasks::Tasks;
use super::{Error, Member, Provenance, Settings, StoredOptions, directory, read_only};

/// The memory of a process as a multiple of [`Settings::max_changed_bytes`], for the limits of a replay.
const MEMORY_PER_CHANGED_BYTE: u64 = 8;

/// A small database grows by this much at a time, instead of a server's 1 MiB.
const SMALL_GROWTH_BYTES: u64 = 16 << 10;

/// The room of a new database. With it, a store whose keys are all deleted accepts a put, even if it could never grow.
const NEW_STORE_BYTES: u64 = 28 << 10;

/// The database and the log, before the replay.
struct OpenedFiles {
    config: entries::Config,
    store: Store,
    opener: LogOpener,
}

/// Opening moves the store and the log through several frames, so it needs a stack of its own. It runs on the thread
/// `graven-store`, which then runs the member's tasks.
pub(crate) fn open(dir: &Path, options: Settings) -> Result<Member, Error> {
    let (sender, receiver) = mpsc::channel();
    let path = dir.to_owned();
    let run = move || {
        // The log and the writer that are created below have their threads started by this one.
        threads::Starter::make_current_thread_owner();
        let (opened, tasks) = match open_here(&path, &options) {
            Ok((member, tasks)) => (Ok(member), tasks),
            Err(error) => (Err(error), None),
        };
        drop(options);
        sender.send(opened).expect("the caller waits");
        tasks?.run_until_closed()
    };
    let thread = threads::spawn(threads::Kind::Store, run).map_err(io_error(dir))?;

    match receiver.recv() {
        Ok(Ok(mut member)) if member.proposals.queue.is_some() => {
            member.tasks = Mutex::new(Some(thread));
            Ok(member)
        }
        // The opening has failed or the member is read-only, so the thread has no tasks.
        opened => {
            if let Err(panicked) = thread.join() {
                std::panic::resume_unwind(panicked);
            }
            opened.expect("the thread has not panicked")
        }
    }
}

/// A read-only member has no tasks.
fn open_here(dir: &Path, options: &Settings) -> Result<(Member, Option<Tasks>), Error> {
    // Lock the directory, and open its files.
    let paths = Paths::new(dir, options.wal_dir.as_deref());
    let data_dir = Arc::new(directory::lock(&paths, options)?);
    // Each log needs a monitor of its own, and options may be cloned for another member.
    let options = &Settings {
        wal_io: data_dir.log_io(Arc::clone(&options.wal_io)),
        wal: wal::Options { watch: wal::SyncMonitor::default(), ..options.wal.clone() },
        ..options.clone()
    };
    let is_read_only = options.is_read_only;
    if is_read_only && options.is_shared {
        return Ok((open_follower(paths, data_dir, options)?, None));
    }
    let OpenedFiles { config, mut store, opener } = open_files(&paths, &data_dir, options)?;
    // The replay may write a checkpoint, so the pins of the readers are found first.
    let sharing = share_with_readers(&mut store, &paths, &data_dir, options)?;
    if !is_read_only {
        store.reserve_for_any_key();
    }
    // The file stays as short as closing has left it, until the first write.
    store.defer_reserve();
    let identity = opener.identity();
    let provenance = provenance_of(&store, &data_dir);

    // Build the state machine on the last checkpoint.
    let (mut machine, worker) = Machine::new(store, paths, &data_dir, options)?;
    let shared = Arc::clone(&machine.shared);

    let deadlines;
    let named = options;
    let resolve_options = |contents: engine::Contents<'_>| {
        StoredOptions::resolve(contents, named, provenance).map_err(|error| shared.read_failed(error))
    };
    let options;
    let mut changed_options = None;
    let ids = RequestIds::new(identity.member_id, since_epoch());

    // Apply the entries that the checkpoint lacks.
    let (queue, entries) = if is_read_only {
        let entries = read_only::replay(opener, &mut machine)?;
        directory::check_replayed(&shared.paths, machine.state.store(), identity.member_id)?;
        options = resolve_options(shared.reader.view().contents())?.settings(named);
        deadlines = resume_deadlines(&shared, identity, named)?;
        (None, entries)
    } else {
        machine.follow_stored_options(named)?;
        let mut log = replay(&config, opener, &mut machine)?;
        let contents = machine.state.store().contents();
        let stored = StoredOptions::load(contents).map_err(|error| shared.read_failed(error))?;
        let resolved = resolve_options(contents)?;
        options = resolved.settings(named);
        changed_options = Some(resolved).filter(|resolved| stored.as_ref() != Some(resolved));
        let options = &options;
        if let Some(filter) = entry_filter(&options.compression) {
            log.wal.compress(filter);
        }
        let entries = log.replayed;
        // A later write that is too large for the memory takes another route.
        machine.state.set_overflow(Overflow::Keep);
        if machine.checkpointed_index() == 0 {
            reserve_in_new_store(machine.state.store_mut()).map_err(|error| shared.read_failed(error))?;
        }
        if options.limits_files {
            machine.state.limit_files().map_err(|error| shared.read_failed(error))?;
        }
        // Processes that take turns usually replay a few entries: see `commit.rs`.
        let saves_empty_entry = options.takes_turns() && log.is_committed || changed_options.is_some();
        let unsynced = (options.write_mode() == WriteMode::Unsynced)
            .then(|| UnsyncedFile::new(Arc::clone(&data_dir), options.file_mode));
        let mut log = Log::new(log, identity.member_id, unsynced, options.wal.segment_bytes);
        if machine.checkpointed_index() == 0 {
            log.await_second_file().map_err(|error| shared.paths.of_wal(error))?;
        }
        // Only for the term in responses.
        let leadership = Leadership { leader: identity.member_id, term: log.term, is_leader: false };
        machine.state.leadership_changed(leadership);
        deadlines = resume_deadlines(&shared, identity, options)?;
        let key_leases =
            KeyLeases::new(Arc::clone(&deadlines), ids.clone(), own_user(&shared)?, options.tick);
        let mut committer = Committer::new(machine, log, key_leases, Arc::clone(&shared), options);
        // The clock of an earlier release stops at any later entry, so the first one must be a new reading.
        committer.continue_leases()?;
        if !saves_empty_entry {
            committer.commit_replayed()?;
        }
        (Some(Queue::new(Arc::clone(&shared), committer)), entries)
    };

    let options = &options;

    // The users and the alarms are known only after the replay.
    let proposals = Arc::new(Proposals { shared: Arc::clone(&shared), ids, queue, user: own_user(&shared)? });
    reject_corrupt(&shared)?;
    data_dir.check().map_err(io_error(dir))?;
    if options.is_shared {
        data_dir.admit_readers().map_err(|error| directory::error(&shared.paths, error))?;
    }
    data_dir.tolerate_lost_permissions();
    let member = Member::new(proposals, deadlines, entries, sharing, options);
    if is_read_only {
        return Ok((member, None));
    }
    disarm_no_space(&member.proposals)?;
    let tasks = Tasks::new(&member, worker, changed_options, options)?;
    Ok((member, Some(tasks)))
}

/// Call it before the replay.
fn provenance_of(store: &Store, data_dir: &DataDir) -> Provenance {
    // Only a server measures the disk. The database of format 1 has no sign of its own.
    if data_dir.wal_method_file().exists() {
        return Provenance::Server;
    }
    let is_restored = store.applied().index == 0 && store.revision() > 1;
    if is_restored { Provenance::RestoringTool } else { Provenance::Unknown }
}

fn resume_deadlines(
    shared: &MemberState,
    identity: Identity,
    options: &Settings,
) -> Result<Arc<Deadlines>, Error> {
    let deadlines = Deadlines::resume(&shared.reader.view(), &shared.data_dir, identity.member_id, options);
    deadlines.map(Arc::new).map_err(|error| shared.read_failed(error))
}

/// No closing has left a reserve yet.
fn reserve_in_new_store(store: &mut Store) -> Result<(), engine::Error> {
    store.restore_reserve()?;
    store.make_room_to_add(NEW_STORE_BYTES, 0, 0).map(drop)
}

fn share_with_readers(
    store: &mut Store,
    paths: &Paths,
    data_dir: &DataDir,
    options: &Settings,
) -> Result<Sharing, Error> {
    if !options.is_shared {
        return Ok(Sharing::Off);
    }
    let locks = Arc::new(ReaderLocks::new(follower::open_database(paths, data_dir)?));
    store.share_with_readers(Arc::clone(&locks)).map_err(|error| paths.of_engine(error))?;
    Ok(Sharing::Writer(locks))
}

/// Opens a read-only member beside a writer in another process.
fn open_follower(paths: Paths, data_dir: Arc<DataDir>, options: &Settings) -> Result<Member, Error> {
    let source = Source {
        // The replay uses only the limits of this configuration, not its identity.
        config: log_config(&paths, &data_dir, options, default_identity()),
        paths: paths.clone(),
        data_dir: Arc::clone(&data_dir),
        options: options.clone(),
    };
    let replica = Replica::start(&source)?;

    let mut shared = MemberState::new(paths, &data_dir, replica.store());
    shared.reader = shared.reader.detached();
    let shared = Arc::new(shared);
    reject_corrupt(&shared)?;
    let resolved = StoredOptions::resolve(replica.store().contents(), options, Provenance::Unknown);
    let options = &resolved.map_err(|error| shared.read_failed(error))?.settings(options);
    let deadlines = resume_deadlines(&shared, replica.identity, options)?;
    let proposals = Arc::new(Proposals {
        shared: Arc::clone(&shared),
        ids: RequestIds::new(replica.identity.member_id, since_epoch()),
        queue: None,
        user: Header::default(),
    });
    data_dir.tolerate_lost_permissions();
    let replayed = replica.replayed;
    let sharing = Sharing::Reader(Box::new(Mutex::new(Follower::new(source, replica))));
    Ok(Member::new(proposals, deadlines, replayed, sharing, options))
}

/// Opens or creates the log and the database. It rejects a member with peers as early as the files show them.
fn open_files(paths: &Paths, data_dir: &DataDir, options: &Settings) -> Result<OpenedFiles, Error> {
    let failed = |error| paths.of_storage(error);
    let is_read_only = options.is_read_only;
    let stored = find_files(paths, data_dir, options)?;
    if !stored.has_log {
        directory::reject_joiner(paths)?;
    }
    let (config, opener) = begin_log(&stored, paths, data_dir, options)?;

    // Opening the log preallocates its next segment. So where peers are likely, the log is first read without that.
    let read_changes =
        |opener: &LogOpener| opener.read_membership_changes().map_err(|error| paths.of_log(error));
    let id = opener.identity().member_id;
    let has_state = stored.applied.index > 0;
    if !has_state {
        let changes = read_changes(&opener)?;
        if changes.is_empty() {
            // The log was only just created.
            directory::reject_joiner(paths)?;
        } else {
            directory::check_sole(paths, Membership::default(), &changes, id)?;
        }
    }

    let (mut store, mut opener) = if is_read_only {
        (stored.open_database_unverified().map_err(failed)?, opener)
    } else {
        stored.open_database(opener).map_err(failed)?
    };
    store.set_grow_bytes(SMALL_GROWTH_BYTES);
    store.set_cores(options.core_count());
    store.set_process_memory((options.read_memory)());
    if !is_read_only {
        store.set_base_shape(options.base_shape);
        if options.forces_blind_puts { store.set_blind_puts(true) } else { store.allow_blind_puts() }
    }
    let settings = store.write_settings_mut();
    settings.reads_back = options.reads_back;
    settings.has_long_chunks = true;
    settings.syncs_light_chunks = false;

    let has_peer_file = directory::has_peer_file(paths);
    // A read-only member finds a foreign database after its replay, because that database does not list the member.
    if !has_peer_file && !is_read_only {
        opener = storage::reject_foreign_database(&store, opener, data_dir).map_err(failed)?;
    }
    let members = Membership::load(store.contents()).map_err(|error| paths.of_engine(error))?;
    let may_have_peers = has_peer_file || !directory::is_sole(&members, id);
    // The replay of a long log writes checkpoints, so a later check would come too late.
    if has_state && (may_have_peers || opener.is_long()) {
        directory::check_sole(paths, members, &read_changes(&opener)?, id)?;
    }
    Ok(OpenedFiles { config, store, opener })
}

/// Writes nothing.
fn find_files<'d>(paths: &Paths, data_dir: &'d DataDir, options: &Settings) -> Result<Stored<'d>, Error> {
    let file = if options.is_read_only {
        DatabaseFile::Given(read_only::database(paths, data_dir, options)?)
    } else if let Some(given) = &options.database {
        DatabaseFile::Given(Arc::clone(given))
    } else {
        DatabaseFile::InDirectory(configure_file)
    };
    let stored = Stored::find(data_dir, Arc::clone(&options.wal_io), file);
    let mut stored = stored.map_err(|error| paths.of_storage(error))?;
    stored.compression = options.compression.clone();
    stored.log_access = if options.is_read_only { wal::Access::Read } else { wal::Access::Write };
    Ok(stored.without_repeated_syncs())
}

/// Appends the unsynced writes of an earlier process to the log, and reads its headers or creates it.
fn begin_log(
    stored: &Stored<'_>,
    paths: &Paths,
    data_dir: &DataDir,
    options: &Settings,
) -> Result<(entries::Config, LogOpener), Error> {
    let failed = |error| paths.of_storage(error);
    let mut config = log_config(paths, data_dir, options, default_identity());
    if !options.is_read_only {
        stored.recover_unsynced(&config.wal).map_err(failed)?;
    }
    let mut opener = stored.begin_log(&config).map_err(failed)?;

    // A server that was killed right after it created its log has left its own identity, and no first entry.
    if opener.identity() != config.identity {
        config = log_config(paths, data_dir, options, opener.identity());
        opener = opener.with_config(&config).map_err(|error| paths.of_log(error))?;
    }
    Ok((config, opener))
}

/// For a database file that is written or only read.
pub(super) fn configure_file(mut file: OsFile) -> OsFile {
    let [has_mincore, has_io_uring] = OptionalCall::are_safe([OptionalCall::Mincore, OptionalCall::IoUring]);
    if has_mincore {
        file = file.with_cache_checks_beyond_memory();
    }
    if has_io_uring {
        file = file.with_io_uring();
    }
    file.with_buffered_writes().without_signal_handler().with_one_descriptor()
}

/// The settings with which the log is opened, or created with this member as the only one.
pub(super) fn log_config(
    paths: &Paths,
    data_dir: &DataDir,
    options: &Settings,
    identity: Identity,
) -> entries::Config {
    let bootstrap = Bootstrap::New(vec![default_member(identity.member_id)]);
    let seed = since_epoch().as_nanos() as u64;
    let mut config = entries::Config::new(identity, bootstrap, paths.log.clone(), seed, Arc::new(|_| {}));

    // The segments grow from this length once the log is open.
    config.wal = wal::Options { segment_bytes: wal::SMALL_SEGMENT_BYTES, spares: 0, ..options.wal.clone() };
    // A measurement would take a quarter of a second. `Method::Ring` aborts the process if io_uring is denied later.
    let measured = wal_method::cached(&data_dir.wal_method_file(), &paths.log);
    if config.wal.method == wal::Method::Auto
        && let Some(measured) = measured
        && measured != wal::Method::Ring
    {
        config.wal.method = wal_method::automatic(measured);
    }

    // A log that exceeds the limits for this memory is replayed in parts.
    let memory = match options.max_changed_bytes {
        Some(bytes) => (bytes as u64).saturating_mul(MEMORY_PER_CHANGED_BYTE),
        None => (options.read_memory)(),
    };
    // No follower needs applied entries, and `Log` makes the batches.
    config.limits = Limits { batch_bytes: 1, catch_up_entries: 0, ..Limits::for_memory(memory) };
    config
}

/// Applies the log's entries that the database lacks.
fn replay(config: &entries::Config, mut opener: LogOpener, machine: &mut Machine) -> Result<SoleLog, Error> {
    let shared = Arc::clone(&machine.shared);
    let MemberState { paths, data_dir, .. } = &*shared;
    let id = opener.identity().member_id;
    let failed = |error| shared.replay_error(error);

    // The replay of a long log writes checkpoints, so the log is verified and the format is raised first.
    if opener.is_long() {
        opener = opener.verify().map_err(failed)?;
        data_dir.raise_format().map_err(|error| directory::error(paths, error))?;
    }
    let log = opener.replay(machine);
    let log = machine.checked(log)?;

    let store = machine.state.store();
    let members = Membership::load(store.contents()).map_err(|error| paths.of_engine(error))?;
    let changes = log.membership_changes(store.applied().index).map_err(failed)?;
    directory::check_sole(paths, members, &changes, id)?;
    reject_corrupt(&shared)?;

    // The rest of the replay may write a checkpoint.
    data_dir.raise_format().map_err(|error| directory::error(paths, error))?;
    data_dir.forget_stop().map_err(|error| directory::error(paths, error))?;
    let log = log.apply_as_sole_member(config, machine);
    machine.checked(log)
}

/// With authentication on, the member's own entries name root, as those of the server do.
fn own_user(shared: &MemberState) -> Result<Header<'static>, Error> {
    let policy =
        AuthPolicy::load(shared.reader.view().contents()).map_err(|error| shared.read_failed(error))?;
    if !policy.enabled {
        return Ok(Header::default());
    }
    Ok(Header { id: 0, username: ROOT, auth_revision: policy.revision })
}

/// The alarms of one type that a server has left. Only a server's clients could disarm them.
fn active_alarms(shared: &MemberState, alarm: AlarmType) -> Result<Vec<AlarmMember>, Error> {
    let active =
        ActiveAlarms::load(shared.reader.view().contents()).map_err(|error| shared.read_failed(error))?;
    Ok(active.all().iter().filter(|found| found.alarm == alarm as i32).copied().collect())
}

fn reject_corrupt(shared: &MemberState) -> Result<(), Error> {
    let Some(alarm) = active_alarms(shared, AlarmType::Corrupt)?.pop() else { return Ok(()) };
    let reason = format!(
        "a corruption check has raised the alarm CORRUPT for member {:x}; restore a snapshot, or start graven on the \
         directory and run `gravenctl alarm disarm`",
        alarm.member_id
    );
    Err(Error::Corrupt { path: shared.paths.database.clone(), reason })
}

/// This member has no quota. A server raises the alarm again if the store exceeds its own.
fn disarm_no_space(proposals: &Proposals) -> Result<(), Error> {
    for AlarmMember { member_id, alarm } in active_alarms(&proposals.shared, AlarmType::Nospace)? {
        let request =
            AlarmRequest { action: AlarmAction::Deactivate as i32, member_id, alarm }.encode_to_vec();
        proposals.propose(Request::encoded(Operation::Alarm, &request).with_origin(Origin::Task))?;
    }
    Ok(())
}
