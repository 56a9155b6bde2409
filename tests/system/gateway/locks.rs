//! Locks and elections over gRPC, and the order of their waiters.

use std::time::Duration;

use api::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, RangeRequest};
use api::v3electionpb::election_client::ElectionClient;
use api::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use api::v3lockpb::lock_client::LockClient;
use api::v3lockpb::{LockRequest, UnlockRequest};
use harness::test_support::{Server, TIMEOUT, is_graven};
use tests::{Clients, connect};
use tokio::time::timeout;
use tonic::{Code, Request};

/// Starts a server with leases 1 to 3.
async fn start() -> (Server, Clients, LockClient<tonic::transport::Channel>) {
    let server = Server::start(&[]).unwrap();
    let channel = connect(&server.endpoint()).await.unwrap();
    let mut clients = Clients::over(channel.clone());
    for id in 1..=3 {
        clients.lease.lease_grant(LeaseGrantRequest { ttl: 600, id }).await.unwrap();
    }
    (server, clients, LockClient::new(channel))
}

/// Waits until `count` keys, one for each holder or waiter, exist under `name`.
async fn wait_for_queue(clients: &mut Clients, name: &str, count: i64) {
    let range = RangeRequest {
        key: format!("{name}/").into(),
        range_end: format!("{name}0").into(),
        count_only: true,
        ..RangeRequest::default()
    };
    let queued = async {
        while clients.kv.range(range.clone()).await.unwrap().into_inner().count != count {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, queued).await.expect("the waiters queue");
}

fn lock(lease: i64) -> LockRequest {
    LockRequest { name: "l".into(), lease }
}

#[tokio::test]
async fn a_lock_passes_to_the_next_waiter() {
    let (_server, mut clients, mut locks) = start().await;
    let first = locks.lock(lock(1)).await.unwrap().into_inner();
    assert_eq!(first.key, "l/1");
    let wait = |lease, mut locks: LockClient<_>| tokio::spawn(async move { locks.lock(lock(lease)).await });
    let second = wait(2, locks.clone());
    wait_for_queue(&mut clients, "l", 2).await;
    let third = wait(3, locks.clone());
    wait_for_queue(&mut clients, "l", 3).await;

    // A canceled call leaves the queue.
    second.abort();
    wait_for_queue(&mut clients, "l", 2).await;
    assert!(!third.is_finished(), "the first still holds it");
    locks.unlock(UnlockRequest { key: first.key }).await.unwrap();
    let third =
        timeout(TIMEOUT, third).await.expect("the next waiter proceeds").unwrap().unwrap().into_inner();
    assert_eq!(third.key, "l/3");

    // So does a call that times out. If it times out while its key is being written, the key stays on the lease, as in
    // etcd, and the next call takes it over.
    let mut waits = [200, 2000, 10_000, 60_000].into_iter().map(Duration::from_millis);
    loop {
        let mut short = Request::new(lock(1));
        short.set_timeout(waits.next().expect("the waiter leaves the queue"));
        let late = locks.lock(short).await.expect_err("the lock is held");
        // etcd may reset the stream at the deadline, which tonic reports as a transport error.
        let is_reset = format!("{late:?}").contains("CANCEL");
        // If the deadline passes during the write, etcd may return its own timeout error with the code Unknown.
        let is_write_timeout = late.message().starts_with("etcdserver: request timed out") && !is_graven();
        let is_deadline = matches!(late.code(), Code::DeadlineExceeded | Code::Cancelled);
        assert!(is_reset || is_write_timeout || is_deadline, "{late:?}");
        if timeout(Duration::from_secs(5), wait_for_queue(&mut clients, "l", 1)).await.is_ok() {
            break;
        }
    }

    let again = locks.lock(lock(3)).await.unwrap().into_inner();
    assert_eq!(again.key, third.key, "the holder acquires its own lock again");
}

#[tokio::test]
async fn a_waiter_fails_when_its_lease_is_revoked() {
    let (_server, mut clients, mut locks) = start().await;
    let first = locks.lock(lock(1)).await.unwrap().into_inner();
    let mut other = locks.clone();
    let second = tokio::spawn(async move { other.lock(lock(2)).await });
    wait_for_queue(&mut clients, "l", 2).await;
    clients.lease.lease_revoke(LeaseRevokeRequest { id: 2 }).await.unwrap();
    if !is_graven() {
        // etcd reports the expiry only when the waiter would get the lock.
        locks.unlock(UnlockRequest { key: first.key }).await.unwrap();
    }
    let expired =
        timeout(TIMEOUT, second).await.expect("the call returns").unwrap().expect_err("the lease is revoked");
    assert_eq!((expired.code(), expired.message()), (Code::Unknown, "mutex: session is expired"));
}

#[tokio::test]
async fn an_election_passes_leadership_and_notifies_observers() {
    let (server, mut clients, _) = start().await;
    let mut elections = ElectionClient::new(connect(&server.endpoint()).await.unwrap());
    let name = || LeaderRequest { name: "e".into() };
    let none = elections.leader(name()).await.expect_err("there is no leader");
    assert_eq!((none.code(), none.message()), (Code::Unknown, "election: no leader"));
    let mut observer = elections.clone();
    let observed = tokio::spawn(async move {
        let mut stream = observer.observe(name()).await.unwrap().into_inner();
        let mut seen = Vec::new();
        while seen.len() < 3 {
            let leader = stream.message().await.unwrap().expect("the stream stays open").kv.unwrap();
            seen.push((leader.key, leader.value));
        }
        seen
    });
    // The observer may miss values proclaimed before it started, but it must see the current leader.
    let campaign =
        |lease, value: &'static str| CampaignRequest { name: "e".into(), lease, value: value.into() };
    let won = elections.campaign(campaign(1, "a")).await.unwrap().into_inner().leader.unwrap();
    assert_eq!((&won.key[..], won.lease), (&b"e/1"[..], 1));
    let mut other = elections.clone();
    let next = tokio::spawn(async move { other.campaign(campaign(2, "c")).await });
    wait_for_queue(&mut clients, "e", 2).await;
    let proclamation =
        |value: &'static str| ProclaimRequest { leader: Some(won.clone()), value: value.into() };
    let mut proclaimed = 0;
    while !observed.is_finished() {
        // Repeats until the observer has seen three values of the first leader.
        elections.proclaim(proclamation("b")).await.unwrap();
        proclaimed += 1;
        assert!(proclaimed < 10_000, "the observer receives nothing");
    }
    let seen = timeout(TIMEOUT, observed).await.unwrap().unwrap();
    assert!(seen.iter().all(|(key, _)| key == "e/1"), "{seen:?}");

    elections.resign(ResignRequest { leader: Some(won.clone()) }).await.unwrap();
    let next = timeout(TIMEOUT, next)
        .await
        .expect("the next waiter proceeds")
        .unwrap()
        .unwrap()
        .into_inner()
        .leader
        .unwrap();
    assert_eq!(next.key, "e/2");
    let lost = elections.proclaim(proclamation("d")).await.expect_err("the leader has resigned");
    assert_eq!((lost.code(), lost.message()), (Code::Unknown, "election: not leader"));
    let leader = elections.leader(name()).await.unwrap().into_inner().kv.unwrap();
    assert_eq!((&leader.key[..], &leader.value[..]), (&b"e/2"[..], &b"c"[..]));
    clients.kv.delete_range(DeleteRangeRequest { key: next.key, ..Default::default() }).await.unwrap();
    elections.leader(name()).await.expect_err("there is no leader");
}
