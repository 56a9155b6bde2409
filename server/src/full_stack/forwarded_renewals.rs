//! Lease renewals forwarded by a follower.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api::etcdserverpb::lease_client::LeaseClient;
use api::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use harness::fake_disk::{Hooked, Operation};
use net::front::http::HttpRequest;
use peers::HttpHandler;
use prost::Message;

use super::member::{Running, Setup, run};

const OF_GRAVEN: &[&str] = &["x-graven-waits"];
const OF_ETCD: &[&str] = &[];

async fn renew(member: &Running, headers: &[&str]) -> u16 {
    let body = LeaseKeepAliveRequest { id: 7 }.encode_to_vec().into();
    let headers = headers.iter().map(|name| ((*name).to_owned(), "true".into())).collect();
    let request =
        HttpRequest { method: "POST".into(), path: "/leases".into(), headers, body, ..Default::default() };
    member.peer_handler.page(request).await.status
}

#[test]
fn only_etcd_followers_wait_at_the_leader_for_a_revocation() {
    run(|dir| async move {
        let (disk, seconds) = (Arc::new(Mutex::new(())), Arc::new(AtomicU64::new(0)));
        let (needed, passed) = (Arc::clone(&disk), Arc::clone(&seconds));
        let io = Arc::new(Hooked::new(move |operation| {
            if operation == Operation::WriteDurable {
                drop(needed.lock());
            }
            Ok(())
        }));
        let clock = Arc::new(move || Instant::now() + Duration::from_secs(passed.load(Ordering::SeqCst)));
        // Longer than a test may take.
        let request_timeout = Duration::from_secs(3600);
        let member =
            Running::start_with(dir.path(), Setup { io, clock, request_timeout, ..Setup::default() });
        LeaseClient::new(member.channel().await)
            .lease_grant(LeaseGrantRequest { id: 7, ttl: 100 })
            .await
            .unwrap();
        assert_eq!(renew(&member, OF_GRAVEN).await, 200);

        let hangs = disk.lock().unwrap();
        seconds.store(200, Ordering::SeqCst);
        let responses = tokio::join!(renew(&member, OF_ETCD), async {
            let status = renew(&member, OF_GRAVEN).await;
            drop(hangs);
            status
        });
        assert_eq!(responses, (404, 503));
        member.stop();
    });
}
