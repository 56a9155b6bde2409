//! Feature gates (`--feature-gates`): those of etcd 3.7, and their effect in Graven.
//!
//! Some gates control a feature that Graven always has, or implements differently. They are accepted because tools pass
//! them, and a value other than the default is logged.

use std::fmt::Write as _;

use super::{ConfigError, reject, values};

const ALPHA: &str = "ALPHA";
const BETA: &str = "BETA";

#[derive(Debug)]
struct KnownGate {
    name: &'static str,
    default: bool,
    stage: &'static str,
    /// Why the gate has no effect in Graven; `None` if it has one.
    here: Option<&'static str>,
}

const fn known(name: &'static str, default: bool, stage: &'static str, here: &'static str) -> KnownGate {
    KnownGate { name, default, stage, here: Some(here) }
}

/// A gate that works as in etcd.
const fn used(name: &'static str) -> KnownGate {
    KnownGate { name, default: false, stage: ALPHA, here: None }
}

const ALL_ALPHA: &str = "AllAlpha";
const ALL_BETA: &str = "AllBeta";

/// Sorted by name, as etcd lists them.
const KNOWN: [KnownGate; 11] = [
    used(ALL_ALPHA),
    known(ALL_BETA, false, BETA, "sets every BETA gate that is not set by itself"),
    used("CompactHashCheck"),
    known("FastLeaseKeepAlive", true, BETA, "keep-alives wait like linearizable reads"),
    used("InitialCorruptCheck"),
    used("LeaseCheckpoint"),
    known("LeaseCheckpointPersist", false, ALPHA, "remaining times to live are always stored"),
    known("PriorityRequest", false, ALPHA, "revocations of leases always have priority"),
    used("SetMemberLocalAddr"),
    known("StopGRPCServiceOnDefrag", false, ALPHA, "requests are served during a defragmentation"),
    known("TxnModeWriteWithSharedBuffer", true, BETA, "transactions never copy a buffer of reads"),
];

/// A feature gate with its setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeatureGate {
    /// etcd's name.
    pub name: &'static str,
    /// `ALPHA` or `BETA`.
    pub stage: &'static str,
    /// Whether it is on.
    pub enabled: bool,
}

/// Parses the flag's value, and returns the setting of every gate.
pub(super) fn parse(text: &str) -> Result<Vec<FeatureGate>, String> {
    let mut set = Vec::new();
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let (name, value) = part.split_once('=').map_or((part, None), |(name, value)| (name, Some(value)));
        let name = name.trim();
        let value = value.ok_or_else(|| format!("missing bool value for {name}"))?.trim();
        let enabled = values::boolean(value).map_err(|_| {
            format!(
                "invalid value of {name}={value}, err: strconv.ParseBool: parsing {value:?}: invalid syntax"
            )
        })?;
        set.push((name, enabled));
    }
    if let Some((name, _)) = set.iter().find(|(name, _)| KNOWN.iter().all(|known| known.name != *name)) {
        return Err(format!("unrecognized feature gate: {name}"));
    }
    let last = |name: &str| set.iter().rev().find(|(given, _)| *given == name).map(|(_, enabled)| *enabled);
    let gates = KNOWN.iter().map(|known| {
        let all = if known.stage == ALPHA { ALL_ALPHA } else { ALL_BETA };
        let enabled = last(known.name).or(last(all)).unwrap_or(known.default);
        FeatureGate { name: known.name, stage: known.stage, enabled }
    });
    Ok(gates.collect())
}

pub(super) fn is_on(gates: &[FeatureGate], name: &str) -> bool {
    gates.iter().any(|gate| gate.name == name && gate.enabled)
}

pub(super) fn check(gates: &[FeatureGate]) -> Result<(), ConfigError> {
    match is_on(gates, "LeaseCheckpointPersist") && !is_on(gates, "LeaseCheckpoint") {
        true => reject(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
        ),
        false => Ok(()),
    }
}

/// A warning for each gate that is set but has no effect.
pub(super) fn warnings(gates: &[FeatureGate]) -> impl Iterator<Item = String> {
    gates.iter().zip(&KNOWN).filter(|(gate, known)| gate.enabled != known.default).filter_map(
        |(gate, known)| {
            Some(format!("feature gate {}={} changes nothing here: {}", gate.name, gate.enabled, known.here?))
        },
    )
}

pub(super) fn help() -> String {
    let mut text = String::new();
    for known in &KNOWN {
        let (name, stage, default) = (known.name, known.stage, known.default);
        let _ = writeln!(text, "      {name}=true|false ({stage} - default={default})");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn enabled(text: &str) -> Vec<&'static str> {
        parse(text).unwrap().iter().filter(|gate| gate.enabled).map(|gate| gate.name).collect()
    }

    #[test]
    fn gates_are_set_one_by_one_and_by_stage() {
        let default = ["FastLeaseKeepAlive", "TxnModeWriteWithSharedBuffer"];
        assert_eq!(enabled(""), default);
        assert_eq!(
            enabled("InitialCorruptCheck=true,FastLeaseKeepAlive=false"),
            ["InitialCorruptCheck", default[1]]
        );
        assert_eq!(enabled(" InitialCorruptCheck = T ,,InitialCorruptCheck=0"), default);
        assert_eq!(enabled("AllBeta=false").len(), 0);
        let alpha = enabled("AllAlpha=true,LeaseCheckpoint=false");
        assert_eq!(alpha.len(), KNOWN.len() - 2, "neither AllBeta nor the one that was switched off");
        assert!(!alpha.contains(&"LeaseCheckpoint") && alpha.contains(&"CompactHashCheck"));
    }

    #[test]
    fn errors_match_etcd() {
        for (text, expected) in [
            ("Nonsense=true", "unrecognized feature gate: Nonsense"),
            ("initialcorruptcheck=true", "unrecognized feature gate: initialcorruptcheck"),
            ("InitialCorruptCheck", "missing bool value for InitialCorruptCheck"),
            (
                "InitialCorruptCheck=yes",
                "invalid value of InitialCorruptCheck=yes, err: strconv.ParseBool: parsing \"yes\": invalid syntax",
            ),
        ] {
            assert_eq!(parse(text).unwrap_err(), expected, "{text}");
        }
    }

    #[test]
    fn warns_about_gates_without_effect() {
        assert_eq!(warnings(&parse("FastLeaseKeepAlive=true").unwrap()).count(), 0);
        let reported: Vec<_> =
            warnings(&parse("InitialCorruptCheck=true,PriorityRequest=true").unwrap()).collect();
        assert_eq!(reported.len(), 1);
        assert!(
            reported[0].starts_with("feature gate PriorityRequest=true changes nothing here: "),
            "{reported:?}"
        );
    }
}
