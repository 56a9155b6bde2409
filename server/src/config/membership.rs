//! The flags for membership changes, versions and corruption checks.

use std::time::Duration;

pub use state::cluster::ClusterOptions;

use super::command_line::Flags;
use super::gates::{FeatureGate, is_on};
use super::{ConfigError, reject};
use crate::version::ETCD_VERSION;

/// The etcd releases that a member can report, each with its full version. Clients such as Kubernetes disable features
/// for early patch versions.
const RELEASES: [(&str, &str); 3] = [("3.5", "3.5.36"), ("3.6", "3.6.17"), ("3.7", ETCD_VERSION)];

pub(super) fn from_flags(
    flags: &Flags,
    gates: &[FeatureGate],
    election: Duration,
) -> Result<ClusterOptions, ConfigError> {
    Ok(ClusterOptions {
        strict_reconfig_check: flags.bool("strict-reconfig-check"),
        max_learners: usize::try_from(flags.int("max-learners")).unwrap_or(0),
        auto_promote: flags.bool("learner-auto-promote") || flags.bool("auto-join"),
        version: reported_version(flags.text("reported-version"))?,
        election,
        downgrade_check: flags.duration("downgrade-check-time"),
        corrupt_check: flags.duration("corrupt-check-time"),
        compact_hash_check: match is_on(gates, "CompactHashCheck") {
            true => flags.duration("compact-hash-check-time"),
            false => Duration::ZERO,
        },
        lease_checkpoint_gate: is_on(gates, "LeaseCheckpoint"),
    })
}

pub(crate) fn reported_version(text: &str) -> Result<String, ConfigError> {
    let version = RELEASES.iter().find_map(|(release, full)| match text.strip_prefix(release)? {
        "" => Some((*full).to_owned()),
        patch => Some(format!("{release}.{}", patch.strip_prefix('.')?.parse::<u16>().ok()?)),
    });
    match version {
        Some(version) => Ok(version),
        None => reject(format!(
            "--reported-version must be 3.5, 3.6 or 3.7, with or without a patch (set to {text:?})"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_one_of_three_releases() {
        assert_eq!(
            ["3.5", "3.6.2", "3.7"].map(|text| reported_version(text).unwrap()),
            ["3.5.36", "3.6.2", "3.7.1"]
        );
        for bad in ["", "3", "3.4", "3.8.0", "3.55", "3.6.", "3.6.x", "3.6.1.1"] {
            assert!(reported_version(bad).is_err(), "{bad}");
        }
    }
}
