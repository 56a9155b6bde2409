//! The findings about snapshots in transit. They follow from no rule: the sender and the receiver state them.

use std::time::Instant;

use features::diagnosis::{SNAPSHOT_TRANSFER, display_name};
use server_base::admin_api::gravenpb::finding::Severity;
use server_base::admin_api::gravenpb::{Finding, MemberReport};

use crate::metrics::Transfers;

/// On the peer port, a member appends this to its facts and details, so all three have different field numbers.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct TransferFindings {
    #[prost(message, repeated, tag = "201")]
    pub(super) findings: Vec<Finding>,
}

pub(super) fn own_transfers(transfers: &Transfers, now: Instant) -> TransferFindings {
    let finding = |((from, to), report)| Finding {
        severity: Severity::Note.into(),
        code: SNAPSHOT_TRANSFER.to_owned(),
        members: vec![to],
        cause: format!("the member receives a snapshot from {from:x}: {report}"),
        remedy: "Wait: a restart of either member, or a change of leader, starts the transfer over."
            .to_owned(),
    };
    TransferFindings { findings: transfers.reports(now).into_iter().map(finding).collect() }
}

/// Takes each finding with the member that has stated it, and adds the receiver's name. The findings of receivers come
/// first, because a sender also counts the bytes that wait in buffers on the way.
pub(super) fn transfer_notes(mut stated: Vec<(u64, Finding)>, members: &[MemberReport]) -> Vec<Finding> {
    stated.sort_by_key(|(id, finding)| !finding.members.contains(id));
    let with_name = |(_, finding): (u64, Finding)| {
        let receiver = members.iter().find(|member| finding.members.contains(&member.id))?;
        Some(Finding { cause: format!("{}: {}.", display_name(receiver), finding.cause), ..finding })
    };
    stated.into_iter().filter_map(with_name).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_note_has_the_name_and_the_figures_of_the_receiver() {
        let finding = |cause: &str| Finding {
            code: SNAPSHOT_TRANSFER.to_owned(),
            members: vec![2],
            cause: cause.to_owned(),
            ..Finding::default()
        };
        let stated = vec![(1, finding("9 MB")), (2, finding("4 MB"))];
        let members = [MemberReport { id: 2, name: "m2".to_owned(), ..MemberReport::default() }];
        let mut findings = Vec::new();
        features::diagnosis::add_transfers(&mut findings, transfer_notes(stated, &members));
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
        let [finding] = &own_transfers(&transfers, at(10)).findings[..] else { panic!("not one finding") };
        assert_eq!(finding.members, [0xb2]);
        assert_eq!(
            finding.cause,
            "the member receives a snapshot from a1: 300 MB of 900 MB (33%), 30 MB/s, 20s left"
        );
        drop(transfer);
        assert_eq!(own_transfers(&transfers, at(11)).findings, []);
    }
}
