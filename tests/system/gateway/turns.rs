//! Locks and elections over gRPC, and the order of their waiters.

use std::time::Duration;

use api::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, RangeRequest};
use api::v3electionpb::election_client::ElectionClient;
use api::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use api::v3lockpb::lock_client::LockClient;
use api::v3lockpb::{LockRequest, UnlockRequest};
use test_support::{Server, TIMEOUT, is_graven};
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
async fn queue_up(clients: &mut Clients, name: &str, count: i64) {
    let range = RangeRequest {
        key: format!("{name}/").into(),
        range_end: format!("{name}0").into(),
        count_only: true,
        ..RangeRequest::default()
    };
    let asked = async {
        while clients.kv.range(range.clone()).await.unwrap().into_inner().count != count {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, asked).await.expect("they queue up");
}

fn lock(lease: i64) -> LockRequest {
    LockRequest { name: "l".into(), lease }
}

#[tokio::test]
async fn a_lock_goes_from_one_to_the_next() {
    let (_server, mut clients, mut locks) = start().await;
    let first = locks.lock(lock(1)).await.unwrap().into_inner();
    assert_eq!(first.key, "l/1");
    let wait = |lease, mut locks: LockClient<_>| tokio::spawn(async move { locks.lock(lock(lease)).await });
    let second = wait(2, locks.clone());
    queue_up(&mut clients, "l", 2).await;
    let third = wait(3, locks.clone());
    queue_up(&mut clients, "l", 3).await;

    // A canceled call leaves the queue.
    second.abort();
    queue_up(&mut clients, "l", 2).await;
    assert!(!third.is_finished(), "the first still holds it");
    locks.unlock(UnlockRequest { key: first.key }).await.unwrap();
    let third = timeout(TIMEOUT, third).await.expect("its turn").unwrap().unwrap().into_inner();
    assert_eq!(third.key, "l/3");

    // So does a call that times out. If it times out while its key is being written, the key stays on the lease, as in
    // etcd, and the next call takes it over.
    let mut waits = [200, 2000, 10_000, 60_000].into_iter().map(Duration::from_millis);
    loop {
        let mut short = Request::new(lock(1));
        short.set_timeout(waits.next().expect("it gives up the place"));
        let late = locks.lock(short).await.expect_err("it is taken");
        assert!(matches!(late.code(), Code::DeadlineExceeded | Code::Cancelled), "{late:?}");
        if timeout(Duration::from_secs(5), queue_up(&mut clients, "l", 1)).await.is_ok() {
            break;
        }
    }

    let again = locks.lock(lock(3)).await.unwrap().into_inner();
    assert_eq!(again.key, third.key, "who holds it has it");
}

#[tokio::test]
async fn who_waits_without_a_lease_waits_in_vain() {
    let (_server, mut clients, mut locks) = start().await;
    let first = locks.lock(lock(1)).await.unwrap().into_inner();
    let mut other = locks.clone();
    let second = tokio::spawn(async move { other.lock(lock(2)).await });
    queue_up(&mut clients, "l", 2).await;
    clients.lease.lease_revoke(LeaseRevokeRequest { id: 2 }).await.unwrap();
    if !is_graven() {
        // etcd reports the expiry only when the waiter would get the lock.
        locks.unlock(UnlockRequest { key: first.key }).await.unwrap();
    }
    let expired = timeout(TIMEOUT, second).await.expect("an answer").unwrap().expect_err("it has no lease");
    assert_eq!((expired.code(), expired.message()), (Code::Unknown, "mutex: session is expired"));
}

#[tokio::test]
async fn an_office_and_those_who_watch_it() {
    let (server, mut clients, _) = start().await;
    let mut elections = ElectionClient::new(connect(&server.endpoint()).await.unwrap());
    let name = || LeaderRequest { name: "e".into() };
    let none = elections.leader(name()).await.expect_err("nobody leads");
    assert_eq!((none.code(), none.message()), (Code::Unknown, "election: no leader"));
    let mut observer = elections.clone();
    let observed = tokio::spawn(async move {
        let mut stream = observer.observe(name()).await.unwrap().into_inner();
        let mut seen = Vec::new();
        while seen.len() < 3 {
            let leader = stream.message().await.unwrap().expect("it goes on").kv.unwrap();
            seen.push((leader.key, leader.value));
        }
        seen
    });
    // The observer may miss values proclaimed before it started, but it must see the current leader.
    let stand = |lease, value: &'static str| CampaignRequest { name: "e".into(), lease, value: value.into() };
    let won = elections.campaign(stand(1, "a")).await.unwrap().into_inner().leader.unwrap();
    assert_eq!((&won.key[..], won.lease), (&b"e/1"[..], 1));
    let mut other = elections.clone();
    let next = tokio::spawn(async move { other.campaign(stand(2, "c")).await });
    queue_up(&mut clients, "e", 2).await;
    let say = |value: &'static str| ProclaimRequest { leader: Some(won.clone()), value: value.into() };
    let mut said = 0;
    while !observed.is_finished() {
        // Repeats until the observer has seen three values of the first leader.
        elections.proclaim(say("b")).await.unwrap();
        said += 1;
        assert!(said < 10_000, "nobody observes");
    }
    let seen = timeout(TIMEOUT, observed).await.unwrap().unwrap();
    assert!(seen.iter().all(|(key, _)| key == "e/1"), "{seen:?}");

    elections.resign(ResignRequest { leader: Some(won.clone()) }).await.unwrap();
    let next = timeout(TIMEOUT, next).await.expect("its turn").unwrap().unwrap().into_inner().leader.unwrap();
    assert_eq!(next.key, "e/2");
    let lost = elections.proclaim(say("d")).await.expect_err("it has resigned");
    assert_eq!((lost.code(), lost.message()), (Code::Unknown, "election: not leader"));
    let leader = elections.leader(name()).await.unwrap().into_inner().kv.unwrap();
    assert_eq!((&leader.key[..], &leader.value[..]), (&b"e/2"[..], &b"c"[..]));
    clients.kv.delete_range(DeleteRangeRequest { key: next.key, ..Default::default() }).await.unwrap();
    elections.leader(name()).await.expect_err("nobody leads");
}
