//! `--adopt-etcd-data`: converts etcd's directory in place before the member opens it.
//!
//! Such a member goes on reporting the cluster's version. Otherwise the cluster version would rise when the last etcd
//! leaves, and the old etcd could no longer start.

use std::borrow::Cow;
use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use anyhow::{Context as _, Result, ensure};
use base::files::{Contents, OsDisk};
use base::text::Progress;
use etcd_store::convert::{Directories, Release, Takeover, reported_version_file};
use net::front::loops::Loops;
use replication::Identity;
use state::data_dir::DataDir;
use tracing::{info, warn};

use super::bootstrap::{self, InitialPeers, Origin, peer_queries};
use super::hosting::Hosting;
use super::listener_tls::ListenerTls;
use super::sockets::{self, Sockets};
use crate::config::{self, Config, MemberSource};
use crate::services::ConversionProbes;
use crate::version::{ETCD_VERSION, version_in};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// The peers of a joining member may be starting too. They are asked for this long, with this pause.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
const JOIN_PAUSE: Duration = Duration::from_millis(500);

/// Undoes an interrupted conversion, and converts etcd's directory if the flag is set. Returns the configuration with
/// the version to report.
pub(super) fn prepare<'c>(
    config: &'c Config,
    client: &peers::Client,
    (sockets, listener_tls): (&Sockets, &ListenerTls),
    hosting: &Hosting,
) -> Result<Cow<'c, Config>> {
    let (data_dir, wal_dir) = (&config.storage.data_dir, config.storage.wal_dir.as_deref());
    let dirs = Directories::new(data_dir, wal_dir);
    if dirs.recover(&OsDisk).context("cannot recover from an interrupted conversion")? {
        warn!(data_dir = %data_dir.display(), "cleaned up after an interrupted conversion");
    }
    if config.storage.adopt_etcd_data && matches!(Contents::of(data_dir, wal_dir), Ok(Contents::Etcd { .. }))
    {
        let counters = Arc::new(net::front::Counters::new(1));
        let listeners = sockets.share_for_probes(listener_tls)?;
        let _probes = Loops::prepare(1).start(
            sockets::options(config),
            listeners,
            Arc::new(ConversionProbes),
            counters,
        )?;
        adopt(config, client, &dirs, hosting)
            .with_context(|| format!("cannot take over etcd's data in {}", data_dir.display()))?;
    } else if let replaced @ [_, ..] = &dirs.replaced()[..] {
        info!(
            path = list(replaced),
            "files from before a conversion are kept; remove them to free their space"
        );
    }
    with_kept_version(config)
}

fn adopt(config: &Config, client: &peers::Client, dirs: &Directories, hosting: &Hosting) -> Result<()> {
    let started = Instant::now();
    let mut takeover = Takeover::open(dirs)?;
    takeover.handles_signals = !hosting.is_embedded();
    let (identity, total_bytes) = (takeover.directory.identity(), takeover.database_bytes());
    let others = takeover.state.members.iter().filter(|member| member.id != identity.member_id);
    let mut urls: Vec<_> = others.flat_map(|member| member.peer_urls.clone()).collect();
    if takeover.directory.is_joining() {
        let first = peers_of_joiner(config, client, identity, urls, hosting)?;
        urls = first.peer_urls_of_others();
        takeover.first_peers = Some(first.encode()?);
    }
    bootstrap::reject_outdated(
        &config.cluster,
        client,
        identity.cluster_id,
        &urls,
        2 * config.cluster.election,
    )?;
    if takeover.release.is_none() {
        if let Some(release) = release_of_peers(client, &urls, 2 * config.cluster.election) {
            takeover = takeover.with_release_of_peers(release);
        }
        warn!(
            assumed_version = %takeover.reported,
            "etcd's files have no cluster version; --reported-version replaces the assumed one"
        );
    }
    if takeover.directory.has_lost_database() {
        warn!("etcd's database is missing or empty; applying its whole log");
    }
    if takeover.directory.has_v2_keys() {
        warn!("etcd has keys of the v2 API, which are not taken over; they remain only in member/replaced");
    }
    if let Some(torn) = takeover.directory.torn_tail() {
        warn!(
            name: "starting",
            path = %torn.path.display(),
            offset = torn.offset,
            "dropping a torn, unacknowledged write of etcd's"
        );
    }
    let state = &takeover.state;
    if takeover.directory.is_ahead_of_log() {
        warn!(
            applied_index = state.applied.index,
            "etcd's log ends before its database; continuing from the database"
        );
    }
    info!(
        member_id = %format_args!("{:x}", identity.member_id),
        cluster_id = %format_args!("{:x}", identity.cluster_id),
        cluster_version = takeover.release.map(|release| release.to_string()),
        term = state.hard_state.term,
        vote = %format_args!("{:x}", state.hard_state.vote),
        applied_index = state.applied.index,
        commit_index = state.hard_state.commit,
        last_index = state.applied.index + state.entries.len() as u64,
        total_bytes,
        "taking over etcd's data"
    );
    let progress = RefCell::new(Progress::new(total_bytes, Instant::now()).from_the_start(PROGRESS_INTERVAL));
    let replaced = takeover.run(config.storage.segment_bytes, &|read_bytes| {
        if let Some(report) = progress.borrow_mut().poll(read_bytes, Instant::now()) {
            info!(read_bytes, total_bytes, time_left = report.time_left(), "converting etcd's database");
        }
    })?;
    info!(took = ?started.elapsed(), etcd_files = list(&replaced), "took over etcd's data");
    Ok(())
}

/// Asks the members that the directory or `--initial-cluster` names for the member list.
fn peers_of_joiner(
    config: &Config,
    client: &peers::Client,
    identity: Identity,
    mut urls: Vec<String>,
    hosting: &Hosting,
) -> Result<InitialPeers> {
    if let MemberSource::Listed(Ok(listed)) = &config.cluster.bootstrap.source {
        urls.extend(listed.urls_of_others(&config.name));
    }
    let Identity { cluster_id, member_id } = identity;
    let unfinished = format!("member {member_id:x} has not finished joining");
    ensure!(!urls.is_empty(), "{unfinished}: name its peers in --initial-cluster");
    info!(?urls, "this member has not finished joining; asking its peers for the member list");
    let deadline = Instant::now() + JOIN_TIMEOUT;
    loop {
        hosting.check()?;
        let replies = peer_queries::remotes(client, &urls, 2 * config.cluster.election);
        let mut remotes = replies.into_iter().filter_map(|reply| reply.response.ok());
        if let Some(remote) =
            remotes.find(|one| one.cluster_id == cluster_id && one.member(member_id).is_some())
        {
            return Ok(InitialPeers { identity, origin: Origin::Joiner, members: remote.members });
        }
        let urls = urls.join(",");
        ensure!(
            Instant::now() < deadline,
            "{unfinished}, and none of {urls} lists it: start them, or add it again"
        );
        std::thread::sleep(JOIN_PAUSE);
    }
}

/// The cluster version, if a peer responds and knows it.
fn release_of_peers(client: &peers::Client, urls: &[String], limit: Duration) -> Option<Release> {
    let replies = peer_queries::all(client, urls, &peers::Request::get("/version"), limit, |response| {
        Some(Release::parse(&version_in(response, "etcdcluster")?))
    });
    replies.into_iter().filter_map(|reply| reply.response.ok()?).max()
}

fn list(dirs: &[PathBuf]) -> String {
    dirs.iter().map(|dir| dir.display().to_string()).collect::<Vec<_>>().join(",")
}

fn with_kept_version(config: &Config) -> Result<Cow<'_, Config>> {
    if config.cluster.has_reported_version || config.membership.version != ETCD_VERSION {
        return Ok(Cow::Borrowed(config));
    }
    let file = reported_version_file(&config.storage.data_dir);
    let text = match fs::read(&file) {
        // Opening the data directory reports what is wrong with it.
        Err(_) if !file.exists() => return Ok(Cow::Borrowed(config)),
        read => read.with_context(|| format!("cannot read {}", file.display()))?,
    };
    let version = config::reported_version(String::from_utf8_lossy(&text).trim()).ok();
    let version =
        version.with_context(|| format!("{} is corrupt; set --reported-version", file.display()))?;
    if version != ETCD_VERSION {
        info!(
            version,
            "reporting the version of the etcd that this member replaced; --reported-version changes it"
        );
    }
    let mut config = config.clone();
    config.membership.version = version;
    Ok(Cow::Owned(config))
}

/// Records a new `--reported-version` once the member is ready, so that it still holds when the flag is removed.
pub(super) fn keep_version(config: &Config, data_dir: &DataDir) {
    let (file, version) = (reported_version_file(&config.storage.data_dir), &config.membership.version);
    let keep = || {
        let file = data_dir.member().resolve(&file)?;
        let kept = config::reported_version(String::from_utf8_lossy(&fs::read(&file)?).trim());
        match kept.as_ref() == Ok(version) {
            true => Ok(()),
            false => base::files::write_atomic(&file, format!("{version}\n").as_bytes()),
        }
    };
    if let Err(error) = keep()
        && error.kind() != io::ErrorKind::NotFound
    {
        warn!(%error, path = %file.display(), "cannot record the reported version");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Flags, Parsed};
    use crate::run::hosting::{EmbeddedState, Interrupted};
    use crate::run::peer_links;

    #[test]
    fn a_stop_ends_the_wait_for_the_peers_of_a_joining_member() {
        let Ok(Parsed::Run(flags)) = Flags::parse(["--name=joiner".to_owned()], []) else {
            panic!("rejected")
        };
        let config = Config::from_flags(&flags).unwrap();
        let (client, dir) = (peer_links::client(&config).unwrap(), tempfile::tempdir().unwrap());
        let urls = vec![format!("unix://{}/absent", dir.path().display())];
        let state = Arc::<EmbeddedState>::default();
        state.request_stop();
        let identity = Identity { cluster_id: 7, member_id: 1 };
        let error =
            peers_of_joiner(&config, &client, identity, urls, &Hosting::Embedded(state)).err().unwrap();
        assert!(error.is::<Interrupted>(), "{error:#}");
    }
}
