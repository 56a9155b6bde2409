//! The table and the findings, for a terminal and as JSON.

use base::text::byte_size;
use features::diagnosis::{Coverage, PeerProbe, PeerState, Trouble, display_name, duration, lag_text};
use serde_json::{Value, json};
use server_base::admin_api::gravenpb::finding::Severity;
use server_base::admin_api::gravenpb::member_report::Probe;
use server_base::admin_api::gravenpb::{MemberFacts, MemberReport};

use crate::cli::{draw, printable};

const HEAD: [&str; 10] = [
    "member",
    "id",
    "role",
    "version",
    "lag",
    "sync p50",
    "sync p99",
    "quota used",
    "disk free",
    "backup age",
];

pub(super) fn text(
    members: &[MemberReport],
    troubles: &[Trouble],
    coverage: &Coverage,
    with_evidence: bool,
) -> String {
    let rows: Vec<_> = members.iter().map(row).collect();
    let mut out = if rows.is_empty() { String::new() } else { draw(&HEAD, &rows) };
    let worst = troubles.first().map(|trouble| trouble.finding.severity());
    if matches!(worst, None | Some(Severity::Note)) {
        out += &list("Checked for known causes", &coverage.checked);
        out += &list("Not checked", &coverage.not_checked);
    }
    match worst {
        None => out += "\nNo findings.\n",
        Some(Severity::Note) => out += "\nNo warnings, but these notes:\n",
        Some(_) => {}
    }
    for trouble in troubles {
        let brief = trouble.brief();
        out += &format!("\n{} {}\n", brief.severity().as_str_name(), brief.code);
        out += &format!("  cause:  {}.{}\n", printable(&brief.cause), trouble.period);
        out += &format!("  remedy: {}\n", printable(&brief.remedy));
        for line in brief.evidence.iter().filter(|_| with_evidence) {
            out += &format!("    - {}\n", printable(line));
        }
    }
    out += &probe_lines(members);
    if !with_evidence && troubles.iter().any(|trouble| !trouble.brief().evidence.is_empty()) {
        out += "\nAdd --evidence for the details and further advice.\n";
    }
    out
}

/// What the probe of each member has found. Empty if all respond, because the table then describes them.
fn probe_lines(members: &[MemberReport]) -> String {
    if members.iter().all(|member| member.error.is_empty()) {
        return String::new();
    }
    let mut out = "\n".to_owned();
    for member in members {
        let responds =
            PeerProbe::State(member.facts.as_ref().map(PeerState::of).unwrap_or_default()).to_string();
        let result = if member.error.is_empty() { &responds } else { &member.error };
        out += &printable(format!("Member {}: {result}", display_name(member)));
        out += "\n";
    }
    out
}

/// A stable name for scripts. `None` if no peer has probed the member.
fn probe_code(member: &MemberReport) -> Option<&'static str> {
    match member.probe() {
        Probe::None => member.error.is_empty().then_some("responds"),
        Probe::Silent => Some("silent"),
        Probe::Unresolved => Some("unresolved"),
        Probe::Refused => Some("refused"),
        Probe::OtherCluster => Some("other-cluster"),
    }
}

fn list(title: &str, items: &[String]) -> String {
    let lines: Vec<_> = items.iter().map(|item| format!("  - {}\n", printable(item))).collect();
    if lines.is_empty() { String::new() } else { format!("\n{title}:\n{}", lines.concat()) }
}

fn role(member: &MemberReport) -> &'static str {
    match &member.facts {
        _ if member.is_leader => "leader",
        None => "unknown",
        Some(facts) if facts.replica.is_some() => "replica",
        Some(_) if member.is_learner => "learner",
        Some(facts) if facts.leader == 0 => "no leader",
        Some(_) => "follower",
    }
}

fn row(member: &MemberReport) -> Vec<String> {
    let mut cells =
        vec![Some(display_name(member)), Some(format!("{:x}", member.id)), Some(role(member).to_owned())];
    if let Some(facts) = &member.facts {
        let syncs = facts.recent.filter(|recent| recent.syncs > 0);
        let backup = facts.backup.filter(|backup| backup.is_restorable);
        let quota = if facts.quota_bytes == 0 {
            String::new()
        } else {
            format!(" of {}", byte_size(facts.quota_bytes))
        };
        cells.extend([
            Some(match facts.graven_version.as_str() {
                "" => format!("etcd {}", facts.etcd_version),
                version => format!("Graven {version}"),
            }),
            Some(match facts.replica {
                Some(replica) => format!("{} ({})", member.lag_entries, lag_text(replica)),
                None => member.lag_entries.to_string(),
            }),
            syncs.map(|recent| duration(recent.sync_p50_us)),
            syncs.map(|recent| duration(recent.sync_p99_us)),
            Some(byte_size(facts.quota_used_bytes) + &quota),
            (facts.disk_bytes > 0).then(|| byte_size(facts.disk_free_bytes)),
            backup.map(|backup| duration(backup.age_ms.saturating_mul(1000))),
        ]);
    }
    cells.resize(HEAD.len(), None);
    cells.iter().map(|cell| printable(cell.as_deref().unwrap_or("-"))).collect()
}

/// Ids are text, because jq and JavaScript round large numbers.
fn id(id: u64) -> String {
    format!("{id:x}")
}

pub(super) fn json(members: &[MemberReport], troubles: &[Trouble], coverage: &Coverage) -> String {
    let members = members.iter().map(|member| {
        json!({
            "id": id(member.id),
            "name": member.name,
            "role": role(member),
            "peer_urls": member.peer_urls,
            "client_urls": member.client_urls,
            "error": Some(&member.error).filter(|error| !error.is_empty()),
            "probe": probe_code(member),
            "facts": member.facts.as_ref().map(|facts| facts_json(facts, member.lag_entries)),
        })
    });
    let findings = troubles.iter().map(|trouble| {
        let (Trouble { finding, since_ms, until_ms, related, .. }, brief) = (trouble, trouble.brief());
        let related = related.iter().map(|(code, text)| json!({ "code": code, "text": text }));
        json!({
            "severity": finding.severity().as_str_name().to_lowercase(),
            "code": finding.code,
            "members": finding.members.iter().copied().map(id).collect::<Vec<_>>(),
            "cause": finding.cause,
            "remedy": finding.remedy,
            "short_cause": brief.cause,
            "short_remedy": brief.remedy,
            "evidence": brief.evidence,
            "since_ms": since_ms,
            "until_ms": until_ms,
            "related": related.collect::<Vec<_>>(),
        })
    });
    let report = json!({
        "members": members.collect::<Vec<_>>(),
        "findings": findings.collect::<Vec<_>>(),
        "checked": coverage.checked,
        "not_checked": coverage.not_checked,
    });
    // JSON leaves the control characters from U+007F on as they are.
    let escape = |letter: char| {
        if letter.is_control() { format!("\\u{:04x}", u32::from(letter)) } else { letter.into() }
    };
    report.to_string().chars().map(escape).collect::<String>() + "\n"
}

/// A figure that the member does not report is `null`.
fn facts_json(facts: &MemberFacts, lag_entries: u64) -> Value {
    let syncs = facts.recent.filter(|recent| recent.syncs > 0);
    json!({
        "graven_version": Some(&facts.graven_version).filter(|version| !version.is_empty()),
        "etcd_version": facts.etcd_version,
        "term": facts.term,
        "applied_index": facts.applied_index,
        "lag_entries": lag_entries,
        "replica_lag_ms": facts.replica.and_then(|replica| replica.lag_ms),
        "revision": facts.revision,
        "compact_revision": facts.compact_revision.max(0),
        "keys": facts.keys,
        "watchers": facts.watchers,
        "file_bytes": facts.file_bytes,
        "quota_bytes": Some(facts.quota_bytes).filter(|quota| *quota > 0),
        "quota_used_bytes": facts.quota_used_bytes,
        "disk_free_bytes": (facts.disk_bytes > 0).then_some(facts.disk_free_bytes),
        "window_ms": facts.recent.map(|recent| recent.window_ms),
        "sync_p50_us": syncs.map(|recent| recent.sync_p50_us),
        "sync_p99_us": syncs.map(|recent| recent.sync_p99_us),
        "backup_age_ms": facts.backup.filter(|backup| backup.is_restorable).map(|backup| backup.age_ms),
    })
}
