//! Many leases expire at the same time.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api::etcdserverpb::LeaseGrantRequest;
use api::etcdserverpb::lease_client::LeaseClient;
use tokio::task::JoinSet;

use super::member::{Running, Setup, metric, run};

/// More than may be in flight at once.
const LEASES: i64 = 1500;

/// The lessor's clock advances only once, so there is only one scan.
#[test]
fn one_scan_revokes_all_expired_leases() {
    run(|dir| async move {
        let time = Arc::new(Mutex::new(Instant::now()));
        let clock = Arc::clone(&time);
        let setup = Setup { clock: Arc::new(move || *clock.lock().unwrap()), ..Setup::default() };
        let member = Running::start_with(dir.path(), setup);
        let client = LeaseClient::new(member.channel().await);
        for first in (1..=LEASES).step_by(100) {
            let grant = |id| {
                let mut client = client.clone();
                async move { client.lease_grant(LeaseGrantRequest { id, ttl: 60 }).await.unwrap() }
            };
            (first..first + 100).map(grant).collect::<JoinSet<_>>().join_all().await;
        }
        *time.lock().unwrap() += Duration::from_secs(3600);
        while metric(&member, "etcd_debugging_server_lease_expired_total") < LEASES as f64 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        member.stop();
    });
}
