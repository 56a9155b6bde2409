use super::*;
use crate::runner::counters::{CHECKPOINT, Requests, Stage};

const MIB: f64 = (1 << 20) as f64;

fn ceiling(load: DeviceLoad, block_bytes: u64, operations_per_second: f64, limit: Limit) -> Ceiling {
    let bytes_per_second = operations_per_second * block_bytes as f64;
    let device = Some(Traffic {
        written_bytes_per_second: bytes_per_second,
        read_bytes_per_second: bytes_per_second,
        writes_per_second: operations_per_second,
        ..Traffic::default()
    });
    Ceiling {
        load,
        block_bytes,
        depth: 1,
        operations_per_second,
        bytes_per_second,
        device,
        limit,
        ..Ceiling::default()
    }
}

/// A device with 200 syncs, 2,000 small writes, 5,000 small reads and 100 MiB a second.
fn ceilings() -> Ceilings {
    let all = vec![
        ceiling(DeviceLoad::DurableWrite, 4096, 200.0, Limit::DeviceSyncs),
        ceiling(DeviceLoad::DurableWrite, 8 << 20, 12.5, Limit::DeviceBytes),
        ceiling(DeviceLoad::RandomWrite, 4096, 2_000.0, Limit::DeviceWrites),
        ceiling(DeviceLoad::RandomRead, 4096, 5_000.0, Limit::DeviceReads),
        ceiling(DeviceLoad::RandomRead, 1 << 20, 100.0, Limit::DeviceBytes),
    ];
    Ceilings { all, mixed_load: Some(2.0) }
}

/// One second of commits on two processors, in which little was used.
struct Case {
    work: Work,
    total: Counters,
    runnable_share: f64,
    ceilings: Ceilings,
    resources: Resources,
}

impl Case {
    fn device(&mut self, written_mebibytes: f64, read_mebibytes: f64) {
        (self.total.written_bytes, self.total.read_bytes) = (written_mebibytes * MIB, read_mebibytes * MIB);
    }

    fn requests(&mut self) -> &mut Requests {
        self.total.device.as_mut().unwrap()
    }

    fn stage(&mut self, name: &str) -> &mut Stage {
        self.total.stages.entry(name.to_owned()).or_default()
    }

    fn io_limit(&mut self, share: f64) {
        self.resources.io_limits = vec![(IoResource::Writes, "200 writes a second".to_owned())];
        self.total.io_limit_seconds = vec![share];
    }
}

fn limit_after(change: impl FnOnce(&mut Case)) -> Limit {
    let total = Counters {
        start: 10.0,
        seconds: 1.0,
        keys: 100.0,
        device: Some(Requests { busy_seconds: 0.9, ..Requests::default() }),
        cpu_seconds: 0.2,
        ticks: 200.0,
        idle_ticks: 150.0,
        ..Counters::default()
    };
    let (work, resources) = (Work::Commits { stores: 1 }, Resources { cpus: 2, ..Resources::default() });
    let mut case = Case { work, total, runnable_share: 0.1, ceilings: ceilings(), resources };
    case.device(10.0, 5.0);
    case.stage(LOG).count = 40.0;
    change(&mut case);
    let Case { work, total, runnable_share, ceilings, resources } = &case;
    let finding =
        Evidence { work: *work, total, runnable_share: *runnable_share, ceilings, resources }.finding();
    println!("{}", finding.reason);
    finding.limit
}

#[test]
fn names_the_one_resource_that_is_used_up() {
    assert_eq!(limit_after(|_| {}), Limit::Unknown);
    assert_eq!(limit_after(|case| case.device(90.0, 40.0)), Limit::DeviceBytes);
    assert_eq!(limit_after(|case| case.requests().writes = 1_900.0), Limit::DeviceWrites);
    assert_eq!(limit_after(|case| case.stage(LOG).count = 180.0), Limit::DeviceSyncs);
    assert_eq!(limit_after(|case| case.total.cpu_seconds = 1.8), Limit::Cpu);
    assert_eq!(limit_after(|case| case.runnable_share = 0.9), Limit::Cpu);
    assert_eq!(limit_after(|case| case.io_limit(0.95)), Limit::Cgroup);
    let reads = |case: &mut Case| {
        case.work = Work::Reads { depth: 1 };
        (case.total.keys, case.requests().reads) = (4_500.0, 4_500.0);
    };
    assert_eq!(limit_after(reads), Limit::DeviceReads);
}

#[test]
fn a_full_stage_is_the_limit_if_no_resource_is_used_up() {
    assert_eq!(limit_after(|case| case.stage(APPLY).busy_seconds = 0.9), Limit::Cpu);
    assert_eq!(limit_after(|case| case.stage(LOG).waiting_seconds = 0.9), Limit::Stage);
    for (stalled_seconds, expected) in [(0.0, Limit::Unknown), (0.8, Limit::Cpu)] {
        let found = limit_after(|case| {
            case.stage(CHECKPOINT).busy_seconds = 0.95;
            case.total.stalled_seconds = stalled_seconds;
        });
        assert_eq!(found, expected);
    }
    let waits_for_bytes = |case: &mut Case| {
        case.stage(LOG).waiting_seconds = 0.9;
        case.device(70.0, 0.0);
        assert_eq!(fullest_stage(&case.total).unwrap(), "log, 0 % busy and 90 % waiting");
    };
    assert_eq!(limit_after(waits_for_bytes), Limit::DeviceBytes);
}

#[test]
fn a_rate_is_compared_with_the_ceiling_of_its_time() {
    let repeated = |at, rate| Ceiling {
        repeated_at: Some(at),
        ..ceiling(DeviceLoad::DurableWrite, 8 << 20, rate, Limit::DeviceBytes)
    };
    for (rates, expected) in [([12.5, 1.3, 12.5], Limit::DeviceBytes), ([12.5, 12.5, 1.3], Limit::Unknown)] {
        let repeats = [5.0, 15.0, 25.0].into_iter().zip(rates).map(|(at, rate)| repeated(at, rate));
        let waits = |case: &mut Case| {
            case.ceilings.all.extend(repeats);
            case.stage(LOG).waiting_seconds = 0.55;
        };
        assert_eq!(limit_after(waits), expected);
    }
}

#[test]
fn finds_when_the_device_was_slow_although_the_loads_change() {
    let sample = |second: u32| {
        let speed = if (12..27).contains(&second) { 0.1 } else { 1.0 };
        let mut requests = Requests { busy_seconds: 1.0, ..Requests::default() };
        let mut sample = Counters { start: second.into(), seconds: 1.0, ..Counters::default() };
        match second / 5 % 3 {
            0 => sample.written_bytes = 90.0 * MIB * speed,
            1 => (sample.read_bytes, requests.reads) = (16.0 * MIB, 4_000.0),
            _ => (sample.written_bytes, requests.flushes) = (MIB * speed, Some(190.0 * speed)),
        }
        Counters { device: Some(requests), ..sample }
    };
    let series = Vec::from_iter((0..40).map(sample));
    let falls = ceilings().falls(&series, DeviceLoad::DurableWrite);
    assert_eq!(Vec::from_iter(falls.iter().map(|it| (it.from_seconds, it.to_seconds))), [(12.0, Some(27.0))]);
    assert_eq!(ceilings().falls(&series, DeviceLoad::RandomRead), []);
}

#[test]
fn small_requests_at_their_old_speed_neither_hide_nor_end_a_fall() {
    let sample = |second: u32| {
        let (mebibytes, flushes) = match second {
            ..5 => (95.0, 0.0),
            5..8 => (8.0, 190.0),
            10..15 | 20.. => (1.0, 190.0),
            _ => (8.0, 0.0),
        };
        let device = Some(Requests { busy_seconds: 1.0, flushes: Some(flushes), ..Requests::default() });
        Counters {
            start: second.into(),
            seconds: 1.0,
            written_bytes: mebibytes * MIB,
            device,
            ..Counters::default()
        }
    };
    let falls = ceilings().falls(&Vec::from_iter((0..25).map(sample)), DeviceLoad::DurableWrite);
    assert_eq!(Vec::from_iter(falls.iter().map(|it| (it.from_seconds, it.to_seconds))), [(5.0, None)]);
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
        case.work = Work::Reads { depth: 1 };
        case.device(100.0, 5.0);
        case.io_limit(1.0);
    });
    assert_eq!(found, Limit::Unknown);
}

#[test]
fn a_ceiling_that_a_cgroup_has_limited_does_not_blame_the_device() {
    let found = limit_after(|case| {
        case.ceilings.all[0].limit = Limit::Cgroup;
        case.stage(LOG).count = 190.0;
        case.io_limit(0.99);
    });
    assert_eq!(found, Limit::Cgroup);
}

#[test]
fn waiting_under_a_quota_is_not_a_lack_of_processors() {
    for (cpu_seconds, throttled_seconds, expected) in [(0.5, 1.0, Limit::Cgroup), (0.2, 0.4, Limit::Unknown)]
    {
        let found = limit_after(|case| {
            case.resources.quota_cpus = Some(0.5);
            (case.total.cpu_seconds, case.total.throttled_seconds) = (cpu_seconds, throttled_seconds);
            (case.runnable_share, case.stage(APPLY).busy_seconds) = (0.95, 0.9);
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn busy_processors_are_not_the_limit_of_threads_that_wait_for_the_device() {
    assert_eq!(limit_after(|case| case.total.idle_ticks = 0.0), Limit::Unknown);
}

#[test]
fn a_ceiling_of_reads_that_was_short_of_cpu_is_no_rival_of_saturated_processors() {
    for (of_ceiling, expected) in [(Limit::Unknown, Limit::Cpu), (Limit::DeviceReads, Limit::Unknown)] {
        let found = limit_after(|case| {
            (case.work, case.ceilings.all[3].limit) = (Work::Reads { depth: 1 }, of_ceiling);
            (case.total.keys, case.requests().reads) = (3_100.0, 3_100.0);
            (case.total.cpu_seconds, case.total.idle_ticks) = (1.54, 28.0);
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn slow_syncs_are_no_evidence_while_the_cpu_is_short() {
    let saturated = |case: &mut Case| (case.stage(LOG).count, case.total.idle_ticks) = (150.0, 0.0);
    let near_quota =
        |case: &mut Case| (case.stage(LOG).count, case.resources.quota_cpus) = (190.0, Some(0.3));
    assert_eq!([limit_after(saturated), limit_after(near_quota)], [Limit::Unknown; 2]);
}

#[test]
fn conflicting_evidence_is_unknown() {
    let two_limits = |case: &mut Case| {
        case.device(90.0, 0.0);
        case.total.cpu_seconds = 1.8;
    };
    assert_eq!(limit_after(two_limits), Limit::Unknown);
    assert_eq!(limit_after(|case| case.device(200.0, 0.0)), Limit::Unknown, "far above the ceiling");
    let syncs_cost_only_their_bytes = |case: &mut Case| {
        case.ceilings.all[1] = ceiling(DeviceLoad::DurableWrite, 1 << 20, 1.0, Limit::DeviceBytes);
        case.device(0.7, 0.0);
        case.stage(LOG).count = 170.0;
    };
    assert_eq!(limit_after(syncs_cost_only_their_bytes), Limit::Unknown);
}
