//! The findings about snapshots in transit. They follow from no rule: the sender and the receiver state them.

use std::time::Instant;

use admin_api::gravenpb::Finding;
use admin_api::gravenpb::finding::Severity;
use diagnosis::SNAPSHOT_TRANSFER;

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
        remedy: "Wait. A restart of either member, or a change of leader, starts the transfer over."
            .to_owned(),
    };
    TransferFindings { findings: transfers.reports(now).into_iter().map(finding).collect() }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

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
