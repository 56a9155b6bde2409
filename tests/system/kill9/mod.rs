//! `kill -9` under load: no acknowledged write is lost or altered.
//!
//! Each round loads the server from 64 clients, kills it at a random time, restarts it and runs the [checker](check).
//! Meanwhile the server checkpoints, compacts the history of earlier rounds and defragments, so that kills interrupt
//! each of these.
//!
//! `GRAVEN_KILL_ROUNDS` (default 3) is the number of rounds.

mod check;
mod load;

use std::time::Duration;

use anyhow::{Context, ensure};
use api::etcdserverpb::{
    LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest, WatchCreateRequest, WatchRequest,
    WatchResponse, watch_request,
};
use api::mvccpb::Event;
use check::{Round, State, modified};
use harness::test_support::{Server, TIMEOUT, is_graven, server_binary, until};
use tests::{Clients, FREQUENT_CHECKPOINTS, MaintenanceLoop, SeededRng};
use tokio::sync::mpsc;
use tonic::Streaming;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;

/// A round waits for a random number of acknowledged writes below this, so a slow machine does not weaken the test.
const MAX_AWAITED_WRITES: u64 = 2500;
/// The kill follows after a random delay below this, so that it can interrupt any step of a write.
const MAX_KILL_DELAY_MS: u64 = 250;

/// Returns the number of acknowledged writes, and the numbers of compactions and defragmentations. History up to
/// `compacted` may have been compacted.
async fn one_round(
    server: &mut Server,
    rng: &mut SeededRng,
    base: &mut State,
    compacted: &mut i64,
    round: usize,
) -> anyhow::Result<(usize, [usize; 2])> {
    let endpoint = server.endpoint();
    let follower = tokio::spawn(follow(watch(&endpoint, base.revision + 1).await?));
    let maintenance_loop = MaintenanceLoop::start(&endpoint, *compacted, base.revision).await?;
    let compacts = base.revision > *compacted;
    *compacted = base.revision;
    let load = load::start(&endpoint, base, rng, round).await?;
    let writes = rng.next_u64() % MAX_AWAITED_WRITES;
    until("the writes are acknowledged", async || Ok(load.acknowledged() >= writes)).await?;
    // The first rounds wait for a compaction and a defragmentation, so that even a slow machine covers both.
    if round <= 2 {
        until("a defragmentation ends", async || Ok(maintenance_loop.defragmentations() > 0)).await?;
        until("a compaction ends", async || Ok(!compacts || maintenance_loop.compactions() > 0)).await?;
    }
    tokio::time::sleep(Duration::from_millis(rng.next_u64() % MAX_KILL_DELAY_MS)).await;
    server.kill()?;
    let maintenance_counts = [maintenance_loop.compactions(), maintenance_loop.defragmentations()];
    drop(maintenance_loop);
    let (acks, pending) = load.finish().await?;
    let followed = tokio::time::timeout(TIMEOUT, follower).await;
    let mut resumed = followed.context("the watch has outlived the server")??;

    server.restart().context("start after the kill")?;
    let mut clients = Clients::connect(&endpoint).await?;
    let after = state(&mut clients).await?;
    let seen = resumed.last().map_or(base.revision, modified);
    ensure!(
        after.revision >= seen,
        "revision {} after the kill, a watcher saw {seen} before",
        after.revision
    );
    // The same watcher resumes where it stopped, and a new one replays the whole round.
    resumed.extend(events_until(&endpoint, seen + 1, after.revision).await.context("resumed watcher")?);
    let replayed = events_until(&endpoint, base.revision + 1, after.revision).await.context("replay")?;
    let count = acks.len();
    check::check_round(base, &Round { acks, pending, resumed, replayed, after: after.clone() })?;
    *base = after;
    Ok((count, maintenance_counts))
}

fn tail(log: &str) -> String {
    let lines: Vec<_> = log.lines().collect();
    lines[lines.len().saturating_sub(20)..].join("\n")
}

/// Reads all keys, all leases, and the keys that each lease reports.
async fn state(clients: &mut Clients) -> anyhow::Result<State> {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let response = clients.kv.range(all).await?.into_inner();
    let revision = response.header.context("a header")?.revision;
    let mut leases = std::collections::BTreeMap::new();
    for lease in clients.lease.lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases {
        let request = LeaseTimeToLiveRequest { id: lease.id, keys: true };
        let mut left = clients.lease.lease_time_to_live(request).await?.into_inner();
        left.keys.sort();
        leases.insert(lease.id, left.keys);
    }
    let keys = response.kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
    Ok(State { revision, keys, leases })
}

type Watching = (mpsc::Sender<WatchRequest>, Streaming<WatchResponse>);

async fn watch(endpoint: &str, start: i64) -> anyhow::Result<Watching> {
    let mut clients = Clients::connect(endpoint).await?;
    let (requests, outgoing) = mpsc::channel(4);
    let create = WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision: start,
        ..Default::default()
    };
    let union = watch_request::RequestUnion::CreateRequest(create);
    requests.send(WatchRequest { request_union: Some(union) }).await?;
    let responses = clients.watch.watch(ReceiverStream::new(outgoing)).await?.into_inner();
    Ok((requests, responses))
}

/// Collects events until the server is killed.
async fn follow((_requests, mut responses): Watching) -> Vec<Event> {
    let mut events = Vec::new();
    while let Ok(Some(response)) = responses.message().await {
        events.extend(response.events);
    }
    events
}

async fn events_until(endpoint: &str, start: i64, end: i64) -> anyhow::Result<Vec<Event>> {
    let mut events: Vec<Event> = Vec::new();
    if start > end {
        return Ok(events);
    }
    let (_requests, mut responses) = watch(endpoint, start).await?;
    while events.last().map_or(0, modified) < end {
        let response = tokio::time::timeout(TIMEOUT, responses.message())
            .await
            .with_context(|| {
                format!("no events after {:?}, expected up to {end}", events.last().map(modified))
            })??
            .context("the watch ended")?;
        ensure!(!response.canceled, "the watch was canceled: {response:?}");
        events.extend(response.events);
    }
    Ok(events)
}

mod timed {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "timed: run by .ci/run timed"]
    async fn acknowledged_writes_survive_kill_9() {
        let rounds = harness::test_size::variable::<usize>("GRAVEN_KILL_ROUNDS").unwrap_or(3);
        let seed = harness::test_size::seed(1);
        println!("seed {seed}, {rounds} rounds");
        let mut rng = SeededRng::new(seed);
        let flags: &[&str] = if is_graven() { &FREQUENT_CHECKPOINTS } else { &[] };
        let mut server = Server::builder(server_binary()).on_disk().tiny_base().start(flags).unwrap();
        let mut clients = Clients::connect(&server.endpoint()).await.unwrap();
        let mut base = state(&mut clients).await.unwrap();
        let mut acknowledged = 0;
        let mut maintenance_counts = [0, 0];
        let mut compacted = 0;
        for round in 1..=rounds {
            let outcome = one_round(&mut server, &mut rng, &mut base, &mut compacted, round).await;
            match outcome {
                Ok((acks, maintenance_loop)) => {
                    acknowledged += acks;
                    maintenance_counts = [
                        maintenance_counts[0] + maintenance_loop[0],
                        maintenance_counts[1] + maintenance_loop[1],
                    ];
                }
                Err(error) => {
                    panic!("seed {seed}, round {round}: {error:#}\nend of the log:\n{}", tail(&server.log()))
                }
            }
        }
        let [compactions, defragmentations] = maintenance_counts;
        println!(
            "{rounds} kills, {acknowledged} acknowledged writes, {compactions} compactions, \
             {defragmentations} times defragmented"
        );
        assert!(
            defragmentations > 0 && (rounds < 2 || compactions > 0),
            "nothing was compacted or defragmented"
        );
        server.terminate().unwrap();
    }
}
