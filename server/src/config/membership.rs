//! The flags for membership changes, versions and corruption checks.

use std::time::Duration;

use state::cluster::ClusterOptions;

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
        auto_promote: flags.bool("learner-auto-promote")
            || (flags.bool("auto-join") && !flags.bool("replica")),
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

pub(super) fn is_replica(flags: &Flags) -> Result<bool, ConfigError> {
    let given =
        |names: &[&'static str]| names.iter().copied().find(|name| flags.nonempty_text(name).is_some());
    let conflicts = [
        (Some("learner-auto-promote").filter(|name| flags.bool(name)), "a replica never promotes itself"),
        (given(&["founding-record", "statefulset"]), "a replica neither founds nor shrinks a cluster"),
        (
            given(&["witness-cacert", "witness-cert", "witness-user"]),
            "a cluster with a witness has only two voters",
        ),
    ];
    match conflicts.into_iter().find(|(flag, _)| flag.is_some() && flags.bool("replica")) {
        Some((Some(flag), reason)) => reject(format!("--replica cannot be combined with --{flag}: {reason}")),
        _ => Ok(flags.bool("replica")),
    }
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
    use crate::config::{Config, Parsed};

    #[test]
    fn a_replica_changes_no_membership_by_itself() {
        let config = |flag: &str| match Flags::parse(["--replica", flag].map(str::to_owned), []) {
            Ok(Parsed::Run(flags)) => Config::from_flags(&flags),
            _ => panic!("{flag}"),
        };
        assert!(!config("--auto-join").unwrap().membership.auto_promote);
        for flag in ["--learner-auto-promote", "--founding-record", "--statefulset", "--witness-user"] {
            let error = config(&format!("{flag}=true")).unwrap_err().to_string();
            assert!(error.starts_with(&format!("--replica cannot be combined with {flag}: ")), "{error}");
        }
    }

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
