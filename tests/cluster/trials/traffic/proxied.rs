//! Watchers behind a proxy: a current one, a late one, a slow one, one that leaves, and one that a compaction cancels.
//!
//! etcd's proxy does not answer progress requests, so each watcher reads up to a put of its own range.

use std::net::SocketAddr;

use anyhow::{Context, ensure};
use api::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, WatchRequest, WatchResponse,
};
use bytes::Bytes;
use cluster_tests::{Client, eventually};
use harness::test_support::{TIMEOUT, half_compressible};
use tests::SeededRng;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Streaming;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;

use super::watches::{create_request, notification};
use super::{Shared, Traffic};
use crate::history::{EMPTY, KeyRange, Notification, Op, Watch, WatchOptions};

const BLOBS: &str = "/blob/";
/// Together they exceed the smallest budget for responses.
const BLOB_COUNT: usize = 60;
const BLOB_BYTES: usize = 300_000;

struct Watcher<'t> {
    name: &'static str,
    shared: &'t Shared,
    /// Its position in the history.
    at: usize,
    next: i64,
    /// A cancellation, or the end of the stream, has told it that no more events come.
    has_ended: bool,
    responses: Streaming<WatchResponse>,
    _requests: mpsc::Sender<WatchRequest>,
}

impl Watcher<'_> {
    /// Reads until it has the events of `revision`, or has ended.
    async fn read_to(&mut self, revision: i64) -> anyhow::Result<()> {
        while !self.has_ended && self.next <= revision {
            let Ok(result) = timeout(TIMEOUT, self.responses.message()).await else {
                anyhow::bail!("the {} watcher waits at revision {}, and is not told", self.name, self.next);
            };
            let response = result.ok().flatten();
            self.has_ended = response.as_ref().is_none_or(|response| response.canceled);
            if let Some(notification) = response.and_then(notification) {
                self.next = self.next.max(notification.next());
                let timed = (self.shared.began.elapsed(), notification);
                self.shared.history.borrow_mut().watches[self.at].notifications.push(timed);
            }
        }
        Ok(())
    }
}

impl Traffic {
    /// Writes large values, deletes them in one revision and compacts, under watchers behind `proxy`.
    pub(crate) async fn watch_through(
        &self,
        proxy: SocketAddr,
        round: u32,
        rng: &mut SeededRng,
    ) -> anyhow::Result<()> {
        let (member, client) = {
            let members = self.shared.members.borrow();
            let (member, client) = members.iter().nth(rng.below(members.len())).context("no member is up")?;
            (*member, client.clone())
        };
        let lease = client.lease().lease_grant(LeaseGrantRequest { id: 0, ttl: 3600 }).await?.into_inner().id;
        let result = self.watch_blobs(proxy, (member, &client), round, lease, rng).await;
        if result.is_err() {
            // The history is checked only once all leases have ended.
            _ = client.lease().lease_revoke(LeaseRevokeRequest { id: lease }).await;
        }
        result
    }

    async fn watch_blobs(
        &self,
        proxy: SocketAddr,
        (member, client): (usize, &Client),
        round: u32,
        lease: i64,
        rng: &mut SeededRng,
    ) -> anyhow::Result<()> {
        let put = async |name: &str, value: Vec<u8>, lease| {
            let key = Bytes::from(format!("{BLOBS}{round}/{name}"));
            let put = Op::Put { key, value: value.into(), lease };
            let put = async || Ok(self.call_at(member, put.clone().into()).await?.revision);
            eventually("a put succeeds", put).await
        };
        let open = async |name, keys, start, with_previous| {
            let options = WatchOptions { keys, with_previous, without_deletes: false };
            self.open_watcher(name, proxy, options, start).await
        };
        let key = |name: &str| KeyRange::Key(format!("{BLOBS}{round}/{name}").into());
        let blobs = || KeyRange::Prefix(BLOBS);

        let start = put("first", Vec::new(), 0).await?;
        let mut current = open("current", blobs(), start, true).await?;
        let mut slow = open("slow", blobs(), start, false).await?;
        let mut other = open("other", key("last"), start, false).await?;
        for number in 0..BLOB_COUNT {
            let revision = put(&number.to_string(), half_compressible(BLOB_BYTES), lease).await?;
            current.read_to(revision).await?;
        }

        let mut late = open("late", blobs(), start + rng.between(0, 20), false).await?;
        let mut leaving = open("leaving", blobs(), start, false).await?;
        leaving.read_to(start + rng.between(0, 20)).await?;
        drop(leaving);
        late.read_to(put("middle", Vec::new(), 0).await?).await?;

        client.lease().lease_revoke(LeaseRevokeRequest { id: lease }).await?;
        let last = put("last", Vec::new(), 0).await?;
        let is_logged = async || {
            ensure!(EMPTY + self.shared.history.borrow().log.len() as i64 >= last, "not yet");
            Ok(())
        };
        eventually("the log has the round", is_logged).await?;
        self.shared.history.borrow_mut().compactions.push((self.shared.began.elapsed(), last));
        client.kv().compact(CompactionRequest { revision: last, physical: false }).await?;
        for watcher in [&mut current, &mut late, &mut other, &mut slow] {
            watcher.read_to(last).await?;
            println!(
                "round {round}, the {} watcher: {}",
                watcher.name,
                if watcher.has_ended { "told" } else { "complete" }
            );
        }

        // The proxy's member may not have applied the compaction yet.
        eventually("a watcher of compacted history is canceled", async || {
            let mut canceled = open("canceled", key("first"), start, false).await?;
            canceled.read_to(start).await?;
            let history = self.shared.history.borrow();
            let notifications = &history.watches[canceled.at].notifications;
            ensure!(
                matches!(notifications[..], [(_, Notification::Compacted(_))]),
                "it got {notifications:?}"
            );
            Ok(())
        })
        .await
    }

    /// Each watcher has a connection of its own.
    async fn open_watcher(
        &self,
        name: &'static str,
        proxy: SocketAddr,
        options: WatchOptions,
        start: i64,
    ) -> anyhow::Result<Watcher<'_>> {
        let (requests, queue) = mpsc::channel(1);
        requests.send(create_request(&options, start)).await?;
        let client = Client::with_stream_windows(proxy);
        let mut responses = client.watch().watch(ReceiverStream::new(queue)).await?.into_inner();
        let created = timeout(TIMEOUT, responses.message()).await??;
        ensure!(created.as_ref().is_some_and(|created| !created.canceled), "the {name} watcher: {created:?}");
        let watches = &mut self.shared.history.borrow_mut().watches;
        watches.push(Watch { member: None, options, start, notifications: Vec::new() });
        let (shared, at) = (&*self.shared, watches.len() - 1);
        Ok(Watcher { name, shared, at, next: start, has_ended: false, responses, _requests: requests })
    }
}
