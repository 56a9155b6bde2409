//! Cluster versions.

use std::fmt;

/// The major and minor version of etcd. Shown as `3.6`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release(u32, u32);

impl Release {
    /// The oldest release beside which Graven can be a member.
    pub const OLDEST: Release = Release(3, 5);
    /// The newest release whose files are known.
    pub const NEWEST: Release = Release(3, 7);

    /// Reads `3.6` or `3.6.0`. `None` also for 3.0, which a cluster has until all members have reported their versions.
    pub fn parse(text: &str) -> Option<Release> {
        let mut numbers = text.split('.').map(str::parse);
        Some(Release(numbers.next()?.ok()?, numbers.next()?.ok()?)).filter(|found| *found != Release(3, 0))
    }

    /// etcd starts on the data of its own release, and of the one before.
    pub fn can_open(self, cluster: Release) -> bool {
        self.0 == cluster.0 && matches!(self.1.checked_sub(cluster.1), Some(0 | 1))
    }

    /// The stored form: `3.6.0`.
    pub(crate) fn with_patch(self) -> String {
        format!("{self}.0")
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}
