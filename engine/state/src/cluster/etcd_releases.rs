//! The releases of etcd that apply some entries differently from Graven and from the newest etcd.
//!
//! The log does not say which release committed an entry, so apply cannot follow such a member. Instead a new member
//! does not join one, and a running member reports it.
//!
//! | etcd applies | before |
//! |---|---|
//! | a nested transaction without permission | 3.5.28, 3.6.9 |
//! | a transaction's put with `prev_kv` or a lease, without the permissions that those need | 3.5.30, 3.6.11 |
//! | a nested put under NOSPACE | 3.5.33, 3.6.14, 3.7.1 |
//! | requests without permission while an alarm is active | 3.5.36 |

use std::fmt;

/// The header of `/version` that identifies a Graven member to its peers.
pub const GRAVEN_HEADER: &str = "X-Graven-Version";

/// The major, minor and patch version of an etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EtcdRelease(u32, u32, u32);

impl EtcdRelease {
    /// Reads `3.6.5` or `3.7.0-rc.1`.
    pub fn parse(text: &str) -> Option<EtcdRelease> {
        let mut numbers = text.split(['.', '-', '+']).map(str::parse);
        let major = numbers.next()?.ok()?;
        let minor = numbers.next()?.ok()?;
        let patch = numbers.next()?.ok()?;
        Some(EtcdRelease(major, minor, patch))
    }

    /// The release to upgrade to, if this one is outdated.
    pub fn required_upgrade(self) -> Option<EtcdRelease> {
        let EtcdRelease(own_major, own_minor, _) = self;
        // The list is ascending, so this finds the release's own minor version, or else the next newer one.
        for (major, minor, patch) in api::FIRST_MATCHING_ETCD {
            if (own_major, own_minor) <= (major, minor) {
                let first_matching = EtcdRelease(major, minor, patch);
                return (self < first_matching).then_some(first_matching);
            }
        }
        None
    }

    /// Whether only the member that received a writing transaction checks its top-level ranges.
    pub(crate) fn skips_ranges(self) -> bool {
        self < EtcdRelease(3, 7, 0)
    }
}

impl fmt::Display for EtcdRelease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outdated_release_names_its_upgrade() {
        for (release, upgrade) in [
            ("3.4.40", "3.5.36"),
            ("3.5.1", "3.5.36"),
            ("3.5.35", "3.5.36"),
            ("3.5.36", ""),
            ("3.5.100", ""),
            ("3.6.5", "3.6.14"),
            ("3.6.13", "3.6.14"),
            ("3.6.14", ""),
            ("3.7.0-rc.1", "3.7.1"),
            ("3.7.1", ""),
            ("3.8.0", ""),
        ] {
            let required = EtcdRelease::parse(release).unwrap().required_upgrade();
            assert_eq!(required, EtcdRelease::parse(upgrade), "{release}");
        }
    }
}
