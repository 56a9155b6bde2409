//! Graven and etcd members apply the same log, and must reach the same state.
//!
//! First a member of each kind joins through the other kind's snapshot, before there are any users.
//!
//! Each round has a different leader. Several clients send the twin run's requests to any member while permissions
//! change and an alarm is raised and cleared, so that some requests are rejected at apply time. In some rounds a member
//! is down and needs a snapshot afterwards. Every member then gets odd requests and invalid membership changes, and one
//! restarts with other flags. All members are compared, before and after a compaction.

mod buckets;
mod encodings;
mod membership;
mod odd_requests;
mod requests;
mod state;
pub(crate) mod users;

use anyhow::ensure;
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmRequest, AlarmType, CompactionRequest};
use cluster_tests::{Client, Cluster, eventually};
use futures_util::future::join_all;
use tests::SeededRng;
use tests::twin::Request;
use tonic::Code;

use crate::program::{Members, Program, close_checked};

const CLIENTS: usize = 10;

/// In each round, every member gets one oddly encoded write for this many ordinary requests.
const REQUESTS_PER_ODD_WRITE: usize = 20;

/// The member id in the trial's own alarms. Alarms from a corruption check name real members and are not cleared.
const ALARM_MEMBER_ID: u64 = 5;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    members: Members,
    /// Total number of requests
    #[arg(long, default_value_t = 100_000)]
    requests: usize,
    /// Requests between two compactions
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u16).range(100..))]
    round: u16,
}

struct Run<'r> {
    cluster: Cluster,
    members: &'r Members,
    /// The numbers of the voters.
    current: Vec<usize>,
    rng: &'r mut SeededRng,
    revision: i64,
    compacted: i64,
    sent: usize,
    accepted: usize,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let members = &options.members;
    let mut cluster = members.prepare()?;
    cluster.iter_mut().for_each(|member| member.set_flag(membership::NO_STRICT_CHECK));
    cluster.start().await?;
    let current = cluster.up();
    let mut run = Run { cluster, members, current, rng, revision: 1, compacted: -1, sent: 0, accepted: 0 };
    run.join_by_snapshots().await?;
    users::create(&run.cluster[run.current[0]].client()).await?;
    let rounds = options.requests.div_ceil(options.round.into());
    for round in 0..rounds {
        run.round(round, options.round.into())
            .await
            .map_err(|error| error.context(format!("in round {round}")))?;
    }
    let Run { sent, accepted, revision, .. } = run;
    println!("{sent} requests, {accepted} accepted, {revision} revisions; equal at {rounds} compactions");
    ensure!(accepted >= sent / 10, "too few requests were accepted to show anything");
    close_checked(run.cluster)
}

impl Run<'_> {
    async fn round(&mut self, round: usize, requests: usize) -> anyhow::Result<()> {
        let size = self.current.len();
        let leader = self.current[round % size];
        self.cluster.move_leader(leader).await?;
        let absent = (round / size)
            .is_multiple_of(2)
            .then(|| self.current[(round + 1 + self.rng.below(size - 1)) % size]);
        absent.iter().try_for_each(|n| self.cluster[*n].kill())?;
        let with_auth = round % 2 == 1;
        let anonymous = self.cluster[leader].client();
        let logins = if with_auth { users::enable(&anonymous).await? } else { vec![anonymous] };
        let root = &logins[0];
        let members: Vec<_> = self.cluster.up().into_iter().map(|n| self.cluster[n].client()).collect();
        let callers: Vec<_> =
            members.iter().flat_map(|member| logins.iter().map(|login| member.as_user_of(login))).collect();

        let kind = *self.rng.pick(&[AlarmType::Nospace, AlarmType::Corrupt]);
        let tenth = requests / 10;
        self.send(&callers, root, requests - 3 * tenth).await;
        tokio::join!(self.send(&callers, root, tenth), alarm(root, AlarmAction::Activate, kind)).1?;
        // The member's snapshot contains the alarm, and the permissions that the following entries depend on.
        if let Some(n) = absent {
            self.cluster[n].start()?;
            users::wait_until_caught_up(&self.cluster[n].client()).await?;
        }
        tokio::join!(self.send(&callers, root, 2 * tenth), alarm(root, AlarmAction::Deactivate, kind)).1?;
        self.send_odd(root, requests / REQUESTS_PER_ODD_WRITE).await?;

        if with_auth {
            users::disable(root).await?;
        }
        self.reject_changes_and_replay().await?;
        self.revision = self.compare().await?;
        self.compact(leader).await?;
        self.compare().await.map(drop)
    }

    fn is_graven(&self, member: usize) -> bool {
        self.members.program_of(&self.cluster[member]).is_graven()
    }

    fn has(&self, is_match: impl Fn(&Program) -> bool) -> bool {
        self.members.programs.iter().any(is_match)
    }

    /// Auth must be disabled and all clients idle. Returns a revision at which the hashes were equal.
    async fn compare(&self) -> anyhow::Result<i64> {
        for member in self.current.iter().map(|n| &self.cluster[*n]) {
            ensure!(member.is_running(), "VIOLATION: {} has ended", member.name());
        }
        let clients: Vec<_> = self.current.iter().map(|n| self.cluster[*n].client()).collect();
        let revision = state::compare(&clients).await?;
        buckets::compare(&clients).await.map(|()| revision)
    }

    /// The twin run's requests, without those on which this cluster's etcd members are known to disagree.
    fn generate(&mut self) -> impl Iterator<Item = Request> + use<> {
        let has_old_etcd = self.has(|one| one.is_etcd("3.5") || one.is_etcd("3.6"));
        let has_outdated_etcd = self.has(Program::is_outdated_etcd);
        tests::twin::random_requests(self.rng.next_u64(), self.revision, self.compacted)
            .filter_map(if has_old_etcd { requests::for_old_etcd } else { Some })
            .map(if has_outdated_etcd { requests::for_outdated_etcd } else { std::convert::identity })
    }

    /// Sends extreme requests and this many oddly encoded writes to each member, as root.
    async fn send_odd(&mut self, root: &Client, writes: usize) -> anyhow::Result<()> {
        // A member that lags rejects all writes at once. The login follows, because a snapshot invalidates tokens.
        for n in &self.current {
            users::wait_until_caught_up(&self.cluster[*n].client()).await?;
        }
        let root = eventually("root logs in", async || users::as_root(root).await).await?;
        let mut clients = Vec::new();
        for n in self.current.clone() {
            let encoded =
                self.generate().filter_map(|request| odd_requests::oddly_encoded(&request, self.rng));
            let mut calls: Vec<_> = encoded.take(writes).collect();
            calls.extend(odd_requests::extremes(self.rng));
            if self.is_graven(n) {
                calls.extend(odd_requests::fatal_to_etcd(self.has(|one| one.is_etcd("3.5"))));
            }
            clients.push(odd_requests::send(self.cluster[n].client().as_user_of(&root), calls));
        }
        let accepted = join_all(clients).await;
        ensure!(!accepted.contains(&0), "a member accepted none of the odd requests: {accepted:?}");
        Ok(())
    }

    async fn send(&mut self, callers: &[Client], root: &Client, requests: usize) {
        let each = requests.div_ceil(CLIENTS);
        let clients = (0..CLIENTS).map(|_| {
            requests::send(self.generate(), each, callers, root, SeededRng::new(self.rng.next_u64()))
        });
        self.accepted += join_all(clients).await.iter().sum::<usize>();
        self.sent += each * CLIENTS;
    }

    async fn compact(&mut self, member: usize) -> anyhow::Result<()> {
        self.compacted = (self.revision - self.rng.between(1, 30)).max(self.compacted).max(1);
        let request = CompactionRequest { revision: self.compacted, physical: true };
        eventually("a compaction", async || match self.cluster[member].client().kv().compact(request).await {
            Err(status) if status.code() != Code::OutOfRange => Err(status.into()),
            _ => Ok(()),
        })
        .await
    }
}

async fn alarm(root: &Client, action: AlarmAction, kind: AlarmType) -> anyhow::Result<()> {
    let request = AlarmRequest { action: action.into(), member_id: ALARM_MEMBER_ID, alarm: kind.into() };
    eventually("an alarm changes", async || {
        users::as_root(root).await?.maintenance().alarm(request).await?;
        Ok(())
    })
    .await
}
