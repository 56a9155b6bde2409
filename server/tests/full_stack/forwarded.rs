//! Renewals that a follower passes on.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api::etcdserverpb::lease_client::LeaseClient;
use api::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use front::http::HttpRequest;
use peers::Pages;
use prost::Message;

use crate::hooked::{Hooked, Operation};
use crate::member::{Running, Setup, run};

async fn renew(member: &Running, id: i64) -> u16 {
    let body = LeaseKeepAliveRequest { id }.encode_to_vec().into();
    let request = HttpRequest { method: "POST".into(), path: "/leases".into(), body, ..Default::default() };
    member.peer_pages.page(request).await.status
}

#[test]
#[expect(clippy::await_holding_lock, reason = "only the log's thread waits for it")]
fn a_lease_that_awaits_its_revocation_keeps_no_follower_waiting() {
    run(|folder| async move {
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
        let request_timeout = Some(Duration::from_secs(3600));
        let member =
            Running::start_with(folder.path(), Setup { io, clock, request_timeout, ..Setup::default() });
        LeaseClient::new(member.channel().await)
            .lease_grant(LeaseGrantRequest { id: 7, ttl: 100 })
            .await
            .unwrap();
        assert_eq!(renew(&member, 7).await, 200);

        let hangs = disk.lock().unwrap();
        seconds.store(200, Ordering::SeqCst);
        assert_eq!(renew(&member, 7).await, 503, "neither renewed nor gone");
        drop(hangs);
        while renew(&member, 7).await == 503 {}
        assert_eq!(renew(&member, 7).await, 404);
        member.stop();
    });
}
