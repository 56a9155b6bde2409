//! Warns while the process is close to its limit of open files.

use std::fs;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};

use crate::logging::events;

/// As in etcd.
const INTERVAL: Duration = Duration::from_secs(600);

pub(super) async fn monitor() {
    loop {
        tokio::time::sleep(INTERVAL).await;
        // Listing many descriptors is slow, and this thread also renews leases.
        base::threads::io().run(|| {
            if let (Ok(open), Some(limit)) =
                (fs::read_dir("/proc/self/fd"), getrlimit(Resource::Nofile).current)
            {
                events::health::descriptors_counted(open.count() as u64, limit);
            }
        });
    }
}
