//! A process without a usable log waits until a cluster admits it, or until it may found one.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use aws_lc_rs::rand::{self, SystemRandom};
use base::threads::lock;
use net::front::http::HttpResponse;
use net::front::loops::Listener;
use peers::{Client, PageServer, Request};
use replication::Identity;
use serde::{Deserialize, Serialize};
use state::data_dir::{DataDir, DataDirError, has_wal};
use tokio::runtime::{self, Runtime};
use tracing::{info, warn};

use super::admission::{ID_IS_USED, JoinRequest};
use super::{AutoJoin, CANDIDATE_PATH, JOIN_PATH, is_same_set};
use crate::config::{Config, InitialMember};
use crate::logging::error_chain;
use crate::run::bootstrap::{self, InitialPeers, Origin, peer_queries};
use crate::run::hosting::{Hosting, Interrupted};
use crate::run::listener_tls::ListenerTls;
use crate::run::repair;
use crate::run::sockets::{Audience, Sockets};

const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between attempts is a tenth of the time waited so far, within these bounds.
const MIN_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// An unchanged reason for waiting is logged this often.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// What a waiting process says about itself.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Candidate {
    pub(super) id: u64,
    #[serde(rename = "peerURLs")]
    pub(super) peer_urls: Vec<String>,
    /// False if it has the data of a removed member.
    #[serde(rename = "isEmpty")]
    is_empty: bool,
    /// The peer URLs of the first member in its list.
    founder: Vec<String>,
}

/// What the listeners serve meanwhile.
struct Published {
    candidate: Candidate,
    reason: String,
}

struct Waiting<'a> {
    join: &'a AutoJoin,
    config: &'a Config,
    client: &'a Client,
    runtime: Runtime,
    published: Arc<Mutex<Published>>,
    removed_from: Option<u64>,
    /// The directory is created only to found a cluster, so a process that waits in vain leaves nothing behind.
    data_dir: Option<DataDir>,
}

impl AutoJoin {
    /// Blocks until this process has an identity. `None` at once if it has one on disk.
    pub(in crate::run) fn enter(
        &self,
        config: &Config,
        client: &Client,
        (sockets, tls): (&Sockets, &ListenerTls),
        hosting: &Hosting,
    ) -> Result<Option<InitialPeers>> {
        let path = &config.storage.data_dir;
        let removed_from = self.local.removed_from()?;
        if removed_from.is_none() && has_wal(path, None) {
            return Ok(None);
        }
        let data_dir = base::files::member(path).exists().then(|| DataDir::open(path, None)).transpose()?;
        data_dir.iter().for_each(|data_dir| self.local.bind(data_dir));
        if let Some(data_dir) = data_dir.as_ref().filter(|_| removed_from.is_none()) {
            if repair::in_progress(data_dir).is_some() {
                return Ok(None);
            }
            let (engine, wal) = (data_dir.engine_file(), data_dir.wal_dir().to_owned());
            ensure!(!engine.exists(), DataDirError::NoLog { engine, wal });
        }
        // A full disk fails here, before the cluster adds a learner.
        let set_aside = removed_from.map(|_| self.local.prepare_to_set_aside()).transpose()?;
        let candidate = Candidate {
            id: random_id(),
            peer_urls: config.cluster.peer_urls.clone(),
            is_empty: removed_from.is_none(),
            founder: self.listed.0[0].peer_urls.clone(),
        };
        let published = Arc::new(Mutex::new(Published { candidate, reason: "starting".to_owned() }));
        let serve = |listeners: Vec<Listener>, page: fn(&Published, &str) -> HttpResponse| {
            let published = Arc::clone(&published);
            PageServer::start(client, listeners, move |path| page(&lock(&published), path))
        };
        let _peers = serve(sockets.share(Audience::Peers, tls)?, Published::peer_page);
        let _probes = serve(sockets.share(Audience::Metrics, tls)?, Published::probe_page);
        let runtime = runtime::Builder::new_current_thread().build()?;
        let mut waiting = Waiting { join: self, config, client, runtime, published, removed_from, data_dir };
        let first = waiting.run(hosting)?;
        if let Some(dir) = set_aside {
            self.local.set_removed_data_aside(&dir)?;
        }
        Ok(Some(first))
    }
}

impl Waiting<'_> {
    fn run(&mut self, hosting: &Hosting) -> Result<InitialPeers, Interrupted> {
        let (started, mut logged) = (Instant::now(), Instant::now());
        loop {
            hosting.check()?;
            let reason = match self.attempt() {
                Ok(first) => return Ok(first),
                Err(error) => error_chain(error.as_ref()),
            };
            let previous = std::mem::replace(&mut lock(&self.published).reason, reason.clone());
            if previous != reason || logged.elapsed() >= LOG_INTERVAL {
                warn!(reason, "waiting to join a cluster");
                logged = Instant::now();
            }
            std::thread::sleep((started.elapsed() / 10).clamp(MIN_PAUSE, MAX_PAUSE));
        }
    }

    /// An error is the reason to wait.
    fn attempt(&mut self) -> Result<InitialPeers> {
        let urls = self.join.listed.urls_of_others(&self.config.name);
        let mut rejection = None;
        for reply in peer_queries::remotes(self.client, &urls, QUERY_TIMEOUT) {
            let Ok(remote) = reply.response else { continue };
            match self.join_through(&reply.url, &remote) {
                Ok(first) => return Ok(first),
                Err(error) => _ = rejection.get_or_insert(error.context(reply.url)),
            }
        }
        match rejection {
            Some(rejection) => Err(rejection),
            None => self.found().context("no member of a cluster responds"),
        }
    }

    fn join_through(&self, url: &str, remote: &peer_queries::RemoteCluster) -> Result<InitialPeers> {
        let cluster_id = remote.cluster_id;
        if let Some(former) = self.removed_from.filter(|former| *former != cluster_id) {
            bail!(
                "it is a member of cluster {cluster_id:x}, and the data directory is that of a removed member of \
                 cluster {former:x}: delete the directory to join"
            );
        }
        bootstrap::check_versions(self.config, self.client, url, remote)?;
        let Candidate { id: member_id, peer_urls, .. } = lock(&self.published).candidate.clone();
        let request = Request::post(JOIN_PATH)
            .header("X-Etcd-Cluster-ID", &format!("{cluster_id:x}"))
            .body(serde_json::to_vec(&JoinRequest { peer_urls })?);
        let response =
            self.client.request_blocking(url, request, 3 * self.config.cluster.request_timeout())?;
        match response.status {
            200 => {}
            404 => bail!("that member does not run with --auto-join"),
            status => {
                if status == ID_IS_USED {
                    lock(&self.published).candidate.id = random_id();
                }
                let text: String = String::from_utf8_lossy(&response.body).chars().take(500).collect();
                bail!("{}", text.trim());
            }
        }
        let members = peer_queries::members_from_json(&response.body)
            .filter(|members| members.iter().any(|member| member.id == member_id))
            .context("its response does not list this member")?;
        info!(member_id = format!("{member_id:x}"), through = url, "joined the cluster as a learner");
        Ok(InitialPeers { identity: Identity { cluster_id, member_id }, origin: Origin::Joiner, members })
    }

    fn found(&mut self) -> Result<InitialPeers> {
        let join = self.join;
        ensure!(self.removed_from.is_none(), "this member was removed from one, and founds no other");
        ensure!(join.position == 0, "only {} may found one", join.listed.0[0].name);
        let record = join.record.as_ref().context("this member has no --founding-record")?;
        let (holder, begun) = (self.runtime.block_on(record.read())?, join.local.founding()?);
        ensure!(
            holder.is_empty() || begun.is_some_and(|id| holder == format!("{id:x}")),
            record.used_by(&holder)
        );
        self.check_others_are_empty()?;
        if self.data_dir.is_none() {
            join.local.bind(self.data_dir.insert(DataDir::open(&self.config.storage.data_dir, None)?));
        }
        let cluster_id = begun.unwrap_or_else(random_id);
        join.local.begin_founding(cluster_id)?;
        self.runtime.block_on(record.claim(cluster_id))?;
        info!(cluster_id = format!("{cluster_id:x}"), "founding a cluster");
        // The member's id follows from the flags, because a restart must compute it again if the log is still empty.
        let mut first = bootstrap::single_member(self.config);
        first.identity.cluster_id = cluster_id;
        Ok(first)
    }

    fn check_others_are_empty(&self) -> Result<()> {
        let wanted = &self.join.listed.0[..self.runtime.block_on(self.join.wanted_count())?];
        ensure!(!wanted.is_empty(), "the StatefulSet has no replicas");
        let urls = self.join.listed.urls_of_others(&self.config.name);
        let request = Request::get(CANDIDATE_PATH);
        let replies = peer_queries::all(self.client, &urls, &request, QUERY_TIMEOUT, |response| {
            serde_json::from_slice::<Candidate>(&response.body).ok()
        });
        for (position, InitialMember { name, peer_urls }) in self.join.listed.0.iter().enumerate().skip(1) {
            let mut candidates = replies.iter().filter_map(|reply| reply.response.as_ref().ok());
            let Some(candidate) = candidates.find(|candidate| is_same_set(&candidate.peer_urls, peer_urls))
            else {
                if position >= wanted.len() {
                    continue;
                }
                let own_replies = replies.iter().filter(|reply| peer_urls.contains(&reply.url));
                let error = own_replies.filter_map(|reply| reply.response.as_ref().err()).next();
                bail!(
                    "{name} has not confirmed that it is empty: {}",
                    error.map_or("no response", |error| error)
                );
            };
            ensure!(candidate.is_empty, "{name} has the data of an earlier cluster");
            ensure!(
                is_same_set(&candidate.founder, &wanted[0].peer_urls),
                "the --initial-cluster of {name} begins with another member"
            );
        }
        Ok(())
    }
}

impl Published {
    fn peer_page(&self, path: &str) -> HttpResponse {
        match path {
            CANDIDATE_PATH => {
                HttpResponse::json(serde_json::to_vec(&self.candidate).expect("it is plain data"))
            }
            _ => HttpResponse::text(503, "waiting to join a cluster\n"),
        }
    }

    /// A restart would not help, so the process counts as live.
    fn probe_page(&self, path: &str) -> HttpResponse {
        match path {
            "/livez" => HttpResponse::text(200, "ok\n"),
            _ => HttpResponse::text(503, format!("waiting to join a cluster: {}\n", self.reason)),
        }
    }
}

fn random_id() -> u64 {
    let bytes = rand::generate(&SystemRandom::new()).expect("the system provides random bytes");
    u64::from_be_bytes(bytes.expose()).max(1)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use super::*;
    use crate::config::{Flags, Parsed};
    use crate::run::peer_links;

    const USED: &str = "was founded before";

    /// The only listed member, so it asks no peer.
    struct Founder {
        config: Config,
        join: Arc<AutoJoin>,
        client: Client,
        record: PathBuf,
        _dir: tempfile::TempDir,
    }

    impl Founder {
        fn new() -> Result<Founder> {
            let dir = tempfile::tempdir()?;
            let record = dir.path().join("record");
            let words = [
                "--auto-join".to_owned(),
                format!("--founding-record={}", record.display()),
                format!("--data-dir={}", dir.path().join("data").display()),
            ];
            let urls = ["listen-client", "advertise-client", "listen-peer", "initial-advertise-peer"]
                .map(|name| format!("--{name}-urls=http://127.0.0.1:0"));
            let Parsed::Run(flags) = Flags::parse(words.into_iter().chain(urls), [])? else {
                bail!("unexpected --help")
            };
            let config = Config::from_flags(&flags)?;
            let (join, client) =
                (AutoJoin::new(&config)?.context("it is off")?, peer_links::client(&config)?);
            Ok(Founder { config, join, client, record, _dir: dir })
        }

        /// A founder that has noted the cluster id `abc`, and has crashed with this in the record.
        fn crashed(record: &str) -> Result<Founder> {
            let founder = Founder::new()?;
            fs::create_dir_all(base::files::member(&founder.config.storage.data_dir))?;
            founder.join.local.begin_founding(0xabc)?;
            fs::write(&founder.record, record)?;
            Ok(founder)
        }

        /// Makes one attempt, which must fail.
        fn reason_to_wait(&self) -> Result<String> {
            let candidate = Candidate { id: 1, peer_urls: Vec::new(), is_empty: true, founder: Vec::new() };
            let mut waiting = Waiting {
                join: &self.join,
                config: &self.config,
                client: &self.client,
                runtime: runtime::Builder::new_current_thread().build()?,
                published: Arc::new(Mutex::new(Published { candidate, reason: String::new() })),
                removed_from: None,
                data_dir: None,
            };
            Ok(format!("{:#}", waiting.attempt().err().context("it has founded a cluster")?))
        }

        fn enter(&self) -> Result<Identity> {
            let (sockets, tls) = (Sockets::bind(&self.config)?, ListenerTls::open(&self.config)?);
            let first =
                self.join.enter(&self.config, &self.client, (&sockets, &tls), &Hosting::Standalone)?;
            Ok(first.context("it has a log")?.identity)
        }
    }

    #[test]
    fn a_missing_record_permits_no_founding() -> Result<()> {
        let founder = Founder::new()?;
        assert!(founder.reason_to_wait()?.contains("cannot read the founding record"));
        assert!(!founder.record.exists() && !founder.config.storage.data_dir.exists());
        Ok(())
    }

    #[test]
    fn a_founder_continues_after_a_crash_but_not_after_losing_its_log() -> Result<()> {
        // The record before and after the claim.
        for record in ["", "abc\n"] {
            let founder = Founder::crashed(record)?;
            let identity = founder.enter()?;
            assert_eq!(identity.cluster_id, 0xabc);
            assert_eq!(fs::read_to_string(&founder.record)?, "abc\n");

            founder.join.on_log_opened(identity, &DataDir::open(&founder.config.storage.data_dir, None)?)?;
            assert!(founder.reason_to_wait()?.contains(USED));
        }
        Ok(())
    }

    #[test]
    fn a_founder_waits_if_another_has_claimed_the_record_since_its_crash() -> Result<()> {
        let founder = Founder::crashed("def\n")?;
        assert!(founder.reason_to_wait()?.contains(USED));
        assert_eq!(fs::read_to_string(&founder.record)?, "def\n");
        Ok(())
    }
}
