//! Clients that keep a cluster busy and record all requests and responses.

mod errors;
mod keys;
mod leases;
mod proxied;
mod session;
mod watches;
mod wire;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use api::etcdserverpb::LeaseLeasesRequest;
use cluster_tests::{Client, Cluster, eventually};
pub(crate) use errors::is_outage;
use harness::test_support::TIMEOUT;
pub(crate) use leases::TTL;
use session::Session;
use tests::SeededRng;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tonic::Status;

use crate::check;
use crate::history::{Call, History, KeyRange, Notification, Op, Outcome, Request, Response, Timestamp};
use crate::program::Program;

/// The maximum calls per second of one client.
const CLIENT_RATE: u32 = 50;
const LEASE_CLIENTS: usize = 8;
const LATE_CLIENTS: usize = 6;
const LOCK_CLIENTS: usize = 3;

/// The state that all clients share. They run on one thread.
struct Shared {
    began: Instant,
    has_etcd: bool,
    members: RefCell<BTreeMap<usize, Client>>,
    history: RefCell<History>,
    errors: RefCell<errors::Errors>,
    stopping: Cell<bool>,
    /// The final revision, once it is known. Watchers continue until they reach it.
    last: Cell<i64>,
}

impl Shared {
    fn record_call(
        &self,
        member: usize,
        began: Timestamp,
        request: Request,
        result: &Result<Response, Status>,
    ) {
        let outcome =
            result.as_ref().map_or_else(errors::outcome, |response| Outcome::Succeeded(response.clone()));
        let call = Call { member, began, ended: self.began.elapsed(), request, outcome };
        self.history.borrow_mut().calls.push(call);
    }
}

/// Four kinds of clients at once, with watchers and compaction.
pub(crate) struct Traffic {
    shared: Rc<Shared>,
    writers: JoinSet<()>,
    watchers: JoinSet<()>,
}

impl Traffic {
    /// Offers about `rate` calls per second to an empty cluster of these binaries.
    pub(crate) fn start(cluster: &Cluster, programs: &[Program], rng: &mut SeededRng, rate: u32) -> Self {
        let has_etcd = !programs.iter().all(Program::is_graven);
        let Self { shared, mut writers, mut watchers } = Self::start_keys(cluster, has_etcd, rng, rate);
        let mut session = || Session::new(shared.clone(), SeededRng::new(rng.next_u64()));
        for _ in 0..LEASE_CLIENTS {
            writers.spawn_local(leases::leases(session()));
        }
        for _ in 0..LATE_CLIENTS {
            writers.spawn_local(leases::late_renewals(session()));
        }
        for _ in 0..LOCK_CLIENTS {
            writers.spawn_local(leases::locks(session()));
        }
        writers.spawn_local(keys::compactions(session()));
        for _ in 0..3 {
            watchers.spawn_local(watches::long_lived(session()));
            watchers.spawn_local(watches::short_lived(session()));
        }
        Self { shared, writers, watchers }
    }

    /// Like [`Traffic::start`] for Graven, with only the key-value clients and the watcher that records the log.
    pub(crate) fn start_with_keys_only(cluster: &Cluster, rng: &mut SeededRng, rate: u32) -> Self {
        Self::start_keys(cluster, false, rng, rate)
    }

    fn start_keys(cluster: &Cluster, has_etcd: bool, rng: &mut SeededRng, rate: u32) -> Self {
        let shared = Rc::new(Shared {
            began: Instant::now(),
            history: RefCell::new(History { began: Some(SystemTime::now()), ..History::default() }),
            has_etcd,
            members: RefCell::new(cluster.up().into_iter().map(|n| (n, cluster[n].client())).collect()),
            errors: RefCell::default(),
            stopping: Cell::new(false),
            last: Cell::new(i64::MAX),
        });
        let mut session = || Session::new(shared.clone(), SeededRng::new(rng.next_u64()));
        let (mut writers, mut watchers) = (JoinSet::new(), JoinSet::new());
        for _ in 0..rate.div_ceil(2 * CLIENT_RATE) {
            writers.spawn_local(keys::registers(session()));
            writers.spawn_local(keys::kubernetes(session()));
        }
        watchers.spawn_local(watches::log(session()));
        Self { shared, writers, watchers }
    }

    /// Sends one more request to this member, and records it like those of the clients.
    pub(crate) async fn call_at(&self, member: usize, request: Request) -> Result<Response, Status> {
        let (client, began) = (self.shared.members.borrow()[&member].clone(), self.shared.began.elapsed());
        let result = wire::send(&client, &request).await;
        self.shared.record_call(member, began, request, &result);
        result
    }

    /// Clients use this member from now on.
    pub(crate) fn include(&self, cluster: &Cluster, member: usize) {
        self.shared.members.borrow_mut().insert(member, cluster[member].client());
    }

    /// Clients send nothing new to this member.
    pub(crate) fn exclude(&self, member: usize) {
        self.shared.members.borrow_mut().remove(&member);
    }

    /// The number of calls and streams so far that failed because a member or the leader was away.
    pub(crate) fn outage_errors(&self) -> usize {
        self.shared.errors.borrow().outages
    }

    /// The number of writes that this member has acknowledged so far.
    pub(crate) fn writes_at(&self, member: usize) -> usize {
        self.shared
            .history
            .borrow()
            .calls
            .iter()
            .filter(|call| call.member == member && call.written().is_some())
            .count()
    }

    /// Waits until 100 more writes have been acknowledged.
    pub(crate) async fn wait_for_writes(&self) -> anyhow::Result<()> {
        let before = self.shared.history.borrow().calls.len();
        eventually("clients write", async || {
            let written =
                self.shared.history.borrow().calls[before..].iter().filter_map(|call| call.written()).count();
            ensure!(written >= 100, "{written} writes; errors so far:{}", self.shared.errors.borrow());
            Ok(())
        })
        .await
    }

    /// Stops the traffic on a healthy cluster and checks the history. Returns the errors that the clients received.
    pub(crate) async fn finish_and_check(self, cluster: &Cluster) -> anyhow::Result<errors::Errors> {
        Ok(self.finish(cluster).await?.1)
    }

    /// Like [`Traffic::finish_and_check`], and returns the history too.
    pub(crate) async fn finish(mut self, cluster: &Cluster) -> anyhow::Result<(History, errors::Errors)> {
        self.wait_for_writes().await?;
        self.shared.stopping.set(true);
        let duration = self.shared.began.elapsed();
        std::mem::take(&mut self.writers).join_all().await;
        self.shared.last.set(wait_until_idle(cluster).await?);
        timeout(TIMEOUT, self.watchers.join_all())
            .await
            .context("a watcher never gets to the last revision")?;
        let mut history = self.shared.history.take();
        for n in cluster.up() {
            let (client, all) = (cluster[n].client(), Op::get(KeyRange::ALL).into());
            let all =
                eventually("a member lists its keys", async || Ok(wire::send(&client, &all).await?)).await?;
            history.contents.push((n, all.found.concat()));
        }
        let errors = self.shared.errors.take();
        println!("{}{errors}", summary(&history, duration));
        let violations: Vec<_> = check::violations(&history).iter().map(ToString::to_string).collect();
        ensure!(violations.is_empty(), "{}", violations.join("\n"));
        Ok((history, errors))
    }
}

/// Waits until the store no longer changes. Returns the final revision.
async fn wait_until_idle(cluster: &Cluster) -> anyhow::Result<i64> {
    for n in cluster.up() {
        let client = cluster[n].client();
        eventually(&format!("all leases run out on m{n}"), async || {
            // A write without effect, ordered after all proposals that this member has yet to forward.
            wire::send(&client, &Op::Delete(KeyRange::Key("nothing".into())).into()).await?;
            let left = client.lease().lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases;
            ensure!(left.is_empty(), "there are {left:?}");
            Ok(())
        })
        .await?;
    }
    cluster.converged().await
}

fn summary(history: &History, duration: Duration) -> String {
    let succeeded = history.calls.iter().filter(|call| matches!(call.outcome, Outcome::Succeeded(_))).count();
    let events = history.watches.iter().flat_map(|watch| &watch.notifications).map(|(_, notification)| {
        match notification {
            Notification::Changes(changes) => changes.len(),
            Notification::Progress(_) | Notification::Compacted(_) => 0,
        }
    });
    format!(
        "{succeeded} of {} calls answered in {duration:.0?} ({:.0} a second); {} revisions, {} events, {} leases, \
         {} locks, {} hashes",
        history.calls.len(),
        succeeded as f64 / duration.as_secs_f64(),
        history.log.len(),
        events.sum::<usize>(),
        history.leases.len(),
        history.lock_grants.len(),
        history.hashes.len(),
    )
}
