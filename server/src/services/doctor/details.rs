//! This member's own details, and the notes on the snapshots in transit that they list.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use features::diagnosis::{SNAPSHOT_TRANSFER, display_name};
use net::front::tls::Endpoint;
use server_base::admin_api::gravenpb::finding::Severity;
use server_base::admin_api::gravenpb::{Finding, MemberDetails, MemberReport, RejectedConnections};

use crate::Member;
use crate::metrics::Transfers;

/// gRPC clients wait up to this long before they connect again.
const REJECTION_WINDOW: Duration = Duration::from_secs(120);

pub(super) fn own_details(member: &Member) -> MemberDetails {
    let mut details = member.health_details();
    details.transfers = own_transfers(&member.metrics().transfers, member.now());
    for (endpoint, tls) in member.health.tls_listeners() {
        let mut by_address = BTreeMap::<_, RejectedConnections>::new();
        for (at, address, error) in tls.failed_handshakes().last {
            if member.elapsed(at) <= REJECTION_WINDOW {
                let rejected = by_address.entry(address).or_default();
                rejected.is_peer_port = *endpoint == Endpoint::Peer;
                rejected.address = address.map(|address| address.to_string()).unwrap_or_default();
                rejected.count += 1;
                rejected.last_error = error;
            }
        }
        details.rejected_connections.extend(by_address.into_values());
    }
    details
}

/// An error may contain the names in a client's certificate.
pub(super) fn hide_rejected_clients(details: &mut MemberDetails) {
    for rejected in &mut details.rejected_connections {
        rejected.address.clear();
        rejected.last_error.clear();
    }
}

/// These findings follow from no rule: the sender and the receiver of a snapshot state them.
fn own_transfers(transfers: &Transfers, now: Instant) -> Vec<Finding> {
    let finding = |((from, to), report)| Finding {
        severity: Severity::Note.into(),
        code: SNAPSHOT_TRANSFER.to_owned(),
        members: vec![to],
        cause: format!("the member receives a snapshot from {from:x}: {report}"),
        remedy: "Wait: a restart of either member, or a change of leader, starts the transfer over."
            .to_owned(),
    };
    transfers.reports(now).into_iter().map(finding).collect()
}

/// The transfers that the members state, each with the receiver's name. Those of receivers come first, because a sender
/// also counts the bytes that wait in buffers on the way.
pub(super) fn transfer_notes(details: &[MemberDetails], members: &[MemberReport]) -> Vec<Finding> {
    let stated =
        details.iter().flat_map(|one| one.transfers.iter().map(|finding| (one.member_id, finding.clone())));
    let mut stated: Vec<_> = stated.collect();
    stated.sort_by_key(|(id, finding)| !finding.members.contains(id));
    let with_name = |(_, finding): (u64, Finding)| {
        let receiver = members.iter().find(|member| finding.members.contains(&member.id))?;
        Some(Finding { cause: format!("{}: {}.", display_name(receiver), finding.cause), ..finding })
    };
    stated.into_iter().filter_map(with_name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_note_has_the_name_and_the_figures_of_the_receiver() {
        let finding = |cause: &str| Finding {
            code: SNAPSHOT_TRANSFER.to_owned(),
            members: vec![2],
            cause: cause.to_owned(),
            ..Finding::default()
        };
        let details = [(1, "9 MB"), (2, "4 MB")].map(|(member_id, cause)| MemberDetails {
            member_id,
            transfers: vec![finding(cause)],
            ..Default::default()
        });
        let members = [MemberReport { id: 2, name: "m2".to_owned(), ..MemberReport::default() }];
        let mut findings = Vec::new();
        features::diagnosis::add_transfers(&mut findings, transfer_notes(&details, &members));
        let [note] = &findings[..] else { panic!("not one note") };
        assert_eq!(note.finding.cause, "m2: 4 MB.");
    }

    #[test]
    fn a_transfer_is_a_finding_while_it_runs() {
        let (transfers, began) = (Transfers::default(), Instant::now());
        let at = |seconds| began + Duration::from_secs(seconds);
        let transfer = transfers.begin((0xa1, 0xb2), 900_000_000, began);
        assert!(transfer.advance(100_000_000, at(4)).is_none(), "a short transfer is not logged");
        assert!(transfer.advance(300_000_000, at(9)).is_some());
        let [finding] = &own_transfers(&transfers, at(10))[..] else { panic!("not one finding") };
        assert_eq!(finding.members, [0xb2]);
        assert_eq!(
            finding.cause,
            "the member receives a snapshot from a1: 300 MB of 900 MB (33%), 30 MB/s, 20s left"
        );
        drop(transfer);
        assert_eq!(own_transfers(&transfers, at(11)), []);
    }
}
