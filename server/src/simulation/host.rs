//! A simulated machine with its disk and clock, and the starts and crashes of its member.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rand::RngExt as _;
use replication::Error::{Diverged, MarkedDiverged, Wiped};
use replication::{Bootstrap, Status};
use state::lease::Clock;

use super::database::DATABASE;
use super::disk_faults::Disk;
use super::durability::DurableState;
use super::plan::{ELECTION, Fault, Kind, Millis, TICK};
use super::process::Process;
use super::stages::Schedule;
use super::world::{Event, World};
use crate::metrics::Metrics;
use crate::version::ETCD_VERSION;

const CLUSTER: u64 = 0xc1;
const OUTDATED_VERSION: &str = "3.6.14";

pub(super) struct Host {
    pub(super) id: u64,
    pub(super) disk: Disk,
    pub(super) bootstrap: Bootstrap,
    pub(super) cluster_id: u64,
    pub(super) is_forced: bool,
    pub(super) revision_after_forcing: Option<u64>,
    /// What its wall clock shows at the start of the simulation.
    pub(super) first_unix_time: Duration,
    /// The version that it reports.
    pub(super) version: &'static str,
    pub(super) metrics: Arc<Metrics>,
    pub(super) process: Option<Process>,
    /// How far its clock has jumped, in milliseconds.
    pub(super) jumped: Arc<AtomicU64>,
    clock: Clock,
    /// It neither starts nor steps before this time.
    pub(super) busy_until: Millis,
    /// A sync failure to arm at the next start or snapshot.
    pub(super) later_sync_failure: Option<u32>,
    /// The suffix of the corrupted files, until the member has recovered.
    pub(super) corrupted: Option<&'static str>,
    /// Its disk lost entries up to this index. Cleared when it has them again.
    pub(super) missing_index: Option<u64>,
    pub(super) durable: DurableState,
    /// Set if its disk was wiped: how often it has been rejected for that.
    pub(super) wiped_rejections: Option<u32>,
    /// Set if its disk is from another history, which the oracle does not know: how often it has stopped for that.
    pub(super) divergence_stops: Option<u32>,
    /// The member that had its address before.
    pub(super) predecessor: u64,
    /// The revision at which its watcher resumes after a restart.
    watched: i64,
    /// By `Stage`.
    pub(super) schedules: [Schedule; 4],
    /// A crash or power cut that waits for a log write, or a kill that waits for a response.
    pub(super) next_crash: Option<Fault>,
    /// Its next start must know that the entries up to this index are committed.
    pub(super) shown_before_kill: u64,
}

impl Host {
    pub(super) fn clock(&self) -> Clock {
        Arc::clone(&self.clock)
    }

    pub(super) fn status(&self) -> Option<&Status> {
        self.process.as_ref().map(|process| &process.stepper.status)
    }

    /// Whether the disk has given the member a reason to stop.
    pub(super) fn has_disk_fault(&self) -> bool {
        let faults = self.disk.faults();
        faults.has_failed || faults.has_lied || faults.is_full
    }

    pub(super) fn has_lost_data(&self) -> bool {
        self.corrupted.is_some() || self.missing_index.is_some() || self.has_flipped_bit()
    }

    pub(super) fn has_flipped_bit(&self) -> bool {
        self.disk.faults().flipped.is_some()
    }

    pub(super) fn arm_sync_failure(&mut self) {
        if let Some(syncs_until_failure) = self.later_sync_failure.take() {
            self.disk.faults().syncs_until_failure = Some(syncs_until_failure);
        }
    }
}

impl World {
    pub(super) fn add_host(&mut self, bootstrap: Bootstrap) -> u64 {
        self.last_member += 1;
        let (id, disk, jumped) = (
            self.last_member,
            Disk::new(Default::default(), self.settings.overlaps),
            Arc::<AtomicU64>::default(),
        );
        let (epoch, parts) = (Instant::now(), [Arc::clone(&self.time), Arc::clone(&jumped)]);
        let millis = move || parts.iter().map(|part| part.load(Ordering::Relaxed)).sum();
        let host = Host {
            id,
            disk,
            bootstrap,
            cluster_id: CLUSTER,
            is_forced: false,
            revision_after_forcing: None,
            first_unix_time: Duration::ZERO,
            version: if id == self.settings.outdated_member { OUTDATED_VERSION } else { ETCD_VERSION },
            metrics: Arc::clone(&self.metrics),
            process: None,
            jumped,
            clock: Arc::new(move || epoch + Duration::from_millis(millis())),
            busy_until: 0,
            later_sync_failure: None,
            corrupted: None,
            missing_index: None,
            durable: DurableState::default(),
            wiped_rejections: None,
            divergence_stops: None,
            predecessor: 0,
            watched: 0,
            schedules: Default::default(),
            next_crash: None,
            shown_before_kill: 0,
        };
        self.hosts.insert(id, host);
        let phase = self.rng.random_range(0..TICK);
        self.after(phase, Event::Tick(id));
        id
    }

    pub(super) fn tick(&mut self, id: u64) {
        let is_full = self.has_fault(id, Kind::FullDisk);
        let Some(host) = self.hosts.get(&id) else { return };
        host.disk.set_full(is_full);
        match host.process {
            _ if host.busy_until > self.now => {}
            None => self.start(id),
            Some(_) => {
                self.check_remaining_ttls(id);
                self.step_raft(id, true);
            }
        }
        let tick = self.settings.tick;
        self.after(if self.has_fault(id, Kind::FastTicks) { tick / 4 } else { tick }, Event::Tick(id));
    }

    fn start(&mut self, id: u64) {
        let host = self.hosts.get_mut(&id).unwrap();
        if self.rng.random() {
            host.arm_sync_failure();
        }
        match (Process::start(host, &self.settings, self.rng.random(), self.now), host.corrupted) {
            (Ok(mut process), _) => {
                process.shared.watcher.watch_from(host.watched);
                let is_compressed = process.stepper.state().machine.store().saved_bytes() > 0;
                host.process = Some(process);
                self.count("starts");
                self.check_start_after_kill(id);
                if is_compressed {
                    self.count("starts with compressed values");
                }
                self.step_raft(id, false);
            }
            (Err(_), Some(ending)) if !host.has_disk_fault() => {
                host.disk.fake.remove_files(|name| name != DATABASE || ending == DATABASE);
                host.bootstrap = Bootstrap::Recover;
                self.count("repairs");
            }
            (Err(error), _) => self.stopped(id, &error),
        }
    }

    /// After a step of any stage: checks and delivers what the member has produced. `None` if it has stopped.
    pub(super) fn end_step<T>(&mut self, id: u64, result: Result<T, replication::Error>) -> Option<T> {
        let host = self.hosts.get_mut(&id).unwrap();
        let process = host.process.as_mut().unwrap();
        let (outbox, status) = (mem::take(&mut *process.shared.port.outbox()), &process.stepper.status);
        outbox.witness_requests.into_iter().for_each(|request| process.member.handles.witness.ask(request));
        let is_recovering = status.is_recovering();
        if status.is_leader() {
            self.oracle.leads(id, status.term());
        }
        if result.is_ok() {
            host.durable.check_term(status);
            process.check_limits();
            host.missing_index.take_if(|index| !is_recovering && status.applied() >= *index);
            host.corrupted.take_if(|_| !is_recovering);
        }
        if host.divergence_stops.is_none() {
            self.collect_outputs(id);
        }
        outbox.renewals.into_iter().for_each(|(lease, ttl, at)| self.oracle.promised(lease, ttl, at));
        self.send_peer_calls(id, outbox.requests, outbox.responses);
        outbox.store_requests.into_iter().for_each(|request| self.send_to_witness(id, request));
        for message in outbox.messages {
            self.oracle.sent(&message, is_recovering && result.is_ok());
            self.check_promise(id, &message);
            self.send(id, message);
        }
        for (to, term, snapshot) in outbox.snapshots {
            self.send_snapshot(id, to, term, snapshot);
        }
        match (outbox.stopped, result) {
            (_, Err(error @ replication::Error::SafetyViolation { .. })) => panic!("member {id}: {error}"),
            (Some(why), _) => self.stopped(id, &anyhow::anyhow!(why)),
            (None, Err(error)) => self.stopped(id, &error.into()),
            (None, Ok(value)) => {
                if self.process(id).tasks.is_woken() {
                    self.wake(id);
                }
                return Some(value);
            }
        }
        None
    }

    /// A member may stop only because of an injected fault. A full disk must not stop a running member.
    pub(super) fn stopped(&mut self, id: u64, error: &anyhow::Error) {
        let host = self.host(id);
        let has_lied = host.disk.faults().has_lied || host.has_flipped_bit();
        let is_expected =
            has_lied || host.disk.faults().has_failed || (host.process.is_none() && host.has_disk_fault());
        match (&mut host.wiped_rejections, &mut host.divergence_stops, error.downcast_ref()) {
            (Some(count), _, Some(Wiped { .. }))
            | (_, Some(count), Some(Diverged { .. } | MarkedDiverged { .. })) => *count += 1,
            _ => assert!(is_expected, "member {id} stops: {error:#}"),
        }
        self.count("stops");
        let down = self.rng.random_range(0..2 * ELECTION);
        self.crash(id, down);
    }

    pub(super) fn crash(&mut self, id: u64, down: Millis) {
        self.interrupt_writes(id);
        self.count_interrupted_jobs(id);
        self.close_connections(id);
        let host = self.hosts.get_mut(&id).unwrap();
        host.schedules.iter_mut().for_each(|schedule| schedule.busy_until = 0);
        host.disk.crash(&mut self.rng);
        host.shown_before_kill = 0;
        if host.disk.faults().flipped.take().is_some() {
            (host.corrupted, host.durable) = (Some(DATABASE), DurableState::default());
        }
        if let Some(process) = host.process.take() {
            (host.watched, host.version) = (process.shared.watcher.next, ETCD_VERSION);
        }
        host.busy_until = self.now + down;
    }
}
