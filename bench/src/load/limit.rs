//! Names what limited the rate of a load.
//!
//! CPU time is checked before the disk: with group commit, a sync is in flight most of the time even if the disk could
//! take much larger ones.

use serde::{Deserialize, Serialize};

use super::document::Document;
use super::plan::{Kind, OPEN_CLIENTS};
use crate::measure::units::{bytes, micros, number, percent};
use crate::runner::limit::{self, Evidence};

/// From this utilization on, a thread, a machine or a disk is saturated.
const SATURATED: f64 = 0.8;
/// A request that only waits for the disk takes up to this many syncs: the current one and its own, on two members.
const MAX_SYNCS_PER_REQUEST: f64 = 4.0;
/// The time of a larger sync grows with its size, so more clients gain little.
const LARGE_SYNC_BYTES: f64 = 128.0 * 1024.0;
/// `--clients` holds an open loop back if this share of the requests finds no free client.
const MANY_QUEUED: f64 = 0.5;
/// A CPU quota is the limit if it is used up for this share of the time. The member's figure can be a second old.
const OFTEN_THROTTLED: f64 = 0.25;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Limit {
    pub(crate) by: Cause,
    pub(crate) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Cause {
    Rate,
    Generator,
    Clients,
    Stage,
    Disk,
    /// The CPUs that the generator and the server share.
    Machine,
    /// Of the server's cgroup.
    CpuQuota,
    Server,
    /// A limit of this process's cgroup on I/O or on CPU time.
    Cgroup,
}

/// The shares of one thread of the generator, from 0 to 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ThreadUsage {
    /// Of the time, on a CPU.
    pub(crate) running: f64,
    /// Of the time, waiting for a CPU.
    pub(crate) waiting: f64,
    /// Of the requests of an open loop, those that waited for a free client.
    pub(crate) queued: f64,
}

impl ThreadUsage {
    pub(super) fn busier(self, other: ThreadUsage) -> ThreadUsage {
        let busier = if other.running + other.waiting > self.running + self.waiting { other } else { self };
        ThreadUsage { queued: self.queued.max(other.queued), ..busier }
    }
}

impl Limit {
    pub(crate) fn of(document: &Document) -> Limit {
        let is_queued = document.results.generator.is_some_and(|thread| thread.queued >= MANY_QUEUED);
        let is_paced = document.load.rate.is_some() && document.load.name != Kind::SNAPSHOT;
        if is_paced && !is_queued && document.failed() == 0 && document.keeps_up() {
            return Limit { by: Cause::Rate, text: "the requested rate".to_owned() };
        }
        Limit::at_peak(document)
    }

    /// The limit of a load on the engine that could not go faster.
    pub(super) fn of_engine(document: &Document, evidence: &Evidence<'_>) -> Limit {
        let (finding, device_share) = (evidence.finding(), evidence.total.device_share());
        let (by, name) = match finding.limit {
            limit::Limit::Cpu => (Cause::Machine, "the CPU".to_owned()),
            limit::Limit::Cgroup => (Cause::Cgroup, "a cgroup".to_owned()),
            limit::Limit::Stage => (Cause::Disk, "the disk".to_owned()),
            _ if evidence.total.device.is_some() && device_share >= SATURATED => {
                let text = format!(
                    "the disk, which had requests for {} of the time",
                    percent(device_share.min(1.0))
                );
                return Limit { by: Cause::Disk, text };
            }
            _ => (Cause::Clients, format!("perhaps --clients {}", document.load.clients)),
        };
        Limit { by, text: format!("{name}. {}", finding.reason) }
    }

    /// The limit of a load that could not go faster. That on the engine is in the document.
    pub(super) fn at_peak(document: &Document) -> Limit {
        if let (Some(_), Some(measured)) = (&document.results.engine, &document.results.limit) {
            return measured.clone();
        }
        let (by, text) = cause(document);
        Limit { by, text }
    }
}

fn cause(document: &Document) -> (Cause, String) {
    let Document { load, results, server, machine, pauses, .. } = document;
    let share = |share: f64| percent(share.min(1.0));
    let seconds = (load.warm_up_seconds + results.seconds).max(1e-9);
    let ThreadUsage { running, waiting, queued } = results.generator.unwrap_or_default();
    let waiting = waiting.max(pauses.as_ref().map_or(0.0, |pauses| pauses.share));
    // With one request in flight, a thread and a local server take turns, often on one CPU.
    let is_serial = load.rate.is_none() && load.clients <= load.threads;
    let waiting = if is_serial && waiting < 2.0 * running { 0.0 } else { waiting };
    let member = results.member.unwrap_or_default();
    if let Some(quota) = member.cpu_quota
        && let throttled = quota.throttled_seconds / seconds
        && throttled >= OFTEN_THROTTLED
    {
        let (cpus, throttled) = (quota.cpus, share(throttled));
        let text =
            format!("the server's quota of {cpus} CPUs, which throttles it during {throttled} of the time");
        return (Cause::CpuQuota, text);
    }
    if let Some(stages) = &results.stages
        && let busy = member.writes / seconds / stages.max_per_second
        && busy >= SATURATED.max(running)
    {
        return (Cause::Stage, format!("stage {}, which uses {} of a core", stages.limited_by, share(busy)));
    }
    if running + waiting >= SATURATED {
        let remedy =
            if running >= SATURATED { "raise --threads, or use --part" } else { "give it free CPUs" };
        let usage = format!("runs {} of the time and waits {} for a CPU", share(running), share(waiting));
        return (Cause::Generator, format!("the generator, whose thread {usage}; {remedy}"));
    }
    let is_local = |url: &String| ["//127.", "//localhost:", "//[::1]"].iter().any(|host| url.contains(host));
    let is_shared = results.process.is_some() || server.endpoints.iter().any(is_local);
    let shared = || (Cause::Machine, "the CPUs of this machine, which also runs the server".to_owned());
    let cores = member.cpu_seconds / seconds;
    if is_shared
        && cores + results.client_cpu_us * results.per_second / 1e6 >= SATURATED * machine.cpus as f64
    {
        return shared();
    }

    let (busy, syncs) = ((member.sync_seconds + member.other_write_seconds) / seconds, member.syncs.max(1.0));
    let (sync_us, sync_bytes) = (member.sync_seconds * 1e6 / syncs, member.log_bytes / syncs);
    let disk =
        format!("the disk, which writes {} of the time, {} for each sync", share(busy), micros(sync_us));
    let own_clients = load.clients / load.joined_parts.unwrap_or(1).max(1);
    let clients = match load.name.as_str() {
        Kind::SNAPSHOT => "--streams".to_owned(),
        _ => format!("--clients {own_clients}"),
    };
    // By Little's law. It leaves out the wait for a free client.
    let in_flight_us = document.summary().mean_us.min(load.clients as f64 * 1e6 / results.per_second);
    if busy >= SATURATED && sync_bytes >= LARGE_SYNC_BYTES {
        (Cause::Disk, format!("{disk} of {}", bytes(sync_bytes as u64)))
    } else if queued >= MANY_QUEUED && own_clients < OPEN_CLIENTS {
        (
            Cause::Clients,
            format!("{clients}, because {} of the requests waited for a free one", share(queued)),
        )
    } else if busy >= 0.5 && in_flight_us <= MAX_SYNCS_PER_REQUEST * sync_us
        || load.rate.is_some() && in_flight_us <= 2.0 * sync_us
    {
        (
            Cause::Disk,
            if load.rate.is_some() { disk } else { format!("{disk}; more --clients would share a sync") },
        )
    } else if is_shared && waiting > 1.0 - SATURATED {
        shared()
    } else if results.member.is_some() && load.rate.is_none() && cores < SATURATED && document.failed() == 0 {
        (Cause::Clients, format!("{clients}, because neither the generator nor this member is saturated"))
    } else {
        let other = if load.rate.is_some() { "the network" } else { &clients };
        let known = results.member.map(|_| format!("which uses {} cores", number(cores)));
        let known = known.as_deref().unwrap_or("whose /metrics were not read");
        (Cause::Server, format!("the server, {known}, or {other}"))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::activity::{Activity, Stages, UsedQuota};

    /// Ten clients of a remote member, whose puts take 10 ms each, for 10 s.
    fn document(change: impl FnOnce(&mut Document, &mut ThreadUsage, &mut Activity)) -> Document {
        let mut one: Document =
            serde_json::from_str(include_str!("../../tests/reports/load-1.json")).unwrap();
        one.server.endpoints.clear();
        (one.load.clients, one.load.warm_up_seconds, one.machine.cpus) = (10, 0.0, 2);
        (one.load.total, one.load.duration_seconds) = (None, Some(10.0));
        (one.results.seconds, one.results.per_second, one.results.process) = (10.0, 1000.0, None);
        one.results.latency.clear();
        one.results.latency.record(Duration::from_millis(10));
        let mut thread = ThreadUsage::default();
        let mut member = Activity { writes: 10_000.0, syncs: 2000.0, ..Activity::default() };
        change(&mut one, &mut thread, &mut member);
        (one.results.generator, one.results.member) = (Some(thread), Some(member));
        one.results.limit = Some(Limit::of(&one));
        one
    }

    fn by(change: impl FnOnce(&mut Document, &mut ThreadUsage, &mut Activity)) -> Cause {
        document(change).results.limit.unwrap().by
    }

    #[test]
    fn names_each_limit() {
        assert_eq!(by(|_, _, _| {}), Cause::Clients);
        assert_eq!(by(|one, _, _| one.load.rate = Some(1000.0)), Cause::Rate);
        assert_eq!(
            by(|_, thread, member| (thread.running, member.sync_seconds) = (0.9, 9.0)),
            Cause::Generator
        );
        assert_eq!(by(|_, thread, _| thread.waiting = 0.9), Cause::Generator);
        assert_eq!(by(|_, _, member| member.sync_seconds = 9.0), Cause::Disk);
        assert_eq!(by(|_, _, member| (member.sync_seconds, member.syncs) = (9.0, 9000.0)), Cause::Clients);
        assert_eq!(by(|_, _, member| member.cpu_seconds = 19.0), Cause::Server);
        for (throttled_seconds, expected) in [(1.0, Cause::Clients), (9.0, Cause::CpuQuota)] {
            let quota = Some(UsedQuota { cpus: 0.1, throttled_seconds });
            assert_eq!(by(|_, _, member| member.cpu_quota = quota), expected);
        }
        let commits =
            Activity { other_write_seconds: 9.0, syncs: 20.0, log_bytes: 1e7, ..Activity::default() };
        assert_eq!(by(|_, _, member| *member = commits), Cause::Disk);
        let in_turns = ThreadUsage { running: 0.5, waiting: 0.4, queued: 0.0 };
        assert_eq!(by(|one, thread, _| (one.load.clients, *thread) = (1, in_turns)), Cause::Clients);
        let local = vec!["http://127.0.0.1:1".to_owned()];
        assert_eq!(
            by(|one, _, member| (one.server.endpoints, member.cpu_seconds) = (local, 19.0)),
            Cause::Machine
        );
        let stages = Stages { each: Vec::new(), limited_by: "apply".to_owned(), max_per_second: 1100.0 };
        assert_eq!(by(|one, _, _| one.results.stages = Some(stages)), Cause::Stage);
    }

    #[test]
    fn a_late_load_blames_the_server_only_for_its_own_limits() {
        for (running, log_bytes, expected) in
            [(0.1, 1e6, "--clients"), (0.9, 1e6, "the generator"), (0.1, 1e9, "the server")]
        {
            let late = document(|one, thread, member| {
                (one.load.rate, one.load.duration_seconds) = (Some(2000.0), Some(5.0));
                (thread.queued, thread.running) = (1.0, running);
                (member.sync_seconds, member.log_bytes) = (9.0, log_bytes);
            });
            assert!(late.lag_warning().unwrap().starts_with(expected), "{:?}", late.lag_warning());
        }
    }
}
