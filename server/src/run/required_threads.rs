//! The threads that a member cannot do without, and the system's limits on threads.
//!
//! They all start before the member opens its directory. Any further thread only adds speed.

use std::io;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use base::host::Cgroups;
use base::threads::{self, Hold, Kind, Pool, Reserve};
use rustix::process::{Resource, getrlimit};
use tracing::warn;

use super::hosting::Hosting;
use super::repair;
use crate::config::Config;
use crate::member::SnapshotSlots;

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Keep the reserve until the member's parts have started, and the holds until it has stopped.
pub(super) fn start(config: &Config, hosting: &Hosting) -> Result<(Reserve, Vec<Hold>)> {
    state::maintenance::enable_low_priorities();
    let pools = [threads::io(), threads::jobs(), net::dial::lookups(), SnapshotSlots::pool()];
    let counts = [
        (Kind::Loop, 1),
        (Kind::Read, 1),
        (Kind::Replication, 4),
        (Kind::Peers, 1),
        (Kind::Writer, 1),
        (Kind::Log, 1),
        (Kind::Background, 1),
        // For urgent maintenance, and for the audit log.
        (Kind::Job, 1 + usize::from(config.audit.is_some())),
        (Kind::Leases, 1),
        (Kind::Cluster, 1 + usize::from(config.traces.is_some())),
        (Kind::Watchdog, 1 + usize::from(config.storage.disk_stall_warning.is_some())),
        (Kind::Watchdog, usize::from(!hosting.is_embedded() && repair::has_corrupt_files(config))),
        (Kind::Backup, 2 * usize::from(config.backup.is_some())),
    ];
    let kinds = counts.map(|(kind, count)| vec![kind; count]).concat();
    let start = || {
        let holds = pools.into_iter().map(Pool::hold).collect::<io::Result<_>>()?;
        let reserve = Reserve::default();
        kinds.iter().try_for_each(|kind| reserve.add(*kind)).map(|()| (reserve, holds))
    };
    start().with_context(|| {
        // The calling thread counts too.
        let count = 1 + pools.len() + kinds.len();
        format!("the member needs {count} threads, and cannot start them ({})", limits())
    })
}

/// The limits that may have refused a thread.
fn limits() -> String {
    let of_groups = Cgroups::own().thread_limits();
    let mut limits =
        Vec::from_iter(of_groups.iter().map(|(file, max)| format!("{} is {max}", file.display())));
    let of_user = getrlimit(Resource::Nproc).current;
    limits.extend(of_user.map(|max| format!("RLIMIT_NPROC is {max} for all processes of the user")));
    limits.push("kernel.threads-max, kernel.pid_max and the memory also limit them".to_owned());
    limits.join("; ")
}

/// The count of failed starts at the last warning, and its time.
#[derive(Default)]
pub(super) struct FailedStarts(u64, Option<Instant>);

impl FailedStarts {
    /// Call it regularly. The thread whose start has failed may be writing the log.
    pub(super) fn warn(&mut self) {
        if let Some(failures) = self.take_due(threads::failed_starts(), Instant::now()) {
            warn!(failures, limits = limits(), "cannot start further threads; requests may be slower");
        }
    }

    /// The failures since the last warning, if the next one is due.
    fn take_due(&mut self, total: u64, now: Instant) -> Option<u64> {
        let is_due = total > self.0 && self.1.is_none_or(|at| now - at >= WARNING_INTERVAL);
        is_due.then(|| total - std::mem::replace(self, FailedStarts(total, Some(now))).0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_starts_cause_one_warning_in_an_interval_and_all_are_counted() {
        let (mut failed, start) = (FailedStarts::default(), Instant::now());
        for (half_intervals, total, warning) in
            [(0_u32, 0, None), (0, 2, Some(2)), (1, 5, None), (2, 5, Some(3)), (9, 5, None), (9, 6, Some(1))]
        {
            assert_eq!(failed.take_due(total, start + WARNING_INTERVAL / 2 * half_intervals), warning);
        }
    }
}
