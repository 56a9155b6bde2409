//! Members whose data differs, or would not survive a restart.

use std::collections::BTreeMap;

use server_base::admin_api::gravenpb::MemberDetails;
use server_base::admin_api::gravenpb::finding::Severity::{Critical, Note, Warning};

use super::Groups;
use crate::backup::Risk;
use crate::diagnosis::cluster::{Cluster, Findings, Problem};

pub(super) fn apply(cluster: &Cluster, findings: &mut Findings) {
    let data = &cluster.observations.data;
    let mut hashes = BTreeMap::<_, Groups<'_>>::new();
    let mut revisions = BTreeMap::<_, Groups<'_>>::new();
    for member in cluster.members() {
        let Some(Ok(reading)) = data.get(&member.id) else { continue };
        hashes.entry(reading.revisions).or_default().add(reading.hash.to_string(), member);
        if let Some((index, revision)) = reading.idle_at {
            revisions.entry(index).or_default().add(revision.to_string(), member);
        }
    }
    // A history that only lacks its end has the same hash as far as it goes.
    let by_revision =
        revisions.iter().map(|(index, groups)| (format!("revision after entry {index}"), groups));
    let by_hash = hashes.iter().map(|((_, last), groups)| (format!("hash at revision {last}"), groups));
    if let Some((what, groups)) = by_hash.chain(by_revision).find(|(_, groups)| groups.differ()) {
        let cause = format!("the members have different data: the {what} is {}", groups.describe());
        let minority = groups.minority();
        let remedy = if minority.len() < groups.member_count() && minority.iter().all(|one| one.is_learner) {
            "Remove each learner or replica that differs, and add it again without data. The voters agree."
        } else {
            "Save a snapshot of each member, and decide which data is right: usually that of the majority. \
             Make such a member the leader, then remove each of the others and add it again without data."
        };
        return findings.add(&minority, Problem::new(Critical, "data-differs", cause, remedy));
    }
    let compared =
        hashes.iter().max_by_key(|(_, groups)| groups.member_count()).map(|(revisions, _)| *revisions);
    findings.for_each(cluster, |facts| {
        let reason = match data.get(&facts.member_id)? {
            Ok(reading) if Some(reading.revisions) == compared => return None,
            Ok(_) => "its history is compacted at another revision",
            Err(error) => error,
        };
        let cause = format!("the data was not compared ({reason})");
        let remedy = "The comparison needs the root role and an endpoint of each member. For a large store, raise \
                      --command-timeout. A learner must be Graven, and have caught up.";
        Some(Problem::new(Note, "data-not-compared", cause, remedy))
    });
}

pub(super) fn at_risk(details: &MemberDetails) -> Option<Problem> {
    let temporary = Risk::from_name(&details.temporary_file_system).filter(|risk| *risk != Risk::Data);
    let (place, volume) = match (temporary, details.file_system_without_journal.as_str()) {
        (Some(risk), _) => (risk.description().to_owned(), "a persistent volume"),
        (None, "") => return None,
        (None, kind) => (
            format!("{kind} without a journal, and a power cut can lose it"),
            "XFS, or on ext4 with a journal",
        ),
    };
    let remedy =
        format!("Save a snapshot before you stop the member, then put --data-dir and --wal-dir on {volume}.");
    let cause = format!("the data directory or the log is on {place}");
    Some(Problem::new(Warning, "data-at-risk", cause, remedy))
}
