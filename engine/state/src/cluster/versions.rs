//! The cluster version is the lowest version of its members. It only rises, except in a downgrade, which lowers it by
//! one minor version before the members are replaced.

use std::fmt;

use api::Rejection;
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmRequest, AlarmType};

use super::Membership;

/// Major and minor version of etcd. Shown as `3.7`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(u32, u32);

impl Version {
    /// The cluster version until all initial members have reported theirs.
    pub const PROVISIONAL: Version = Version(3, 0);

    /// The oldest version that can apply everything Graven proposes. It is also the last that proposes v2 requests.
    pub const OLDEST: Version = Version(3, 5);

    /// Reads `3.7`, `3.7.1` or `3.7.0-rc.1`.
    pub fn parse(text: &str) -> Option<Version> {
        let numbers = text.split(['-', '+']).next()?;
        let parts: Vec<u32> = numbers.splitn(3, '.').map(|part| part.parse().ok()).collect::<Option<_>>()?;
        match parts[..] {
            // Only a version with a patch number may have a suffix.
            [major, minor] if numbers == text => Some(Version(major, minor)),
            [major, minor, _] => Some(Version(major, minor)),
            _ => None,
        }
    }

    /// The stored form: `3.7.0`.
    pub fn with_patch(self) -> String {
        format!("{self}.0")
    }

    fn major(self) -> u32 {
        self.0
    }

    /// The minor version before this one.
    fn previous(self) -> Option<Version> {
        let Version(major, minor) = self;
        Some(Version(major, minor.checked_sub(1)?))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

impl Membership {
    /// The cluster version, once it is decided.
    pub fn version(&self) -> Option<Version> {
        Version::parse(self.cluster_version.as_deref()?)
    }

    /// The etcd storage version of a snapshot. It follows the cluster version immediately, because nothing is migrated.
    pub fn storage_version(&self) -> Option<String> {
        self.version().filter(|version| *version != Version::PROVISIONAL).map(Version::with_patch)
    }

    fn downgrade_target(&self) -> Option<Version> {
        Version::parse(self.downgrade.as_deref()?)
    }

    /// The version that the leader should propose, given the members' versions. `None` is a member that did not
    /// respond.
    pub fn next_version(&self, reported: &[Option<Version>]) -> Option<Version> {
        // `None` is less than any version, so the oldest is known only if all members have responded.
        let oldest = reported.iter().copied().min().flatten();
        let Some(current) = self.version() else { return Some(oldest.unwrap_or(Version::PROVISIONAL)) };
        let oldest = oldest?;

        if let Some(target) = self.downgrade_target() {
            let may_lower = current == oldest && current.previous() == Some(target);
            return may_lower.then_some(target);
        }
        let may_raise = current < oldest && current.major() == oldest.major();
        may_raise.then_some(oldest)
    }

    /// Whether a downgrade is in progress and all members run its target version.
    pub fn is_downgraded(&self, reported: &[Option<Version>]) -> bool {
        self.downgrade_target().is_some_and(|target| reported.iter().all(|version| *version == Some(target)))
    }

    /// etcd 3.5 exits when it activates an alarm of an unknown type.
    pub fn may_propose_alarm(&self, request: &AlarmRequest) -> Result<(), Rejection> {
        let is_unknown =
            request.action == AlarmAction::Activate as i32 && AlarmType::try_from(request.alarm).is_err();
        if is_unknown && self.version() <= Some(Version::OLDEST) {
            return Err(Rejection::UnknownAlarmType(request.alarm));
        }
        Ok(())
    }

    /// Checks that a downgrade to this version may begin.
    pub fn may_downgrade(&self, target: Version) -> Result<(), Rejection> {
        let current = self.version().ok_or(Rejection::NoClusterVersion)?;
        if current.previous() != Some(target) || target < Version::OLDEST {
            return Err(Rejection::InvalidDowngradeTarget);
        }
        if self.downgrade.is_some() { Err(Rejection::DowngradeInProgress) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(version: &str, downgrade: &str) -> Membership {
        let full = |text| Version::parse(text).map(Version::with_patch);
        Membership { cluster_version: full(version), downgrade: full(downgrade), ..Membership::default() }
    }

    #[test]
    fn parses_versions() {
        for text in ["3.7", "3.7.1", "3.7.0-rc.1", "3.7.0+build"] {
            assert_eq!(Version::parse(text), Some(Version(3, 7)), "{text}");
        }
        for text in ["", "3", "v3.7", "3.7.", "3.7-rc", "3.7.1.1", "3.99999999999", "not_decided"] {
            assert_eq!(Version::parse(text), None, "{text}");
        }
    }

    #[test]
    fn the_leader_picks_the_next_version() {
        for (current, downgrade, reported, next) in [
            ("", "", ["3.7.1", "3.6.17"], "3.6"),
            ("", "", ["3.7.1", ""], "3.0"),
            ("3.0", "", ["3.7.1", "3.7.0"], "3.7"),
            ("3.6", "", ["3.7.1", ""], ""),
            ("3.6", "", ["3.7.1", "3.6.17"], ""),
            ("3.7", "", ["3.6.1", "3.6.1"], ""),
            ("3.7", "", ["4.0.0", "4.0.0"], ""),
            ("3.7", "3.6", ["3.7.1", "3.7.1"], "3.6"),
            ("3.7", "3.6", ["3.7.1", ""], ""),
            ("3.6", "3.6", ["3.7.1", "3.7.1"], ""),
            ("3.6", "3.5", ["3.7.1", "3.7.1"], ""),
        ] {
            let decided = cluster(current, downgrade).next_version(&reported.map(Version::parse));
            assert_eq!(decided, Version::parse(next), "{current} {downgrade} {reported:?}");
        }
    }

    #[test]
    fn a_downgrade_is_one_step_and_ends_with_the_last_member() {
        let invalid = Err(Rejection::InvalidDowngradeTarget);
        assert_eq!(cluster("3.7", "").may_downgrade(Version(3, 6)), Ok(()));
        assert_eq!(cluster("3.7", "").may_downgrade(Version(3, 5)), invalid);
        assert_eq!(cluster("3.5", "").may_downgrade(Version(3, 4)), invalid);
        assert_eq!(cluster("3.6", "3.6").may_downgrade(Version(3, 5)), Err(Rejection::DowngradeInProgress));
        let is_over = |last| cluster("3.6", "3.6").is_downgraded(&["3.6.1", last].map(Version::parse));
        assert_eq!(["3.6.17", "3.7.1", ""].map(is_over), [true, false, false]);
    }

    #[test]
    fn an_unknown_alarm_is_not_activated_where_etcd_3_5_may_be_a_member() {
        let is_allowed = |version, action: AlarmAction, alarm| {
            let request = AlarmRequest { action: action.into(), member_id: 1, alarm };
            cluster(version, "").may_propose_alarm(&request).is_ok()
        };
        assert!(!is_allowed("3.5", AlarmAction::Activate, 7));
        assert!(is_allowed("3.5", AlarmAction::Activate, 2) && is_allowed("3.5", AlarmAction::Deactivate, 7));
        assert!(is_allowed("3.6", AlarmAction::Activate, 7));
    }
}
