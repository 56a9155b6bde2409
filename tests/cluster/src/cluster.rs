//! A cluster as a whole: finding the leader and comparing the members.

use std::fs;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use api::etcdserverpb::{HashKvRequest, MoveLeaderRequest};
use net::tls::testing::{TestCa, client_config};
use tokio::time::timeout;
use tokio_rustls::rustls::{ClientConfig, DEFAULT_VERSIONS};

use crate::member::Shared;
use crate::reaper::Reaper;
use crate::{Member, Network, Plan, WITNESS, eventually};

const LOG_LINES_SHOWN: usize = 30;

/// One round of the leader search skips a member that does not respond within this time.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Dereferences to a slice of all members, including stopped and removed ones.
#[derive(Debug)]
pub struct Cluster {
    members: Vec<Member>,
    shared: Arc<Shared>,
}

impl Plan {
    /// Assigns ports, a directory and flags to each member, without starting any.
    pub fn prepare(self) -> anyhow::Result<Cluster> {
        Cluster::prepare(self)
    }

    /// Starts all members and waits until they are ready.
    pub async fn start(self) -> anyhow::Result<Cluster> {
        let mut cluster = self.prepare()?;
        cluster.start().await?;
        Ok(cluster)
    }
}

impl Cluster {
    fn prepare(mut plan: Plan) -> anyhow::Result<Self> {
        let keep = std::env::var_os("GRAVEN_KEEP").is_some();
        let parent = plan.storage.parent_dir();
        let dir =
            tempfile::Builder::new().prefix("graven-cluster-").disable_cleanup(keep).tempdir_in(parent)?;
        if plan.peer_tls {
            plan.flags.splice(..0, write_certificates(dir.path())?);
        }
        let mut client_tls = None;
        if plan.client_tls {
            let (flags, config) = write_client_certificates(dir.path())?;
            plan.flags.splice(..0, flags);
            client_tls = Some(config);
        }
        let shared =
            Arc::new(Shared { plan, client_tls, reaper: Reaper::start()?, network: Network::default(), dir });
        let mut cluster = Self { members: Vec::new(), shared: shared.clone() };
        for program in &shared.plan.programs {
            cluster.prepare_member(program)?;
        }
        let flag = format!("--initial-cluster={}", cluster.initial_cluster(0..cluster.len()));
        cluster.iter_mut().for_each(|member| member.set_flag(&flag));
        Ok(cluster)
    }

    /// Creates one more member and returns its number. It is not started, not added and has no `--initial-cluster`.
    pub fn prepare_member(&mut self, program: &Path) -> anyhow::Result<usize> {
        self.members.push(Member::new(self.shared.clone(), self.len(), program)?);
        Ok(self.len() - 1)
    }

    /// The value of `--initial-cluster` that names these members.
    pub fn initial_cluster(&self, members: impl IntoIterator<Item = usize>) -> String {
        let named = members.into_iter().map(|n| format!("{}={}", self[n].name(), self[n].peer_url()));
        named.collect::<Vec<_>>().join(",")
    }

    /// Starts every member that is not running, and waits until all are ready.
    pub async fn start(&mut self) -> anyhow::Result<()> {
        self.iter_mut().filter(|member| !member.is_running()).try_for_each(Member::start)?;
        for member in self.iter() {
            member.ready().await?;
        }
        Ok(())
    }

    /// The cluster's private directory. Tests may put files there.
    pub fn dir(&self) -> &Path {
        self.shared.dir.path()
    }

    /// The links between the members.
    ///
    /// # Panics
    /// Without [`Plan::proxied`].
    pub fn network(&self) -> &Network {
        assert!(self.shared.plan.proxied, "this cluster has no proxies");
        &self.shared.network
    }

    /// Opens a proxy in front of the store of a witness, and returns its address. With [`Plan::proxied`], its links can
    /// be cut as those of [`WITNESS`].
    pub fn proxy_for_witness(&self, store: SocketAddr, round_trip: Duration) -> anyhow::Result<SocketAddr> {
        self.shared.network.set_distance(WITNESS, round_trip);
        Ok(self.shared.network.proxy(WITNESS, store)?)
    }

    /// The members that are running and not paused.
    pub fn up(&self) -> Vec<usize> {
        (0..self.len()).filter(|n| self[*n].is_up()).collect()
    }

    /// Waits for a leader that a quorum confirms.
    pub async fn leader(&self) -> anyhow::Result<usize> {
        eventually("a leader is elected", async || {
            for n in self.up() {
                if let Ok(Ok(true)) = timeout(STATUS_TIMEOUT, is_leader(&self[n])).await {
                    return Ok(n);
                }
            }
            bail!("none of {:?} is the leader", self.up())
        })
        .await
    }

    /// The first follower that is up.
    pub async fn follower(&self) -> anyhow::Result<usize> {
        let leader = self.leader().await?;
        self.up().into_iter().find(|n| *n != leader).context("only the leader is up")
    }

    /// Transfers leadership to a member.
    pub async fn move_leader(&self, to: usize) -> anyhow::Result<()> {
        let request = MoveLeaderRequest { target_id: self[to].id().await? };
        eventually(&format!("m{to} becomes the leader"), async || {
            self[self.leader().await?].client().maintenance().move_leader(request).await?;
            Ok(())
        })
        .await
    }

    /// Puts a key at the leader, retrying until it is acknowledged. Returns the revision.
    pub async fn put(&self, key: &str, value: &str) -> anyhow::Result<i64> {
        eventually("a put", async || Ok(self[self.leader().await?].client().put(key, value).await?)).await
    }

    /// Waits until all members that are up have the same revision, and voters and replicas the same hash. Returns the
    /// revision.
    pub async fn converged(&self) -> anyhow::Result<i64> {
        let clients: Vec<_> = self.up().into_iter().map(|n| (&self[n], self[n].client())).collect();
        eventually("the members converge", async || {
            let (mut revisions, mut hashes) = (Vec::new(), Vec::new());
            for (member, client) in &clients {
                let status = client.status().await?;
                revisions.push(status.header.unwrap_or_default().revision);
                if !status.is_learner || member.has_replica_flag() {
                    let hash =
                        client.maintenance().hash_kv(HashKvRequest { revision: 0 }).await?.into_inner();
                    hashes.push((hash.compact_revision, hash.hash));
                }
            }
            ensure!(revisions.iter().all(|own| *own == revisions[0]), "their revisions are {revisions:?}");
            ensure!(
                hashes.iter().all(|own| *own == hashes[0]),
                "their compactions and hashes are {hashes:?}"
            );
            revisions.first().copied().context("no member is up")
        })
        .await
    }

    /// Stops the cluster without printing its logs.
    pub fn close(mut self) {
        self.members.clear();
    }
}

async fn is_leader(member: &Member) -> anyhow::Result<bool> {
    let client = member.client();
    let status = client.status().await?;
    Ok(status.leader == status.header.unwrap_or_default().member_id && client.members().await.is_ok())
}

fn write_certificates(dir: &Path) -> anyhow::Result<[String; 4]> {
    let ca = TestCa::new();
    fs::write(dir.join("ca.crt"), ca.pem())?;
    ca.identity("peer").write(dir, "peer");
    let dir = dir.display();
    Ok([
        format!("--peer-trusted-ca-file={dir}/ca.crt"),
        format!("--peer-cert-file={dir}/peer.crt"),
        format!("--peer-key-file={dir}/peer.key"),
        "--peer-client-cert-auth=true".to_owned(),
    ])
}

fn write_client_certificates(dir: &Path) -> anyhow::Result<([String; 4], Arc<ClientConfig>)> {
    let ca = TestCa::new();
    fs::write(dir.join("client-ca.crt"), ca.pem())?;
    ca.identity("server").write(dir, "server");
    let dir = dir.display();
    let flags = [
        format!("--trusted-ca-file={dir}/client-ca.crt"),
        format!("--cert-file={dir}/server.crt"),
        format!("--key-file={dir}/server.key"),
        "--client-cert-auth=true".to_owned(),
    ];
    Ok((flags, Arc::new(client_config(&[&ca], Some(&ca.identity("root")), DEFAULT_VERSIONS))))
}

impl Deref for Cluster {
    type Target = [Member];

    fn deref(&self) -> &[Member] {
        &self.members
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut [Member] {
        &mut self.members
    }
}

impl Drop for Cluster {
    #[allow(clippy::print_stderr, reason = "the test harness shows it if the test fails")]
    fn drop(&mut self) {
        for member in &self.members {
            let log = member.log();
            let lines: Vec<_> = log.lines().collect();
            let exited = member.exit_status().map(|status| format!(", exited on its own: {status}"));
            eprintln!(
                "--- {} in {}{}",
                member.program.display(),
                member.dir().display(),
                exited.unwrap_or_default()
            );
            eprintln!("{}", lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n"));
        }
    }
}
