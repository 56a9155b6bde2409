//! What stands in the way of replacing etcd members by Graven. A critical finding stops the migration, a warning needs
//! a change or a decision, and a note is a setting for the new members.

use api::FIRST_MATCHING_ETCD;
use server_base::admin_api::gravenpb::finding::Severity::{self, Critical, Note, Warning};
use server_base::admin_api::gravenpb::{MemberDetails, MemberFacts, MemberReport, Setting};

use crate::diagnosis::cluster::{Cluster, Findings, Problem};
use crate::diagnosis::words::may_be_replica;

const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
const MAX_REQUEST_BYTES: u64 = 63 << 20;

/// How an etcd member was started.
#[derive(Clone, Debug, Default)]
pub struct EtcdSettings {
    /// The member.
    pub member_id: u64,
    /// `None` if the member does not show it. It may contain secrets, so findings name only known flags.
    pub command_line: Option<Vec<String>>,
    /// Whether the member serves the v2 API.
    pub serves_v2: bool,
}

impl EtcdSettings {
    /// What the command line shows. A flag that it lacks may be set by a variable, so no default is assumed.
    pub fn details(&self) -> MemberDetails {
        let flags =
            ["heartbeat-interval", "election-timeout", "max-request-bytes", "max-txn-ops", "max-learners"];
        let setting =
            |flag: &str| Some(Setting { flag: flag.to_owned(), value: self.number(flag)?.to_string() });
        MemberDetails {
            member_id: self.member_id,
            settings: flags.into_iter().filter_map(setting).collect(),
            forces_new_cluster: self.switch("force-new-cluster") == Some(true),
            ..MemberDetails::default()
        }
    }

    /// Whether the member has its certificate where kubeadm puts it.
    pub fn is_from_kubeadm(&self) -> bool {
        self.flag("cert-file").is_some_and(|file| file.ends_with("/pki/etcd/server.crt"))
    }

    /// The last value of a flag. `--NAME` without a value is `true`.
    fn flag(&self, name: &str) -> Option<&str> {
        let words = self.command_line.as_deref()?;
        words.iter().enumerate().rev().find_map(|(at, word)| {
            match word.strip_prefix('-')?.trim_start_matches('-').strip_prefix(name)? {
                "" => Some(
                    words.get(at + 1).filter(|next| !next.starts_with('-')).map_or("true", String::as_str),
                ),
                rest => rest.strip_prefix('='),
            }
        })
    }

    fn switch(&self, name: &str) -> Option<bool> {
        base::text::parse_bool(self.flag(name)?.as_bytes()).ok()
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.flag(name)?.parse().ok()
    }
}

pub(crate) fn apply(cluster: &Cluster, settings: &[EtcdSettings], findings: &mut Findings) {
    let of = |facts: &MemberFacts| settings.iter().find(|settings| settings.member_id == facts.member_id);
    findings.for_each(cluster, |facts| version(cluster, facts));
    findings.for_each(cluster, |facts| of(facts).map(flags).unwrap_or_default());
    findings.for_each(cluster, downgrade);
    let members = |is_match: fn(&MemberReport) -> bool| -> Vec<&MemberReport> {
        cluster.members().iter().filter(|member| is_match(member)).collect()
    };
    let unknown = members(|member| member.facts.is_none());
    if !unknown.is_empty() {
        let remedy = "Every member must run and be examined before the first one is replaced.";
        findings.add(
            &unknown,
            Problem::new(Critical, "migration-unknown-member", "the version is unknown", remedy),
        );
    }
    let learners = members(|member| member.is_learner);
    if !learners.is_empty() {
        let cause = "a new member joins as a learner, and by default the cluster accepts only one";
        let has_replica = learners.iter().any(|member| may_be_replica(member));
        let remedy = if has_replica {
            "Raise --max-learners, or remove it first."
        } else {
            "Promote or remove it first."
        };
        findings.add(&learners, Problem::new(Warning, "migration-learner", cause, remedy));
    }
    if let Some(problem) = new_members(cluster, settings) {
        findings.add(&[], problem);
    }
    findings.for_each(cluster, |facts| v2_keys(facts, of(facts)));
}

fn release(text: &str) -> Option<(u32, u32, u32)> {
    let mut numbers = text.split(['.', '-', '+']).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?, numbers.next()?.ok()?))
}

fn version(cluster: &Cluster, facts: &MemberFacts) -> Option<Problem> {
    let version = facts.graven_version.is_empty().then_some(&facts.etcd_version)?;
    let release = release(version).unwrap_or_default();
    let first = FIRST_MATCHING_ETCD.into_iter().find(|first| (first.0, first.1) == (release.0, release.1));
    let Some((major, minor, patch)) = first else {
        let cause = format!("Graven can be in one cluster with etcd 3.5 to 3.7, but not with {version}");
        let remedy =
            "Bring etcd to one of those versions, or stop it and move its data with `gravenutl import`.";
        return Some(Problem::new(Critical, "migration-etcd-version", cause, remedy));
    };
    (release.2 < patch).then(|| {
        if cluster.observations.is_kubernetes_store {
            let cause = format!("etcd {version} applies some requests differently, but Kubernetes sends none of them");
            let remedy = format!(
                "Start Graven with --allow-outdated-etcd. If other clients send nested transactions, upgrade etcd to \
                 {major}.{minor}.{patch} instead."
            );
            return Problem::new(Note, "migration-etcd-outdated", cause, remedy);
        }
        let cause = format!("etcd {version} applies some requests that Graven rejects, so Graven does not join it");
        let remedy = format!(
            "Upgrade etcd to {major}.{minor}.{patch} or a later patch. Without authentication and nested transactions, \
             as under Kubernetes, --allow-outdated-etcd on the new members is safe too."
        );
        Problem::new(Critical, "migration-etcd-outdated", cause, remedy)
    })
}

fn downgrade(facts: &MemberFacts) -> Option<Problem> {
    (!facts.downgrade_version.is_empty()).then(|| {
        let cause = format!("a downgrade to {} is in progress", facts.downgrade_version);
        Problem::new(
            Critical,
            "migration-downgrade",
            cause,
            "Complete it, or run `gravenctl downgrade cancel`.",
        )
    })
}

/// No request shows the v2 store of a member that does not serve the v2 API. Only etcd 3.5 starts with keys in it, or a
/// later version whose check is turned off.
fn v2_keys(facts: &MemberFacts, settings: Option<&EtcdSettings>) -> Option<Problem> {
    let skips_check = settings.and_then(|it| it.flag("v2-deprecation")) == Some("write-only-skip-check");
    let may_have_keys = facts.etcd_version.starts_with("3.5.") || skips_check;
    let is_hidden = facts.graven_version.is_empty() && !settings.is_some_and(|it| it.serves_v2);
    (may_have_keys && is_hidden).then(|| {
        let cause = "etcd may have old keys of the v2 API, which a migration does not keep";
        let remedy = "If --enable-v2 was ever set, run `etcdutl check v2store` on a stopped member, and copy the keys \
                      that you need to the v3 API.";
        Problem::new(Note, "migration-v2-keys", cause, remedy)
    })
}

fn flags(settings: &EtcdSettings) -> Vec<Problem> {
    let flag = |severity: Severity, cause: &str, remedy: &str| {
        Problem::new(severity, "migration-flag", cause, remedy)
    };
    let has_config_file = settings.flag("config-file").is_some();
    let suites = settings.flag("cipher-suites").unwrap_or_default();
    let is_supported = |suite: &str| {
        suite.starts_with("TLS_ECDHE_") && (suite.contains("_GCM_") || suite.contains("CHACHA20"))
    };
    let problems = [
        settings.serves_v2.then(|| {
            let cause = "etcd serves the v2 API, and Graven members keep no v2 write";
            let remedy =
                "Move its clients to the v3 API, delete the v2 keys, and restart etcd without --enable-v2.";
            Problem::new(Critical, "migration-v2", cause, remedy)
        }),
        (settings.number("max-request-bytes") > Some(MAX_REQUEST_BYTES)).then(|| {
            let cause = "--max-request-bytes is above 63 MiB, which is the most that Graven stores";
            flag(Critical, cause, "Lower it on all etcd members, and delete and compact larger values.")
        }),
        (settings.switch("unsafe-no-fsync") == Some(true)).then(|| {
            flag(
                Warning,
                "Graven syncs every write, also with --unsafe-no-fsync",
                "Test the disks of the new members.",
            )
        }),
        (!suites.is_empty() && !suites.split(',').any(is_supported)).then(|| {
            let cause = "Graven supports none of the --cipher-suites, and would accept only TLS 1.3";
            flag(
                Warning,
                cause,
                "Add a suite with ECDHE and GCM or ChaCha20, and check that the clients have it.",
            )
        }),
        (settings.command_line.is_none() || has_config_file).then(|| {
            let cause = "the flags were not checked, because /debug/vars does not show them";
            let remedy =
                "Compare them with `graven --help`, which marks those that are rejected or have no effect.";
            Problem::new(Note, "migration-flags-unknown", cause, remedy)
        }),
    ];
    problems.into_iter().flatten().collect()
}

/// The flags in which new members must follow the etcd members.
fn new_members(cluster: &Cluster, settings: &[EtcdSettings]) -> Option<Problem> {
    let (_, facts) = cluster.examined().find(|(_, facts)| facts.graven_version.is_empty())?;
    let mut flags = Vec::new();
    if matches!(facts.cluster_version.as_str(), "3.5" | "3.6") {
        flags.push(format!("--reported-version {}", facts.cluster_version));
    }
    if facts.quota_bytes != DEFAULT_QUOTA_BYTES {
        let quota = if facts.quota_bytes == 0 { "-1".to_owned() } else { facts.quota_bytes.to_string() };
        flags.push(format!("--quota-backend-bytes {quota}"));
    }
    for name in ["max-request-bytes", "max-txn-ops", "max-learners"] {
        let largest = settings.iter().filter_map(|settings| settings.number(name)).max();
        flags.extend(largest.map(|value| format!("--{name} {value}")));
    }
    (!flags.is_empty()).then(|| {
        let cause = "with their defaults, new members would have other limits than etcd, or raise the cluster version";
        Problem::new(Note, "migration-settings", cause, format!("Start them with {}.", flags.join(" ")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::rules::tests::healthy;

    fn findings(version: &str, line: &str, serves_v2: bool) -> Vec<String> {
        let mut members = healthy();
        for facts in members.iter_mut().filter_map(|member| member.facts.as_mut()) {
            (facts.graven_version, facts.etcd_version) = (String::new(), version.to_owned());
            facts.cluster_version = version[..3].to_owned();
        }
        let command_line = Some(line.split(' ').map(str::to_owned).collect());
        let settings = [EtcdSettings { member_id: 1, command_line, serves_v2 }];
        let found = Cluster::new(members, Vec::new()).troubles(Some(&settings), &[]);
        let found = found.iter().map(|trouble| &trouble.finding);
        found.map(|finding| format!("{} {} {}", finding.code, finding.cause, finding.remedy)).collect()
    }

    #[test]
    fn mentions_v2_keys_where_they_can_exist() {
        for (version, line, expected) in [
            ("3.5.36", "etcd", true),
            ("3.6.14", "etcd", false),
            ("3.6.14", "etcd --v2-deprecation=write-only-skip-check", true),
        ] {
            let found = findings(version, line, false);
            assert_eq!(found.iter().any(|one| one.starts_with("migration-v2-keys")), expected, "{found:?}");
        }
    }

    #[test]
    fn names_each_obstacle() {
        assert_eq!(findings("3.7.1", "etcd --unsafe-no-fsync=false --max-txn-ops-x 1", false), [""; 0]);
        for (version, line, serves_v2, expected) in [
            ("3.4.37", "etcd", false, "migration-etcd-version m1, m2, m3:"),
            ("3.8.0", "etcd", false, "migration-etcd-version"),
            ("3.6.13", "etcd", false, "Upgrade etcd to 3.6.14"),
            ("3.6.14", "etcd", false, "Start them with --reported-version 3.6."),
            ("3.5.36", "etcd", true, "migration-v2 m1:"),
            ("3.7.1", "etcd -unsafe-no-fsync --name a", false, "also with --unsafe-no-fsync"),
            ("3.7.1", "etcd --max-request-bytes 70000000", false, "above 63 MiB"),
            ("3.7.1", "etcd --max-txn-ops=500", false, "Start them with --max-txn-ops 500."),
            ("3.7.1", "etcd --cipher-suites=TLS_RSA_WITH_AES_128_GCM_SHA256", false, "only TLS 1.3"),
            ("3.7.1", "etcd --config-file f", false, "migration-flags-unknown"),
        ] {
            let found = findings(version, line, serves_v2);
            assert!(
                found.first().is_some_and(|worst| worst.contains(expected)),
                "{version} {line}: {found:?}"
            );
        }
    }
}
