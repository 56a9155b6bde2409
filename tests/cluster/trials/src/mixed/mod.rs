//! Graven and etcd members apply the same log, and must reach the same state.
//!
//! Each round has a different leader. Several clients send the twin run's requests to any member while permissions
//! change and an alarm is raised and cleared, so that some requests are rejected at apply time. In some rounds a member
//! is down and needs a snapshot afterwards. Then all members are compared, before and after a compaction.

mod requests;
mod state;
mod users;

use anyhow::ensure;
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmRequest, AlarmType, CompactionRequest};
use cluster_tests::{Client, Cluster, eventually};
use futures_util::future::join_all;
use tests::SeededRng;
use tonic::Code;

use crate::program::{Members, close_checked};

const CLIENTS: usize = 10;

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
    has_old_etcd: bool,
    rng: &'r mut SeededRng,
    revision: i64,
    compacted: i64,
    sent: usize,
    accepted: usize,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let cluster = options.members.start().await?;
    users::create(&cluster[0].client()).await?;
    let has_old_etcd = options.members.programs.iter().any(|one| one.is_etcd("3.5") || one.is_etcd("3.6"));
    let mut run = Run { cluster, has_old_etcd, rng, revision: 1, compacted: -1, sent: 0, accepted: 0 };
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
        let size = self.cluster.len();
        let leader = round % size;
        self.cluster.move_leader(leader).await?;
        let absent = (round / size).is_multiple_of(2).then(|| (leader + 1 + self.rng.below(size - 1)) % size);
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

        if with_auth {
            users::disable(root).await?;
        }
        self.revision = state::compare(&self.cluster).await?;
        self.compact(leader).await?;
        state::compare(&self.cluster).await.map(drop)
    }

    async fn send(&mut self, callers: &[Client], root: &Client, requests: usize) {
        let each = requests.div_ceil(CLIENTS);
        let clients = (0..CLIENTS).map(|_| {
            let generated = tests::twin::random_requests(self.rng.next_u64(), self.revision, self.compacted);
            let generated =
                generated.filter_map(if self.has_old_etcd { requests::for_old_etcd } else { Some });
            requests::send(generated, each, callers, root, SeededRng::new(self.rng.next_u64()))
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
