//! The output of fio and the metrics of etcd, as `graven-disk check --from` reads them.

pub(super) fn examples() -> Vec<Vec<u8>> {
    let examples = vec![
        include_bytes!("../../../../bench/disk/samples/fio.txt").to_vec(),
        include_bytes!("../../../../bench/disk/samples/fio.json").to_vec(),
        include_bytes!("../../../../bench/disk/samples/etcd-metrics.txt").to_vec(),
        include_bytes!("../../../../bench/disk/samples/etcd-metrics.txt").repeat(2),
        include_bytes!("../../../../bench/disk/samples/fio-2.txt").to_vec(),
        include_bytes!("../../../../bench/disk/samples/etcd-perf.txt").to_vec(),
    ];
    assert!(examples.iter().all(|example| disk::can_judge(example)));
    examples
}

pub(super) fn judge(bytes: &[u8]) {
    disk::can_judge(bytes);
}
