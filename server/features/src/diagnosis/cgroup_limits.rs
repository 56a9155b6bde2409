//! The limits of cgroups that hold a member back.

use std::collections::BTreeMap;
use std::time::Duration;

use server_base::admin_api::gravenpb::Throttling;

/// A limit of the member's cgroup or of an ancestor.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CgroupLimit {
    /// The number of CPUs, such as `0.5`.
    Cpu(String),
    /// For example `wiops=120 on device 254:0`.
    Io(String),
}

impl CgroupLimit {
    /// `resource` and `limit`, as in the metric and in [`Throttling`].
    pub fn labels(&self) -> (&'static str, &str) {
        match self {
            CgroupLimit::Cpu(cpus) => ("cpu", cpus),
            CgroupLimit::Io(limit) => ("io", limit),
        }
    }

    pub(crate) fn from_labels(resource: &str, limit: &str) -> Option<CgroupLimit> {
        let limits = [CgroupLimit::Cpu, CgroupLimit::Io].map(|kind| kind(limit.to_owned()));
        limits.into_iter().find(|limit| limit.labels().0 == resource)
    }
}

/// For how long each limit has been used up so far.
#[derive(Clone, Debug, Default)]
pub struct ThrottledTimes(pub BTreeMap<CgroupLimit, Duration>);

impl ThrottledTimes {
    /// The name of their metric.
    pub const METRIC: &str = "graven_cgroup_throttled_seconds_total";

    /// The limits that were reached after the `earlier` reading.
    pub fn since(&self, earlier: &ThrottledTimes) -> Vec<Throttling> {
        let all = self.0.iter().map(|(key, total)| {
            let (resource, limit) = key.labels();
            let time = total.saturating_sub(earlier.0.get(key).copied().unwrap_or_default());
            let throttled_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
            Throttling { resource: resource.to_owned(), limit: limit.to_owned(), throttled_ms }
        });
        all.filter(|one| one.throttled_ms > 0).collect()
    }
}
