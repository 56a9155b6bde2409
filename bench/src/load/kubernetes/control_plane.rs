//! The control plane scenario: chooses each operation and runs its steps.

use std::collections::VecDeque;
use std::time::Instant;

use api::etcdserverpb::WatchCreateRequest;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::cleanup::clean;
use super::compactor::{Compactor, Ended};
use super::event_leases::Leases;
use super::list::{List, PageResult, WRONG_COUNT};
use super::objects::{MISSING_EVENT, Objects, WatchEvent};
use super::rates::UPDATES;
use super::resource::{self, Resource, end_of};
use super::setup::{check_empty, create_objects};
use super::{Cluster, kind};
use crate::client::{self, Client, Method, Target};
use crate::error::Result;
use crate::load::driver::{self, Log, OpResult, Reply, Scenario, Turn};
use crate::load::manifests::{Manifests, REPLICAS};
use crate::load::plan::Plan;
use crate::load::stats::Stats;
use crate::load::watching::{Response, create};
use crate::load::wire::{self, MALFORMED, Violation, check_read, check_write};
use crate::measure::Stop;

const CONFLICT: Violation = "wrong response: a transaction found an unexpected mod_revision of its object";
const COUNT_HAS_KEYS: Violation = "wrong response: a count-only range returned keys";

/// This load always runs on a single thread.
pub(crate) struct ControlPlane {
    cluster: Cluster,
    target: Target,
    rates: [f64; 8],
    random: ChaCha8Rng,
    manifests: Manifests,
    /// The first pod of the workload that is being updated, and the number of its remaining updates.
    rollout: (usize, usize),
    /// Indexed by [`Resource`].
    objects: [Objects; 5],
    leases: Leases,
    compactor: Compactor,
    operations: Vec<Operation>,
    /// The clients whose operation waits for an object or a lease.
    waiting: VecDeque<usize>,
    /// The (resource, revision, count) results of lists and counts, checked at the end.
    observed_counts: Vec<(Resource, i64, i64)>,
    /// The prefix was empty at the start, so the cleanup may delete its keys.
    is_ours: bool,
    /// The highest revision received so far.
    max_revision: i64,
}

#[derive(Clone, Debug)]
struct Operation {
    kind: usize,
    connection: usize,
    intended: Instant,
    /// When its last call was sent. `max_revision` is the highest revision received before that.
    sent: Instant,
    max_revision: i64,
    step: Step,
}

impl Operation {
    fn new(kind: usize, Turn { connection, due, .. }: Turn) -> Operation {
        Operation { kind, connection, intended: due, sent: due, max_revision: 0, step: Step::Waiting }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Waiting,
    /// A transaction on an object whose `mod_revision` is known or guessed.
    Write {
        resource: Resource,
        number: usize,
        is_known: bool,
    },
    Grant,
    List(Resource, List),
    Count(Resource),
    Mark,
    Compact,
}

enum NextStep {
    Call(Method, Vec<u8>),
    /// Start the operation, or start it again.
    Begin,
    End,
}

impl ControlPlane {
    pub(crate) fn new(plan: &Plan, cluster: &Cluster) -> ControlPlane {
        let now = Instant::now();
        let operation = Operation::new(0, Turn { client: 0, connection: 0, due: now });
        ControlPlane {
            rates: cluster.rates(),
            target: plan.target.clone(),
            random: ChaCha8Rng::seed_from_u64(plan.seed),
            manifests: Manifests::new(plan.seed),
            rollout: (0, 0),
            objects: Resource::ALL.map(|resource| Objects::new(&[], resource == Resource::Event)),
            leases: Leases::new(cluster.event_ttl),
            compactor: Compactor::new(&cluster.prefix, cluster.compact_every, now, 0),
            operations: vec![operation; plan.clients],
            waiting: VecDeque::new(),
            observed_counts: Vec::new(),
            is_ours: false,
            max_revision: 0,
            cluster: cluster.clone(),
        }
    }

    /// Chooses the kind of the next operation, weighted by the rates.
    fn choose(&mut self, due: Instant) -> usize {
        if self.compactor.is_due(due) {
            return kind::COMPACTION;
        }
        let mut at = self.random.random::<f64>() * self.rates.iter().sum::<f64>();
        let chosen = self.rates.iter().position(|rate| {
            at -= rate;
            at < 0.0
        });
        chosen.unwrap_or(kind::RENEWAL)
    }

    /// The first call of a client's operation. `None` if it must wait.
    fn first_call(&mut self, client: usize) -> Option<(Method, Vec<u8>)> {
        let Operation { kind, intended, .. } = self.operations[client];
        let (step, method, message) = match kind {
            kind::LIST => {
                let resource = Resource::ALL[self.random.random_range(0..Resource::ALL.len())];
                let list = List::new(resource.prefix(&self.cluster.prefix), self.cluster.page.into());
                let request = list.request();
                (Step::List(resource, list), Method::Range, request)
            }
            kind::COUNT => {
                let resource = Resource::ALL[self.random.random_range(0..Resource::ALL.len())];
                let prefix = resource.prefix(&self.cluster.prefix);
                let request = resource::count(prefix.clone().into(), end_of(&prefix));
                (Step::Count(resource), Method::Range, request)
            }
            kind::COMPACTION => (Step::Mark, Method::Txn, self.compactor.mark()),
            kind::EVENT => match self.leases.take(Instant::now()) {
                Some(lease) => {
                    let number = self.of(Resource::Event).create(intended);
                    return Some(self.write(client, Resource::Event, number, Change::Put { lease }));
                }
                None if self.leases.is_grant_in_flight => return None,
                None => (Step::Grant, Method::LeaseGrant, self.leases.request()),
            },
            kind::CREATE => {
                let number = self.of(Resource::Pod).create(intended);
                return Some(self.write(client, Resource::Pod, number, Change::Put { lease: 0 }));
            }
            kind::UPDATE => {
                let number = self.pod_to_update()?;
                return Some(self.write(client, Resource::Pod, number, Change::Put { lease: 0 }));
            }
            kind::DELETE => {
                let number = self.objects[Resource::Pod as usize].any(&mut self.random)?;
                return Some(self.write(client, Resource::Pod, number, Change::Delete));
            }
            _ => {
                let resource = if kind == kind::STATUS { Resource::Node } else { Resource::Lease };
                let number = self.of(resource).next_round_robin()?;
                return Some(self.write(client, resource, number, Change::Put { lease: 0 }));
            }
        };
        self.operations[client].step = step;
        Some((method, message))
    }

    /// The pods of one workload are updated at about the same time, as in a rollout.
    fn pod_to_update(&mut self) -> Option<usize> {
        let (pods, replicas) = (&self.objects[Resource::Pod as usize], REPLICAS as usize);
        let (first, left) = &mut self.rollout;
        if *left == 0 {
            (*first, *left) =
                (pods.any(&mut self.random)? / replicas * replicas, replicas * UPDATES as usize);
        }
        let number = pods
            .any_of(*first..*first + replicas, &mut self.random)
            .or_else(|| pods.any(&mut self.random))?;
        *left -= 1;
        Some(number)
    }

    fn write(
        &mut self,
        client: usize,
        resource: Resource,
        number: usize,
        change: Change,
    ) -> (Method, Vec<u8>) {
        let intended = self.operations[client].intended;
        let is_delete = matches!(change, Change::Delete);
        let (mod_revision, is_known) = self.of(resource).write(number, is_delete, intended);
        self.operations[client].step = Step::Write { resource, number, is_known };
        let key = resource.key(&self.cluster.prefix, number);
        let message = match change {
            Change::Delete => resource::delete(&key, mod_revision),
            Change::Put { lease } => {
                let version = self.of(resource).next_version(number);
                resource::put(&key, mod_revision, resource.value(&self.manifests, number, version), lease)
            }
        };
        (Method::Txn, message)
    }

    fn of(&mut self, resource: Resource) -> &mut Objects {
        &mut self.objects[resource as usize]
    }

    /// Starts a client's operation. Returns false if it must wait, and then queues it.
    fn launch(&mut self, grpc: &mut Client, client: usize) -> bool {
        let Some((method, message)) = self.first_call(client) else {
            self.operations[client].step = Step::Waiting;
            self.waiting.push_back(client);
            return false;
        };
        self.call(grpc, client, method, &message);
        true
    }

    fn call(&mut self, grpc: &mut Client, client: usize, method: Method, message: &[u8]) {
        let operation = &mut self.operations[client];
        (operation.sent, operation.max_revision) = (Instant::now(), self.max_revision);
        grpc.call(operation.connection, method, message, client as u64);
    }

    /// Starts the waiting operations that can now proceed.
    fn launch_waiting(&mut self, grpc: &mut Client) {
        // The search for a free object is slow if there is none, so it fails at most once for each kind.
        let mut must_wait = [false; kind::NAMES.len()];
        for _ in 0..self.waiting.len() {
            let Some(client) = self.waiting.pop_front() else { return };
            let kind = self.operations[client].kind;
            if must_wait[kind] {
                self.waiting.push_back(client);
            } else {
                must_wait[kind] = !self.launch(grpc, client);
            }
        }
    }

    /// Checks a response and decides the next step.
    fn on_response(
        &mut self,
        client: usize,
        response: &[u8],
        at: Instant,
        log: &mut Log,
    ) -> Result<NextStep, Violation> {
        let Operation { sent, max_revision, intended, .. } = self.operations[client];
        match &mut self.operations[client].step {
            Step::Write { resource, number, is_known } => {
                let (resource, number, is_known) = (*resource, *number, *is_known);
                let (txn, found) = wire::txn_of_one(response)?;
                if txn.succeeded {
                    let revision = check_write(txn.revision, max_revision)?;
                    self.max_revision = self.max_revision.max(revision);
                    self.of(resource).acknowledged(number, revision)?;
                    return Ok(NextStep::End);
                }
                if is_known {
                    return Err(CONFLICT);
                }
                let mod_revision = found.ok_or(MALFORMED)?.mod_revision;
                self.of(resource).set_mod_revision(number, mod_revision);
                if mod_revision == 0 {
                    return Ok(NextStep::End);
                }
                let is_delete = self.operations[client].kind == kind::DELETE;
                let change = if is_delete { Change::Delete } else { Change::Put { lease: 0 } };
                let (method, message) = self.write(client, resource, number, change);
                Ok(NextStep::Call(method, message))
            }
            Step::Grant => {
                self.leases.granted(response, at)?;
                log.success(kind::GRANT, intended, sent, at);
                Ok(NextStep::Begin)
            }
            Step::List(resource, list) => {
                let page_result = list.page(response, max_revision)?;
                log.success(kind::PAGE, intended, sent, at);
                match page_result {
                    PageResult::More => Ok(NextStep::Call(Method::Range, list.request())),
                    PageResult::End { revision, count } => {
                        self.observed_counts.push((*resource, revision, count));
                        Ok(NextStep::End)
                    }
                }
            }
            Step::Count(resource) => {
                let range = wire::range(response)?;
                check_read(range.revision, max_revision)?;
                if range.kvs > 0 {
                    return Err(COUNT_HAS_KEYS);
                }
                self.observed_counts.push((*resource, range.revision, range.count));
                Ok(NextStep::End)
            }
            Step::Mark => {
                let Some(message) = self.compactor.marked(response)? else {
                    self.compactor.ended(Ended::Marked);
                    return Ok(NextStep::End);
                };
                self.operations[client].step = Step::Compact;
                Ok(NextStep::Call(Method::Compact, message))
            }
            Step::Compact => {
                self.compactor.ended(Ended::Marked);
                Ok(NextStep::End)
            }
            Step::Waiting => unreachable!("a waiting operation has no call in flight"),
        }
    }

    /// Updates the model after a failed call or a wrong response.
    fn failed(&mut self, client: usize) {
        match self.operations[client].step {
            Step::Write { resource, number, .. } => self.of(resource).failed(number),
            Step::Grant => self.leases.is_grant_in_flight = false,
            Step::Mark => self.compactor.ended(Ended::NotMarked),
            Step::Compact => self.compactor.ended(Ended::Marked),
            _ => {}
        }
    }

    fn on_watch_response(&mut self, response: Response<'_>, at: Instant, log: &mut Log) {
        let objects =
            usize::try_from(response.watch_id - 1).ok().and_then(|watch| self.objects.get_mut(watch));
        let Some(objects) = objects else { return };
        response.check_events(at, log, |event, log| {
            let observed = WatchEvent {
                number: Resource::number(event.kv.key),
                revision: event.kv.mod_revision,
                header_revision: response.revision,
                is_delete: event.is_delete,
                before: event.prev_kv.map_or(0, |before| before.mod_revision),
            };
            if let Some(cause) = objects.event(observed)? {
                log.success(kind::WATCH, cause, cause, at);
            }
            Ok(())
        });
    }
}

enum Change {
    Put { lease: i64 },
    Delete,
}

impl Scenario for ControlPlane {
    fn kinds(&self) -> &'static [&'static str] {
        kind::NAMES
    }

    fn secondary(&self) -> &'static [usize] {
        kind::SECONDARY
    }

    fn prepare(&mut self, grpc: &mut Client, stop: &Stop, _: &mut Stats) -> Result<()> {
        check_empty(grpc, &self.cluster.prefix)?;
        self.is_ours = true;
        let revisions = create_objects(grpc, &self.cluster, &self.manifests, stop)?;
        let highest = revisions.iter().flatten().copied().max().unwrap_or(0);
        for (resource, revisions) in Resource::ALL.into_iter().zip(revisions) {
            self.objects[resource as usize] = Objects::new(&revisions, resource == Resource::Event);
        }
        self.max_revision = highest;
        let watch = |resource: Resource| {
            let prefix = resource.prefix(&self.cluster.prefix);
            WatchCreateRequest {
                key: prefix.clone().into(),
                range_end: end_of(&prefix),
                start_revision: highest + 1,
                progress_notify: true,
                prev_kv: true,
                ..WatchCreateRequest::default()
            }
        };
        let watches = Resource::ALL.map(watch).to_vec();
        create(grpc, watches.len(), watches, stop, |_, _| {}).map(drop)
    }

    fn start(&mut self, _: &mut Client, now: Instant) {
        let Cluster { prefix, compact_every, .. } = &self.cluster;
        self.compactor = Compactor::new(prefix, *compact_every, now, self.max_revision);
    }

    fn begin(&mut self, grpc: &mut Client, turn: Turn) {
        self.operations[turn.client] = Operation::new(self.choose(turn.due), turn);
        self.launch(grpc, turn.client);
    }

    fn on_reply(&mut self, grpc: &mut Client, reply: Reply<'_>, log: &mut Log) -> OpResult {
        let Reply { client, at, response, .. } = reply;
        let next = response
            .map_err(Into::into)
            .and_then(|response| Ok(self.on_response(client, response, at, log)?));
        let result = match next {
            Ok(NextStep::Call(method, message)) => {
                self.call(grpc, client, method, &message);
                return Ok(driver::Step::Pending);
            }
            Ok(NextStep::Begin) => {
                self.launch(grpc, client);
                Ok(driver::Step::Pending)
            }
            Ok(NextStep::End) => Ok(driver::Step::Success(self.operations[client].kind)),
            Err(problem) => {
                self.failed(client);
                Err(problem)
            }
        };
        self.launch_waiting(grpc);
        result
    }

    fn on_stream(
        &mut self,
        grpc: &mut Client,
        event: &client::Event<'_>,
        log: &mut Log,
    ) -> Result<(), String> {
        match Response::of(event, log)? {
            Some(response) if response.canceled => return Err(response.why()),
            Some(response) => self.on_watch_response(response, event.at, log),
            None => {}
        }
        self.launch_waiting(grpc);
        Ok(())
    }

    fn pending(&mut self, _: bool) -> usize {
        self.objects.iter().map(Objects::pending).sum()
    }

    fn expire(&mut self, before: Instant, log: &mut Log) {
        let missing: u64 = self.objects.iter_mut().map(|objects| objects.expire(before)).sum();
        (0..missing).for_each(|_| log.wrong(MISSING_EVENT, Instant::now()));
    }

    /// A write in flight must not be applied after the cleanup.
    fn needs_drain(&self) -> bool {
        true
    }

    fn close(&mut self, _: &mut Client, log: &mut Log) {
        for (resource, revision, count) in std::mem::take(&mut self.observed_counts) {
            if self.of(resource).count_at(revision).is_some_and(|expected| expected != count) {
                log.wrong(WRONG_COUNT, Instant::now());
            }
        }
        if self.is_ours {
            clean(&self.target, &self.cluster.prefix, self.leases.all(), self.compactor.key());
        }
    }
}
