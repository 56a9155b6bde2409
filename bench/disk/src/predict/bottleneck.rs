//! Says whether the disk or the CPU limits a member.
//!
//! The disk's idle time alone cannot tell: with group commit, a write is in flight most of the time even if the disk
//! could take much larger ones. So the CPU is checked first.

use bench::measure::units::percent;

use super::Puts;
use crate::terminal::counted;

/// From this utilization on, a thread or the machine is saturated.
const SATURATED: f64 = 0.8;
/// Below this share of idle time, the clients mostly wait for the disk.
const MAX_DISK_IDLE: f64 = 0.5;

/// The verdict and the serial stages. Empty for a report without stages.
pub(super) fn lines(puts: &Puts) -> Vec<String> {
    let (Some(stages), Some(cpus)) = (&puts.stages, puts.cpus) else { return Vec::new() };
    let busy = |cpu_us: f64| cpu_us * puts.per_second / 1e6;
    let (stage, client) = (puts.per_second / stages.max_per_second, busy(puts.client_cpu_us));
    let machine = (busy(puts.server_cpu_us) + client) / cpus.max(1) as f64 + puts.others_cpu;
    let share = |busy: f64| percent(busy.min(1.0));
    let verdict = if stage >= SATURATED {
        format!("the CPU limits the member: stage {} uses {} of a core", stages.limited_by, share(stage))
    } else if machine >= SATURATED && puts.others_cpu > 1.0 - SATURATED {
        format!("the CPU limits the member: other processes use {} of the machine", share(puts.others_cpu))
    } else if machine >= SATURATED {
        format!("the CPU limits the member: the machine is {} busy", share(machine))
    } else if client >= SATURATED {
        format!("the client's thread is the limit: it uses {} of a core", share(client))
    } else if puts.disk_idle < MAX_DISK_IDLE {
        format!("the disk limits the member: it is {} busy", share(1.0 - puts.disk_idle))
    } else {
        "neither the disk nor the CPU is saturated; more connections may reach more".to_owned()
    };
    vec![
        format!("With {}, {verdict}", counted(puts.clients, "client")),
        format!("Serial CPU per put: {}; with enough cores {}", stages.times(), stages.limit()),
    ]
}

#[cfg(test)]
mod tests {
    use bench::{Stage, Stages};

    use super::*;

    #[test]
    fn a_saturated_cpu_comes_before_a_busy_disk() {
        let each = vec![Stage { name: "apply".to_owned(), cpu_us: 2.0 }];
        let stages = Some(Stages { each, limited_by: "apply".to_owned(), max_per_second: 500_000.0 });
        let base = Puts { clients: 1000, server_cpu_us: 7.0, client_cpu_us: 3.0, stages, ..Puts::default() };
        for (per_second, cpus, disk_idle, expected) in [
            (450_000.0, 64, 0.1, "the CPU limits the member: stage apply"),
            (180_000.0, 2, 0.1, "the CPU limits the member: the machine"),
            (300_000.0, 64, 0.1, "the client's thread"),
            (50_000.0, 2, 0.1, "the disk limits"),
            (50_000.0, 2, 0.9, "neither"),
        ] {
            let lines = lines(&Puts { per_second, cpus: Some(cpus), disk_idle, ..base.clone() });
            assert!(lines[0].contains(expected) && lines[1].contains("limited by stage apply"), "{lines:?}");
        }
        let shared = lines(&Puts { per_second: 20_000.0, cpus: Some(2), others_cpu: 0.89, ..base });
        assert!(shared[0].contains("other processes use 89"), "{shared:?}");
        assert!(lines(&Puts::default()).is_empty());
    }
}
