//! What a member did during a load, from its metrics before and after.

mod stages;

use std::time::Duration;

use base::text::{Series, metric_value};
use serde::{Deserialize, Serialize};

use crate::client::Target;
use crate::scrape::read_metrics_within;
use stages::APPLIED;
pub use stages::{Stage, StageTotals, Stages};

/// The metrics are optional, so a load does not wait long for them.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The database compresses in the background, so with fewer new bytes its ratio is much too low.
const MIN_DATABASE_BYTES: f64 = 16e6;

/// The work of one member for all of its clients, including the warm-up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Activity {
    pub(crate) cpu_seconds: f64,
    pub(crate) writes: f64,
    /// The durable writes of the log, their total time, and their bytes.
    pub(crate) syncs: f64,
    pub(crate) sync_seconds: f64,
    pub(crate) log_bytes: f64,
    /// The time of etcd's other writes, which also hold up its requests.
    pub(crate) other_write_seconds: f64,
    /// The new bytes before compression, divided by those after it.
    pub(crate) log_compression: Option<f64>,
    pub(crate) database_compression: Option<f64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cpu_quota: Option<UsedQuota>,
}

/// The CPU quota of a cgroup that has throttled the member most.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct UsedQuota {
    pub(crate) cpus: f64,
    pub(crate) throttled_seconds: f64,
}

impl UsedQuota {
    fn between(before: &str, after: &str) -> Option<UsedQuota> {
        let all = |page: &str| {
            let lines = page.lines().filter(|line| line.starts_with("graven_cgroup_throttled_seconds_total"));
            Vec::from_iter(lines.filter_map(Series::parse).filter(|one| one.label("resource") == "cpu"))
        };
        let earlier = all(before);
        let used = all(after).into_iter().filter_map(|series| {
            let same = earlier.iter().find(|one| one.label("limit") == series.label("limit"));
            let throttled_seconds = series.value - same.map_or(0.0, |one| one.value);
            let cpus: f64 = series.label("limit").parse().ok()?;
            ((cpus + throttled_seconds).is_finite() && throttled_seconds > 0.0)
                .then_some(UsedQuota { cpus, throttled_seconds })
        });
        used.max_by(|one, other| one.throttled_seconds.total_cmp(&other.throttled_seconds))
    }
}

impl Activity {
    /// `None` if a page lacks etcd's metrics, or the member has restarted.
    fn between(before: &str, after: &str) -> Option<Activity> {
        let growth = |name: &str| {
            Some(metric_value(after, name)? - metric_value(before, name)?)
                .filter(|growth| (0.0..f64::INFINITY).contains(growth))
        };
        let ratio = |plain, packed| Some(growth(plain)? / growth(packed)?).filter(|ratio| ratio.is_normal());
        let (stored, is_etcd) =
            ("graven_quota_used_bytes", metric_value(after, "graven_build_info").is_none());
        let other =
            ["etcd_disk_wal_write_duration_seconds_sum", "etcd_disk_backend_commit_duration_seconds_sum"];
        Some(Activity {
            other_write_seconds: if is_etcd { other.into_iter().filter_map(growth).sum() } else { 0.0 },
            cpu_seconds: growth("process_cpu_seconds_total")?,
            cpu_quota: UsedQuota::between(before, after),
            writes: growth(APPLIED)?,
            syncs: growth("etcd_disk_wal_fsync_duration_seconds_count")?,
            sync_seconds: growth("etcd_disk_wal_fsync_duration_seconds_sum")?,
            log_bytes: growth("etcd_disk_wal_write_bytes_total").unwrap_or(0.0),
            log_compression: ratio(
                "graven_wal_uncompressed_bytes_total",
                "graven_wal_compressed_bytes_total",
            ),
            database_compression: ratio(stored, "graven_db_compressed_bytes")
                .filter(|_| growth(stored) >= Some(MIN_DATABASE_BYTES)),
        })
    }

    /// `5.2 to 1 in the log, 3.1 to 1 in the database`
    pub(crate) fn compression(activity: Option<&Activity>) -> String {
        let Some(activity) = activity else { return "unknown without the server's /metrics".to_owned() };
        match (activity.log_compression, activity.database_compression) {
            _ if activity.writes == 0.0 => "nothing was written".to_owned(),
            (None, _) => "the server reports none".to_owned(),
            (Some(log), None) => format!("{log:.1} to 1 in the log"),
            (Some(log), Some(stored)) => {
                format!("{log:.1} to 1 in the log, {stored:.1} to 1 in the database")
            }
        }
    }
}

/// One member's metrics before a load.
pub(crate) struct ActivityMeter {
    member: Target,
    before: String,
}

impl ActivityMeter {
    /// Chooses the leader if it is one of the endpoints, and otherwise the first that has metrics.
    pub(crate) fn start(target: &Target) -> Option<ActivityMeter> {
        let mut first = None;
        for member in (0..target.endpoints.len()).map(|at| target.only(at)) {
            let Ok(before) = read_metrics_within(&member, TIMEOUT) else { continue };
            match metric_value(&before, "etcd_server_is_leader") {
                Some(0.0) => first = first.or(Some(ActivityMeter { member, before })),
                Some(_) => return Some(ActivityMeter { member, before }),
                None => {}
            }
        }
        first
    }

    /// `Graven 0.4.0` or `etcd 3.7.1`. Only the metrics tell them apart, because Graven's status has etcd's version.
    pub(crate) fn server_name(&self) -> Option<String> {
        server_name(&self.before)
    }

    pub(crate) fn finish(self) -> (Option<Activity>, Option<Stages>) {
        let after = read_metrics_within(&self.member, TIMEOUT).unwrap_or_default();
        let totals = StageTotals::parse(&after).zip(StageTotals::parse(&self.before));
        (Activity::between(&self.before, &after), totals.and_then(|(after, before)| after.since(&before)))
    }
}

fn server_name(page: &str) -> Option<String> {
    let name = |program: &str, metric: &str, label: &str| {
        let series = page.lines().filter_map(Series::parse).find(|series| series.name == metric)?;
        Some(format!("{program} {}", series.label(label).escape_debug()))
    };
    name("Graven", "graven_build_info", "version")
        .or_else(|| name("etcd", "etcd_server_version", "server_version"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metrics_name_the_server() {
        let etcd = "etcd_server_version{server_version=\"3.7.1\"} 1\n";
        let graven = format!("{etcd}graven_build_info{{arch=\"x86_64\",version=\"0.4.0\"}} 1\n");
        assert_eq!(server_name(etcd).unwrap(), "etcd 3.7.1");
        assert_eq!(server_name(&graven).unwrap(), "Graven 0.4.0");
        assert_eq!(server_name("up 1"), None);
    }

    #[test]
    fn only_a_quota_that_has_throttled_during_the_load_counts() {
        let page = |own: f64, parent: f64| {
            let series = [("1", "cpu", own), ("2.5", "cpu", parent), ("9", "io", 9.0 * parent)];
            let line = |(limit, resource, seconds)| {
                let labels = format!("limit=\"{limit}\",resource=\"{resource}\"");
                format!("graven_cgroup_throttled_seconds_total{{{labels}}} {seconds}\n")
            };
            series.map(line).concat()
        };
        let used = UsedQuota::between(&page(70.0, 1.0), &page(71.0, 9.0));
        assert_eq!(used, Some(UsedQuota { cpus: 2.5, throttled_seconds: 8.0 }));
        assert_eq!(UsedQuota::between(&page(70.0, 1.0), &page(70.0, 1.0)), None);
    }
}
