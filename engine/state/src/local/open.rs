//! Opens or creates a member, and applies its whole log. Nothing is stored before the whole log is verified and the
//! member is known to be alone.

use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use api::graven::MemberRecord;
use engine::{ForkDetector, OsFile, Store};
use entries::{Bootstrap, Identity, InitialMember, Leadership, Limits, LogOpener, SoleLog};
use text::since_epoch;

use super::commit::Committer;
use super::failures::{Paths, io_error};
use super::leases::Leases;
use super::log::Log;
use super::machine::Machine;
use super::propose::Proposals;
use super::queue::Queue;
use super::shared::Shared;
use super::tasks::Tasks;
use super::{ChangeSink, Error, LocalMember, OpenMode, Options, alarms, directory, membership, read_only};
use crate::auth::{AuthPolicy, ROOT};
use crate::cluster::{self, ClusterOptions, Membership};
use crate::compression::Compression;
use crate::data_dir::DataDir;
use crate::kv::{Header, RequestIds, entry_filter};
use crate::lease::Lessor;
use crate::storage::unsynced::UnsyncedFile;
use crate::storage::{self, DatabaseFile, StorageError, Stored};
use crate::wal_method;

// The defaults of the server's flags.
const NAME: &str = "default";
const PEER_URL: &str = "http://localhost:2380";
const CLUSTER_TOKEN: &str = "etcd-cluster";

/// What opening a member had to do.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Recovery {
    /// The time until the database was open.
    pub database: Duration,
    /// The requests and membership changes that were applied from the log.
    pub entries: u64,
}

/// Opening moves the store and the log through several frames, so it needs a stack of its own. It runs on the thread
/// that then runs the member's tasks.
pub(super) fn open(dir: &Path, options: Options, sink: Arc<dyn ChangeSink>) -> Result<LocalMember, Error> {
    let ((sender, receiver), path) = (mpsc::channel(), dir.to_owned());
    let run = move || {
        let mut tasks = None;
        let opened = open_here(&path, &options, sink).map(|(member, its_tasks)| {
            tasks = its_tasks;
            member
        });
        drop(options);
        sender.send(opened).expect("the caller waits");
        tasks.and_then(Tasks::run_until_closed)
    };
    let thread = threads::spawn(threads::Kind::Store, run).map_err(io_error(dir))?;
    match receiver.recv() {
        Ok(Ok(mut member)) if member.proposals.queue.is_some() => {
            member.tasks = Mutex::new(Some(thread));
            Ok(member)
        }
        opened => {
            thread.join().unwrap_or_else(|panicked| std::panic::resume_unwind(panicked));
            opened.expect("the thread has not panicked")
        }
    }
}

/// A read-only member has no tasks.
fn open_here(
    dir: &Path,
    options: &Options,
    sink: Arc<dyn ChangeSink>,
) -> Result<(LocalMember, Option<Tasks>), Error> {
    let started = Instant::now();
    options.check()?;
    let paths = Paths::new(dir, options.wal_dir.as_deref());
    let data_dir = Arc::new(directory::lock(&paths, options)?);
    // Each log needs a monitor of its own, and options may be cloned for another member.
    let options = &Options {
        wal_io: data_dir.log_io(Arc::clone(&options.wal_io)),
        wal: wal::Options { watch: options.log_monitor.clone().unwrap_or_default(), ..options.wal.clone() },
        ..options.clone()
    };
    let is_read_only = options.mode == OpenMode::ReadOnly;
    let (config, mut store, opener) = open_files(&paths, &data_dir, options)?;
    store.defer_reserve();
    let database = started.elapsed();
    let identity = opener.identity();

    let shared = Arc::new(Shared::new(paths, &store, sink));
    let now = (options.clock)();
    // No lease of a read-only member can expire, so none ages.
    let clock = if is_read_only { Arc::new(move || now) } else { Arc::clone(&options.clock) };
    let lessor = Arc::new(Lessor::new(clock, ClusterOptions::default().election));
    let (mut machine, worker) =
        Machine::new(store, identity, Arc::clone(&lessor), Arc::clone(&shared), &data_dir, options)?;
    let (queue, entries) = if is_read_only {
        let entries = read_only::replay(opener, machine, &shared, &data_dir)?;
        lessor.resume(0);
        (None, entries)
    } else {
        let mut log = replay(&config, opener, &mut machine, &shared, &data_dir, &options.compression)?;
        log.wal.grow_segments(options.wal.segment_bytes);
        let entries = log.replayed;
        let unsynced = (!options.syncs_writes && !options.buffers_writes)
            .then(|| UnsyncedFile::new(Arc::clone(&data_dir), options.file_mode));
        let log = Log::new(log, identity.member_id, unsynced);
        // Only for the term in responses. A leader's first entry would add an election timeout to every lease.
        let leadership = Leadership { leader: identity.member_id, term: log.term(), is_leader: false };
        machine.state_mut().leadership_changed(leadership);
        let committer = Committer::new(machine, log, Arc::clone(&shared), Arc::clone(&data_dir), options)?;
        lessor.resume(leadership.term);
        (Some(Queue::new(Arc::clone(&shared), committer)), entries)
    };
    let proposals = Arc::new(Proposals {
        shared: Arc::clone(&shared),
        ids: RequestIds::new(identity.member_id, since_epoch()),
        queue,
        user: own_user(&shared)?,
        max_request_bytes: options.max_request_bytes,
    });
    alarms::reject_corrupt(&shared)?;
    data_dir.check().map_err(io_error(dir))?;
    let leases = Arc::new(Leases::new(lessor, Arc::clone(&proposals), options.max_request_bytes));
    let mut tasks = None;
    if !is_read_only {
        alarms::disarm_no_space(&proposals)?;
        tasks = Some(Tasks::new(&proposals, &leases, worker, options));
    }
    let member = LocalMember {
        shared,
        proposals,
        leases,
        identity,
        recovery: Recovery { database, entries },
        tasks: Mutex::default(),
        data_dir,
        fork: ForkDetector::default(),
        file_mode: options.file_mode,
    };
    Ok((member, tasks))
}

fn open_files(
    paths: &Paths,
    data_dir: &DataDir,
    options: &Options,
) -> Result<(entries::Config, Store, LogOpener), Error> {
    let failed = |error| paths.of_storage(error);
    let file = match options.mode {
        OpenMode::ReadOnly => Some(read_only::database(paths, data_dir, options)?),
        OpenMode::Create | OpenMode::Existing => options.database.clone(),
    };
    let file = file.map_or(DatabaseFile::InDirectory(configure_file), DatabaseFile::Given);
    let stored = Stored::find(data_dir, Arc::clone(&options.wal_io), file).map_err(failed)?;
    let stored = stored.with_compression(&options.compression).with_small_growth();
    if !stored.has_log {
        directory::reject_joiner(paths)?;
    }
    let mut config = replication_config(paths, data_dir, options, default_identity());
    if options.mode != OpenMode::ReadOnly {
        stored.recover_unsynced(&config.wal).map_err(failed)?;
    }
    let mut opener = stored.begin_log(&config).map_err(failed)?;
    // A server that was killed right after it created its log has left its own identity, and no first entry.
    if opener.identity() != config.identity {
        config = replication_config(paths, data_dir, options, opener.identity());
        opener = stored.begin_log(&config).map_err(failed)?;
    }
    // Opening the log preallocates its next segment. So where peers are likely, the log is first read without that.
    let read_changes =
        |opener: &LogOpener| opener.read_membership_changes().map_err(|error| paths.of_log(error));
    let id = opener.identity().member_id;
    let has_state = stored.applied.index > 0;
    if !has_state {
        match read_changes(&opener)? {
            // The log was only just created.
            changes if changes.is_empty() => directory::reject_joiner(paths)?,
            changes => membership::check_sole(paths, Membership::default(), &changes, id)?,
        }
    }
    let (mut store, mut opener) = match options.mode {
        OpenMode::ReadOnly => (stored.open_database_unverified().map_err(failed)?, opener),
        OpenMode::Create | OpenMode::Existing => stored.open_database(opener).map_err(failed)?,
    };
    store.set_cores(options.cores);
    let has_peer_file = directory::has_peer_file(paths);
    // A read-only member finds a foreign database after its replay, which does not list it.
    if !has_peer_file && options.mode != OpenMode::ReadOnly {
        opener = storage::reject_foreign_database(&store, opener, data_dir).map_err(failed)?;
    }
    let members = Membership::load(store.contents()).map_err(|error| paths.of_engine(error))?;
    // The replay of a long log writes checkpoints, so a later check would come too late.
    if has_state && (has_peer_file || opener.is_long() || !membership::is_sole(&members, id)) {
        membership::check_sole(paths, members, &read_changes(&opener)?, id)?;
    }
    Ok((config, store, opener))
}

fn configure_file(file: OsFile) -> OsFile {
    file.without_signal_handler().with_huge_pages().with_one_descriptor()
}

/// The ids of a server with the default flags.
fn default_identity() -> Identity {
    let member_id = cluster::member_id(&[PEER_URL.to_owned()], CLUSTER_TOKEN, None);
    Identity { cluster_id: cluster::cluster_id(&[member_id]), member_id }
}

pub(super) fn replication_config(
    paths: &Paths,
    data_dir: &DataDir,
    options: &Options,
    identity: Identity,
) -> entries::Config {
    let peer_urls = vec![PEER_URL.to_owned()];
    let own =
        MemberRecord { id: identity.member_id, name: NAME.to_owned(), peer_urls, ..MemberRecord::default() };
    let bootstrap = Bootstrap::New(vec![InitialMember { id: own.id, context: cluster::encode_member(&own) }]);
    let seed = since_epoch().as_nanos() as u64;
    let mut config = entries::Config::new(identity, bootstrap, paths.log.clone(), seed, Arc::new(|_| {}));
    // The segments grow from this length once the log is open.
    config.wal = wal::Options { segment_bytes: wal::SMALL_SEGMENT_BYTES, spares: 0, ..options.wal.clone() };
    // A measurement would take a quarter of a second. `Method::Ring` aborts the process if io_uring is denied later.
    let measured = wal_method::cached(&data_dir.wal_method_file(), &paths.log)
        .filter(|picked| *picked != wal::Method::Ring);
    if let (wal::Method::Auto, Some(picked)) = (config.wal.method, measured) {
        config.wal.method = wal_method::automatic(picked);
    }
    // A longer log is replayed in parts.
    let memory =
        options.max_changed_bytes.map_or(options.process_memory, |bytes| (bytes as u64).saturating_mul(8));
    // No follower needs applied entries, and `Log` makes the batches.
    config.limits = Limits { batch_bytes: 1, catch_up_entries: 0, ..Limits::for_memory(memory) };
    config
}

/// Applies the whole log.
fn replay(
    config: &entries::Config,
    mut opener: LogOpener,
    machine: &mut Machine,
    shared: &Shared,
    data_dir: &DataDir,
    compression: &Compression,
) -> Result<SoleLog, Error> {
    let paths = &shared.paths;
    let id = opener.identity().member_id;
    let failed = |error| paths.of_storage(StorageError::of_log(error, data_dir));
    // The replay of a long log writes checkpoints.
    if opener.is_long() {
        opener = opener.verify().map_err(failed)?;
        data_dir.raise_format_for(compression).map_err(|error| directory::error(paths, error))?;
    }
    let log = opener.replay(machine);
    shared.check()?;
    let mut log = log.map_err(failed)?;
    let store = machine.state().store();
    let members = Membership::load(store.contents()).map_err(|error| paths.of_engine(error))?;
    membership::check_sole(
        paths,
        members,
        &log.membership_changes(store.applied().index).map_err(failed)?,
        id,
    )?;
    alarms::reject_corrupt(shared)?;
    // The rest of the replay may write a checkpoint.
    data_dir.raise_format_for(compression).map_err(|error| directory::error(paths, error))?;
    if let Some(filter) = entry_filter(compression) {
        log.compress(filter);
    }
    let log = log.apply_as_sole_member(config, machine);
    shared.check()?;
    log.map_err(failed)
}

/// With authentication on, the member's own entries name root, as those of the server do.
fn own_user(shared: &Shared) -> Result<Header<'static>, Error> {
    let policy =
        AuthPolicy::load(shared.reader.view().contents()).map_err(|error| shared.read_failed(error))?;
    Ok(if policy.enabled {
        Header { id: 0, username: ROOT, auth_revision: policy.revision }
    } else {
        Header::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the kernel then uses them depends on the file system and on the free memory.
    #[test]
    fn the_database_asks_for_huge_pages() {
        let file = configure_file(OsFile::new(tempfile::tempfile().unwrap()));
        assert!(format!("{file:?}").contains("uses_huge_pages: true"), "{file:?}");
    }
}
