use super::*;

const MIB: f64 = (1 << 20) as f64;

/// A device with 200 syncs, 10,000 small reads and 100 MiB a second.
fn ceilings() -> Ceilings {
    let ceiling = |load, block_bytes: u64, operations_per_second: f64, limit| Ceiling {
        load,
        block_bytes,
        depth: 1,
        operations_per_second,
        bytes_per_second: operations_per_second * block_bytes as f64,
        limit,
        ..Ceiling::default()
    };
    let all = vec![
        ceiling(DeviceLoad::DurableWrite, 4096, 200.0, Limit::DeviceSyncs),
        ceiling(DeviceLoad::DurableWrite, 8 << 20, 12.5, Limit::DeviceBytes),
        ceiling(DeviceLoad::RandomRead, 4096, 5_000.0, Limit::DeviceReads),
        ceiling(DeviceLoad::RandomRead, 1 << 20, 100.0, Limit::DeviceBytes),
    ];
    Ceilings { all, mixed_load: Some(2.0) }
}

/// One second of commits on two processors, in which little was used.
struct Case {
    row: Row,
    measured: Measured,
    ceilings: Ceilings,
    resources: Resources,
}

impl Case {
    fn device(&mut self, written_mebibytes: f64, read_mebibytes: f64) {
        let (written_bytes, read_bytes) = ((written_mebibytes * MIB) as u64, (read_mebibytes * MIB) as u64);
        let traffic = crate::measure::Traffic { written_bytes, read_bytes, ..Default::default() };
        self.measured.usage.device = Some(traffic);
    }

    fn io_limit(&mut self, share: f64) {
        self.resources.io_limits = vec![(IoResource::Writes, "200 writes a second".to_owned())];
        self.measured.usage.io_limit_seconds = vec![share];
    }
}

fn limit_after(change: impl FnOnce(&mut Case)) -> Limit {
    let usage = Usage {
        seconds: 1.0,
        device_seconds: 0.9,
        cpu_seconds: 0.2,
        ticks: 200.0,
        idle_ticks: 150.0,
        ..Usage::default()
    };
    let calls = Calls { seconds: 1.0, thread_seconds: 1.0, runnable_seconds: 0.1, ..Calls::default() };
    let mut case = Case {
        row: Row { value_bytes: 256, stores: 1, threads: 1, keys_per_call: 1, ..Row::default() },
        measured: Measured { calls, usage, keys: 100, log_syncs: 40 },
        ceilings: ceilings(),
        resources: Resources { cpus: 2, ..Resources::default() },
    };
    case.device(10.0, 5.0);
    change(&mut case);
    let row = complete(case.row, case.measured, &case.ceilings, &case.resources);
    println!("{}", row.reason);
    row.limit
}

#[test]
fn names_the_one_resource_that_is_used_up() {
    assert_eq!(limit_after(|_| {}), Limit::Unknown);
    assert_eq!(limit_after(|case| case.device(90.0, 40.0)), Limit::DeviceBytes);
    assert_eq!(limit_after(|case| case.measured.log_syncs = 180), Limit::DeviceSyncs);
    assert_eq!(limit_after(|case| case.measured.usage.cpu_seconds = 1.8), Limit::Cpu);
    assert_eq!(limit_after(|case| case.measured.calls.runnable_seconds = 0.9), Limit::Cpu);
    assert_eq!(limit_after(|case| case.io_limit(0.95)), Limit::Cgroup);
    let reads = |case: &mut Case| {
        case.row.load = Load::Read;
        case.measured.keys = 4_500;
    };
    assert_eq!(limit_after(reads), Limit::DeviceReads);
}

#[test]
fn reads_count_against_the_writes_only_on_a_device_that_shares_its_bytes() {
    for (mixed_load, expected) in [(1.0, Limit::DeviceBytes), (2.0, Limit::Unknown)] {
        let found = limit_after(|case| {
            case.device(62.0, 31.0);
            case.ceilings.mixed_load = Some(mixed_load);
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn a_limit_on_writes_is_not_that_of_the_reads_beside_them() {
    let found = limit_after(|case| {
        case.row.load = Load::ReadBesideWrites;
        case.device(100.0, 5.0);
        case.io_limit(1.0);
    });
    assert_eq!(found, Limit::Unknown);
}

#[test]
fn a_ceiling_that_a_cgroup_has_limited_does_not_blame_the_device() {
    let found = limit_after(|case| {
        case.ceilings.all[0].limit = Limit::Cgroup;
        case.measured.log_syncs = 190;
        case.io_limit(0.99);
    });
    assert_eq!(found, Limit::Cgroup);
}

#[test]
fn waiting_under_a_quota_is_not_a_lack_of_processors() {
    for (cpu_seconds, exhausted_seconds, expected) in [(0.5, 1.0, Limit::Cgroup), (0.2, 0.4, Limit::Unknown)]
    {
        let found = limit_after(|case| {
            case.resources.quota_cpus = Some(0.5);
            case.measured.usage.cpu_seconds = cpu_seconds;
            case.measured.usage.exhausted_seconds = exhausted_seconds;
            case.measured.calls.runnable_seconds = 0.95;
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn busy_processors_are_not_the_limit_of_threads_that_wait_for_the_device() {
    assert_eq!(limit_after(|case| case.measured.usage.idle_ticks = 0.0), Limit::Unknown);
}

#[test]
fn slow_syncs_are_no_evidence_while_the_cpu_is_short() {
    let saturated = |case: &mut Case| {
        case.measured.log_syncs = 150;
        case.measured.usage.idle_ticks = 0.0;
    };
    let near_quota = |case: &mut Case| {
        case.measured.log_syncs = 190;
        case.resources.quota_cpus = Some(0.3);
    };
    assert_eq!([limit_after(saturated), limit_after(near_quota)], [Limit::Unknown; 2]);
}

#[test]
fn conflicting_evidence_is_unknown() {
    let two_limits = |case: &mut Case| {
        case.device(90.0, 0.0);
        case.measured.usage.cpu_seconds = 1.8;
    };
    assert_eq!(limit_after(two_limits), Limit::Unknown);
    assert_eq!(limit_after(|case| case.device(200.0, 0.0)), Limit::Unknown, "far above the ceiling");
    let syncs_cost_only_their_bytes = |case: &mut Case| {
        case.ceilings.all[1].bytes_per_second = MIB;
        case.device(0.7, 0.0);
        case.measured.log_syncs = 170;
    };
    assert_eq!(limit_after(syncs_cost_only_their_bytes), Limit::Unknown);
}
