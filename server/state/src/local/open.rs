//! Opens or creates a member, and waits until it leads. Nothing is stored before the whole log is verified and the
//! member is known to be alone.

use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use api::graven::MemberRecord;
use engine::{ForkDetector, OsFile, Store};
use replication::{Bootstrap, Driver, Identity, InitialMember, Limits, LogOpener, NoPeers, ReadGate};
use text::since_epoch;

use super::failures::{Paths, io_error};
use super::leases::Leases;
use super::machine::Machine;
use super::member::Threads;
use super::propose::Proposals;
use super::shared::Shared;
use super::{ChangeSink, Error, LocalMember, Options, alarms, directory, membership, tasks};
use crate::auth::{AuthPolicy, ROOT};
use crate::cluster::{self, ClusterOptions, Membership};
use crate::compression::Compression;
use crate::data_dir::DataDir;
use crate::kv::{Header, RequestIds, entry_filter};
use crate::lease::Lessor;
use crate::limits::batch_bytes;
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

pub(super) fn open(dir: &Path, options: &Options, sink: Arc<dyn ChangeSink>) -> Result<LocalMember, Error> {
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
    let (mut config, store, opener) = open_files(&paths, &data_dir, options)?;
    let (database, identity) = (started.elapsed(), opener.identity());

    let shared = Arc::new(Shared::new(paths, &store, sink));
    let failing = Arc::clone(&shared);
    config.fail_stop = Arc::new(move |error| _ = failing.poison(failing.paths.of_failed_log(error)));
    let lessor = Arc::new(Lessor::new(Arc::clone(&options.clock), ClusterOptions::default().election));
    let machine =
        Machine::new(store, identity, Arc::clone(&lessor), Arc::clone(&shared), &data_dir, options)?;
    let driver = start(config, opener, machine, &shared, &data_dir, &options.compression)?;
    wait_until_leader(&driver, &shared)?;

    let (proposer, ids) = (driver.proposer().clone(), RequestIds::new(identity.member_id, since_epoch()));
    let proposals =
        Proposals::new(Arc::clone(&shared), proposer, ids, own_user(&shared)?, options.max_request_bytes);
    alarms::reject_corrupt(&shared)?;
    alarms::disarm_no_space(&proposals)?;
    let proposals = Arc::new(proposals);
    let leases = Arc::new(Leases::new(lessor, Arc::clone(&proposals), options.max_request_bytes));
    let tasks = tasks::start(&proposals, &leases, &data_dir, options).map_err(io_error(dir))?;
    let status = driver.status().clone();
    let recovery = Recovery { database, entries: status.proposals_applied() };
    let threads = Mutex::new(Some(Threads { driver, tasks }));
    Ok(LocalMember {
        shared,
        proposals,
        leases,
        status,
        recovery,
        threads,
        data_dir,
        fork: ForkDetector::default(),
    })
}

fn open_files(
    paths: &Paths,
    data_dir: &DataDir,
    options: &Options,
) -> Result<(replication::Config, Store, LogOpener), Error> {
    let failed = |error| paths.of_storage(error);
    let file = options
        .database
        .clone()
        .map_or(DatabaseFile::InDirectory(OsFile::without_signal_handler), DatabaseFile::Given);
    let stored = Stored::find(data_dir, Arc::clone(&options.wal_io), file).map_err(failed)?;
    let stored = stored.with_compression(&options.compression);
    if !stored.has_log {
        directory::reject_joiner(paths)?;
    }
    let config = replication_config(paths, data_dir, options, stored.has_log)?;
    let opener = stored.begin_log(&config).map_err(failed)?;
    // Opening the log preallocates its next segment. So where peers are likely, the log is first read without that.
    let read_changes =
        |opener: &LogOpener| opener.read_membership_changes().map_err(|error| paths.of_log(error));
    let (id, has_state) = (opener.identity().member_id, stored.applied.index > 0);
    if !has_state {
        match read_changes(&opener)? {
            // The log was only just created.
            changes if changes.is_empty() => directory::reject_joiner(paths)?,
            changes => membership::check_sole(paths, Membership::default(), &changes, id)?,
        }
    }
    let (store, mut opener) = stored.open_database(opener).map_err(failed)?;
    let has_peer_file = directory::has_peer_file(paths);
    if !has_peer_file {
        opener = storage::reject_foreign_database(&store, opener, data_dir).map_err(failed)?;
    }
    let members = Membership::load(store.contents()).map_err(|error| paths.of_engine(error))?;
    // The replay of a long log writes checkpoints, so a later check would come too late.
    let is_long = opener.is_long().map_err(|error| paths.of_log(error))?;
    if has_state && (has_peer_file || is_long || !membership::is_sole(&members, id)) {
        membership::check_sole(paths, members, &read_changes(&opener)?, id)?;
    }
    Ok((config, store, opener))
}

fn replication_config(
    paths: &Paths,
    data_dir: &DataDir,
    options: &Options,
    has_log: bool,
) -> Result<replication::Config, Error> {
    let peer_urls = vec![PEER_URL.to_owned()];
    // A server that was killed right after it created its log has left its own identity, and no first entry.
    let identity = if has_log {
        let metadata =
            wal::metadata(&paths.log, Arc::clone(&options.wal_io)).map_err(replication::Error::from);
        metadata
            .and_then(|metadata| replication::decode_identity(&metadata.0))
            .map_err(|error| paths.of_log(error))?
    } else {
        let member_id = cluster::member_id(&peer_urls, CLUSTER_TOKEN, None);
        Identity { cluster_id: cluster::cluster_id(&[member_id]), member_id }
    };
    let own =
        MemberRecord { id: identity.member_id, name: NAME.to_owned(), peer_urls, ..MemberRecord::default() };
    let bootstrap = Bootstrap::New(vec![InitialMember { id: own.id, context: cluster::encode_member(&own) }]);
    let seed = since_epoch().as_nanos() as u64;
    let mut config = replication::Config::new(identity, bootstrap, paths.log.clone(), seed, Arc::new(|_| {}));
    (config.wal, config.tick) = (options.wal.clone(), options.tick);
    // A measurement would take a quarter of a second. `Method::Ring` aborts the process if io_uring is denied later.
    let measured = wal_method::cached(&data_dir.wal_method_file(), &paths.log)
        .filter(|picked| *picked != wal::Method::Ring);
    if let (wal::Method::Auto, Some(picked)) = (config.wal.method, measured) {
        config.wal.method = wal_method::automatic(picked);
    }
    config.limits = Limits {
        batch_bytes: batch_bytes(options.wal.segment_bytes),
        // No follower needs applied entries.
        catch_up_entries: 0,
        catch_up_bytes: 0,
        ..Limits::for_memory(crate::memory::bytes()).with_proposal_bytes(options.max_request_bytes)
    };
    Ok(config)
}

/// Replays the log and starts the driver, which applies the rest.
fn start(
    config: replication::Config,
    mut opener: LogOpener,
    mut machine: Machine,
    shared: &Shared,
    data_dir: &DataDir,
    compression: &Compression,
) -> Result<Driver<Machine>, Error> {
    let (paths, id) = (&shared.paths, opener.identity().member_id);
    let failed = |error| paths.of_storage(StorageError::of_log(error, data_dir));
    // The replay of a long log writes checkpoints.
    if opener.is_long().map_err(failed)? {
        opener = opener.verify().map_err(failed)?;
        data_dir.raise_format_for(compression).map_err(|error| directory::error(paths, error))?;
    }
    let log = opener.replay(&mut machine);
    shared.check()?;
    let (mut log, store) = (log.map_err(failed)?, machine.state().store());
    let members = Membership::load(store.contents()).map_err(|error| paths.of_engine(error))?;
    membership::check_sole(
        paths,
        members,
        &log.membership_changes(store.applied().index).map_err(failed)?,
        id,
    )?;
    alarms::reject_corrupt(shared)?;
    // The driver writes to the log.
    data_dir.raise_format_for(compression).map_err(|error| directory::error(paths, error))?;
    if let Some(filter) = entry_filter(compression) {
        log.compress(filter);
    }
    replication::start_with(config, log, machine, Box::new(NoPeers)).map_err(failed)
}

/// The member has then applied and published its whole log.
fn wait_until_leader(driver: &Driver<Machine>, shared: &Shared) -> Result<(), Error> {
    while let ReadGate::Wait(waiter) = driver.reads().read_index() {
        let (done, result) = mpsc::channel();
        waiter.then(move |read| _ = done.send(read));
        match result.recv() {
            Ok(Ok(_)) => break,
            Ok(Err(replication::RejectReason::Stopped)) | Err(_) => return Err(shared.wait_for_end()),
            // The read times out during a long replay.
            Ok(Err(_)) => shared.sleep(Duration::from_millis(1))?,
        }
    }
    shared.check()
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
