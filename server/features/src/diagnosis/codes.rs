//! The codes of all findings, in the order of docs/DOCTOR.md.

use super::words::is_among;

const CODES: &str = "\
    no-quorum no-leader two-clusters election leader-changes leader-lost leader-contact-lost member-down \
    member-not-started member-lagging member-paused cpu-throttled member-crashed member-restarted \
    member-complains next-start-fails snapshot-transfer endpoint-unreachable wrong-peer-url wrong-client-url \
    client-url-unreachable network-partition peer-unreachable connections-lost slow-network data-differs \
    data-corrupt data-at-risk keys-deleted disk-full disk-nearly-full disk-slow disk-stalled io-throttled \
    disk-corrupt quota-exceeded quota-near no-compaction fast-growth fragmented slow-requests load-changed \
    usage-changed checkpoints-behind too-many-writes runaway-writer hammering-reader resource-leak \
    too-many-connections lock-contended requests-failed requests-rejected requests-unsuccessful \
    limit-rejects stuck-watcher slow-clients clients-disconnected stream-limit unknown-path \
    certificate-expired certificate-expiring clients-rejected peers-rejected handshakes-failed \
    wrong-passwords audit-failing settings-differ setting-changed cluster-changed force-new-cluster \
    even-voters versions-differ quotas-differ learner-not-promoted clock-drift clock-jumped backup-stale \
    backup-failing backup-at-risk one-copy witness-refused witness-unreachable witness-changed replica-stale \
    replica-diverged replica-over-quota no-learner-slot not-examined data-not-compared no-metrics \
    metrics-only no-record migration-etcd-version migration-etcd-outdated migration-v2 migration-v2-keys \
    migration-downgrade migration-unknown-member migration-flag migration-flags-unknown migration-learner \
    migration-settings";

/// Whether a finding can have this code.
pub fn is_code(code: &str) -> bool {
    is_among(code, CODES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_the_same_codes() {
        let (_, table) = include_str!("../../../../docs/DOCTOR.md").split_once("## The codes").unwrap();
        let cells = table.lines().filter_map(|row| row.split('|').nth(2));
        let listed = Vec::from_iter(cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)));
        assert_eq!(listed.join(" "), CODES);
    }
}
