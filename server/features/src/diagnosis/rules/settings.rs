//! Flags that differ between members, or that must not stay set.

use std::collections::BTreeMap;

use server_base::admin_api::gravenpb::finding::Severity::{self, Critical, Note, Warning};

use super::groups::Groups;
use crate::diagnosis::cluster::{Cluster, Findings, Problem};

pub(super) fn apply(cluster: &Cluster, findings: &mut Findings) {
    findings.for_each(cluster, |facts| {
        cluster.details(facts.member_id)?.forces_new_cluster.then(|| {
            let severity = if cluster.members().len() > 1 { Critical } else { Warning };
            let cause =
                "the member runs with --force-new-cluster, which removes all other members at every start";
            let remedy =
                "Take it out of the member's flags, variables or file, and only then restart the member.";
            Problem::new(severity, "force-new-cluster", cause, remedy)
        })
    });
    let mut flags = BTreeMap::<_, Groups<'_>>::new();
    for member in cluster.members() {
        for setting in cluster.details(member.id).into_iter().flat_map(|details| &details.settings) {
            flags.entry(&setting.flag).or_default().add(setting.value.clone(), member);
        }
    }
    for (flag, groups) in flags.iter().filter(|(_, groups)| groups.differ()) {
        let (severity, effect) = effect_of_difference(flag);
        let cause = format!("--{flag} differs ({}), so {effect}", groups.describe());
        let remedy = format!("Give all members the same --{flag}, and restart them one at a time.");
        findings.add(&groups.minority(), Problem::new(severity, "settings-differ", cause, remedy));
    }
}

fn effect_of_difference(flag: &str) -> (Severity, &'static str) {
    match flag {
        "heartbeat-interval" | "election-timeout" => {
            (Warning, "members disagree on when a leader has failed")
        }
        "max-request-bytes" | "max-txn-ops" => (Warning, "one member rejects requests that another accepts"),
        "auth-token" => (Warning, "a token from one member is invalid on another"),
        "client-cert-auth" | "peer-client-cert-auth" => (Warning, "not all members check certificates"),
        "auto-compaction-retention" => (Warning, "the history that is kept depends on which member leads"),
        "auto-compaction-before-quota" => (Warning, "a member without it can raise NOSPACE for all"),
        "backup-url" | "backup-key-file" => (Warning, "the backup depends on which member leads"),
        _ => (Note, "the members behave differently"),
    }
}
