//! One run: a member with some features, the model beside it, and the check of each response.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use cluster_tests::{Cluster, Member, Plan};
use harness::test_support::{MetricsPage, eventually};
use tests::twin::{Endpoint, Request, Response, difference, mask};
use tests::{Clients, SeededRng};
use tokio::runtime::{Builder, Runtime};

use super::features::{Feature, Stage, Step};
use super::limits::{self, Limits};
use super::model::{COMPACTED, Model, NO_SPACE};
use super::quota::{self, Quota};
use super::requests::{MAX_OPS, Requests, note_options, prefix, value_bytes};
use super::{data, history, machine, replica};

const FLAGS: &[&str] = &[
    "--compression=false",
    "--strict-reconfig-check=false",
    // A start then neither measures the disk nor fills a large segment.
    "--wal-sync-method=direct-dsync",
    "--wal-segment-bytes=4194304",
];
const REQUESTS_PER_ROUND: usize = 16;
/// A run goes on for at most this many more rounds until all its features have held.
const MAX_EXTRA_ROUNDS: usize = 100;
/// Below `--max-request-bytes`.
const MAX_TXN_BYTES: usize = 256 << 10;

thread_local!(static RUNTIME: Runtime = Builder::new_current_thread().enable_all().build().unwrap());

/// As in etcd, a new leader adds its election timeout to each lease.
const MAX_LEASE_EXTENSION_SECS: i64 = 15;

/// Runs a future on the thread's runtime.
pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    RUNTIME.with(|runtime| runtime.block_on(future))
}

/// Starts a task, which makes progress only during [`block_on`].
pub(crate) fn spawn<F: Future<Output: Send> + Send + 'static>(
    future: F,
) -> tokio::task::JoinHandle<F::Output> {
    RUNTIME.with(|runtime| runtime.spawn(future))
}

/// Surrounds each request. Its last argument sends the request and returns the response.
pub(crate) type Around =
    Box<dyn FnMut(&Member, &Request, &mut dyn FnMut() -> Result<Response>) -> Result<Response>>;

pub(crate) struct Run {
    /// Multiplies the data. 1 is about 3 MB.
    pub(crate) size: usize,
    pub(crate) rng: SeededRng,
    pub(crate) requests: Requests,
    pub(crate) model: Model,
    pub(crate) limits: Limits,
    pub(crate) quota: Option<Quota>,
    pub(crate) around: Around,
    pub(crate) cluster: Cluster,
    /// The cluster that stores the witness, if there is one.
    pub(crate) hub: Option<Cluster>,
    /// The number of the replica that follows the member, if there is one.
    pub(crate) replica: Option<usize>,
    /// The number of the member that has the store.
    pub(crate) current: usize,
    /// Whether starts of threads fail once the member is ready.
    pub(crate) fails_threads: bool,
    /// `None` while the member is down.
    endpoint: Option<Endpoint>,
    features: Vec<&'static Feature>,
    /// The features that have shown that they hold.
    held: BTreeSet<&'static str>,
    /// The options that had an effect since the store was ready.
    options: BTreeSet<&'static str>,
}

// The course of a run.
impl Run {
    /// Returns a running member whose store has these features.
    pub(crate) fn prepare(seed: u64, size: usize, features: Vec<&'static Feature>) -> Result<Run> {
        let cores = machine::cores(seed);
        println!("{cores} cores");
        let mut plan = Plan::of(1).flags(FLAGS).flags(&[&format!("--cores={cores}")]);
        plan = plan.file_variable("GRAVEN_TEST_FAIL_THREADS", machine::FAILURES_FILE);
        if seed.is_multiple_of(2) {
            plan = plan.tiny_base();
        }
        for feature in &features {
            plan = (feature.plan)(plan);
        }
        let mut run = Run {
            size,
            rng: SeededRng::new(seed.rotate_left(32) ^ 1),
            requests: Requests::new(seed, data::hot_keys(size)),
            model: Model::new(),
            limits: Limits::default(),
            quota: None,
            around: Box::new(|_, _, send| send()),
            cluster: plan.prepare()?,
            hub: None,
            replica: None,
            current: 0,
            fails_threads: false,
            endpoint: None,
            features,
            held: BTreeSet::new(),
            options: BTreeSet::new(),
        };
        run.take_steps(run.steps(Stage::Create))?;
        if run.endpoint.is_none() {
            run.start()?;
        }
        data::load(&mut run)?;
        run.random_requests(REQUESTS_PER_ROUND)?;
        let mut changes = run.steps(Stage::Change);
        changes.sort_by_cached_key(|_| run.rng.next_u64());
        run.take_steps(changes)?;
        run.take_steps(run.steps(Stage::Ready))?;
        run.options.clear();
        Ok(run)
    }

    /// Sends rounds of random requests, between the steps of the features. Then it compares the whole store.
    pub(crate) fn exercise(&mut self, rounds: usize) -> Result<()> {
        let mut once: Vec<_> =
            self.steps(Stage::Once).into_iter().map(|step| (self.rng.below(rounds), step)).collect();
        for round in 0..rounds + MAX_EXTRA_ROUNDS {
            if round >= rounds && once.is_empty() {
                break;
            }
            self.take_steps(self.steps(Stage::Round))?;
            for (due, step) in std::mem::take(&mut once) {
                if due > round || !self.take_step(step)? {
                    once.push((due, step));
                }
            }
            self.random_requests(REQUESTS_PER_ROUND)?;
            self.large_read(round)?;
            quota::recover(self)?;
        }
        ensure!(once.is_empty(), "{} has not held", once[0].1.0);
        for Feature { name, .. } in &self.features {
            ensure!(self.held.contains(name), "{name} has not held");
        }
        replica::compare_and_remove(self)?;
        history::compare(self)?;
        limits::compare_sizes(self)?;
        quota::compare_size(self)
    }

    /// Returns the features that held and the options that had an effect. Dropping a run prints the member's log.
    pub(crate) fn close(self) -> BTreeSet<&'static str> {
        self.cluster.close();
        self.hub.into_iter().for_each(Cluster::close);
        &self.held | &self.options
    }

    fn steps(&self, stage: Stage) -> Vec<(&'static str, Step)> {
        let all = self.features.iter().flat_map(|it| it.steps.iter().map(|step| (it.name, step)));
        all.filter(|(_, (of, _))| *of == stage).map(|(name, (_, step))| (name, *step)).collect()
    }

    fn take_steps(&mut self, steps: Vec<(&'static str, Step)>) -> Result<()> {
        steps.into_iter().try_for_each(|step| self.take_step(step).map(drop))
    }

    fn take_step(&mut self, (name, step): (&'static str, Step)) -> Result<bool> {
        let holds = step(self).with_context(|| format!("in a step of the feature `{name}`"))?;
        self.held.extend(holds.then_some(name));
        Ok(holds)
    }

    /// In turns: all keys, all keys with random options, and a list in pages. A small store is read twice at first, to
    /// get a long response.
    fn large_read(&mut self, round: usize) -> Result<()> {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let random = self.requests.range(&self.model);
        let range = match round % 3 {
            0 if self.size > 1 || round > 0 => all,
            0 => {
                let success = vec![RequestOp { request: Some(Op::RequestRange(all)) }; 2];
                return self.send(&Request::Txn(TxnRequest { success, ..TxnRequest::default() })).map(drop);
            }
            1 => RangeRequest { key: all.key, range_end: all.range_end, ..random },
            _ => {
                let limit = (data::OBJECT_COUNT * self.size / 3) as i64;
                let keys_only = self.rng.one_in(2);
                return self.list(RangeRequest { limit, keys_only, ..prefix(data::OBJECTS) }).map(drop);
            }
        };
        self.send(&Request::Range(range)).map(drop)
    }
}

// The member.
impl Run {
    pub(crate) fn member(&self) -> &Member {
        &self.cluster[self.current]
    }

    pub(crate) fn member_mut(&mut self) -> &mut Member {
        &mut self.cluster[self.current]
    }

    pub(crate) fn start(&mut self) -> Result<()> {
        machine::fail_every(self, 0)?;
        self.member_mut().start()?;
        self.connect()
    }

    /// Waits for the current member, which has just started.
    pub(crate) fn connect(&mut self) -> Result<()> {
        block_on(self.member().ready())?;
        self.endpoint = Some(block_on(Endpoint::connect(&self.member().endpoint(), &[]))?);
        self.limits.reset();
        machine::draw_failures(self)
    }

    /// Sends the requests of `step` to another member. Linearizable reads before and after make both members current.
    pub(crate) fn through<T>(&mut self, other: usize, step: impl FnOnce(&mut Run) -> Result<T>) -> Result<T> {
        let catch_up = |member: &Member| {
            block_on(eventually("a read", async || Ok(member.client().get("none").await?)))
        };
        catch_up(&self.cluster[other])?;
        let endpoint = block_on(Endpoint::connect(&self.cluster[other].endpoint(), &[]))?;
        let own = self.endpoint.replace(endpoint);
        let result = step(self).with_context(|| format!("through m{other}"))?;
        self.endpoint = own;
        catch_up(self.member())?;
        Ok(result)
    }

    pub(crate) fn stop(&mut self) -> Result<()> {
        self.endpoint = None;
        let status = block_on(self.member_mut().terminate())?;
        ensure!(status.success() || status.code().is_none(), "the member has ended with {status}");
        Ok(())
    }

    /// Clients for calls that the model does not see, on the connection of the other requests.
    pub(crate) fn clients(&self) -> Clients {
        Clients::over(self.channel())
    }

    pub(crate) fn channel(&self) -> tonic::transport::Channel {
        self.endpoint.as_ref().expect("the member runs").channel()
    }

    /// The sum of the series with this name.
    pub(crate) fn metric(&self, name: &str) -> Result<usize> {
        let page = MetricsPage::get(self.member().endpoint())?;
        let line = page.text().split_once(&format!("\n{name} ")).with_context(|| format!("no {name}"))?.1;
        Ok(line.lines().next().unwrap_or_default().parse::<f64>()? as usize)
    }
}

// Requests.
impl Run {
    /// Sends a request, and compares its response with the model, the limits and the quota.
    pub(crate) fn send(&mut self, request: &Request) -> Result<Response> {
        let context = |revision| format!("at revision {revision}, for {:.1500}", format!("{request:?}"));
        let revision = self.model.revision;
        self.exchange(request).with_context(|| context(revision))
    }

    fn exchange(&mut self, request: &Request) -> Result<Response> {
        limits::await_sizes(self, request)?;
        let (endpoint, sent_at) = (self.endpoint.as_mut().expect("the member runs"), Instant::now());
        let mut send = || block_on(endpoint.response(request));
        let response = (self.around)(&self.cluster[self.current], request, &mut send)?;
        let is_limited = self.limits.check(request, &response, &self.model, sent_at)?;
        if let Some(quota) = self.quota.as_mut().filter(|_| !is_limited) {
            quota.check(request, &response, &self.model)?;
        }
        if is_limited || (self.quota.is_some() && response == NO_SPACE.response()) {
            return Ok(response);
        }
        if response == COMPACTED.response() {
            quota::follow_compactions(self)?;
        }
        let (mut expected, mut masked) = (self.model.apply(request), response.clone());
        if let Response::LeaseTimeToLive(lease) = &mut masked
            && lease.ttl <= lease.granted_ttl + MAX_LEASE_EXTENSION_SECS
        {
            lease.ttl = lease.ttl.min(lease.granted_ttl);
        }
        mask(request, &mut expected);
        mask(request, &mut masked);
        if let Some(difference) = difference(&expected, &masked) {
            bail!("the member (subject) differs from the model (reference):\n{difference}");
        }
        note_options(request, &response, &mut self.options);
        Ok(response)
    }

    pub(crate) fn random_requests(&mut self, count: usize) -> Result<()> {
        (0..count).try_for_each(|_| {
            let request = self.requests.next(&self.model);
            self.send(&request).map(drop)
        })
    }

    /// Puts distinct keys in few transactions. A limit or the quota may reject any of them.
    pub(crate) fn put_all(&mut self, puts: impl IntoIterator<Item = PutRequest>) -> Result<()> {
        let (mut puts, mut success, mut bytes) = (puts.into_iter().peekable(), Vec::new(), 0);
        while let Some(put) = puts.next() {
            bytes += put.key.len() + put.value.len();
            success.push(RequestOp { request: Some(Op::RequestPut(put)) });
            if success.len() == MAX_OPS || bytes >= MAX_TXN_BYTES || puts.peek().is_none() {
                let success = std::mem::take(&mut success);
                self.send(&Request::Txn(TxnRequest { success, ..TxnRequest::default() }))?;
                bytes = 0;
            }
        }
        Ok(())
    }

    /// Lists a range at one revision as Kubernetes does, with a random request after each page. Returns the bytes of
    /// the values of each page, or `None` if a compaction has ended the list.
    pub(crate) fn list(&mut self, mut range: RangeRequest) -> Result<Option<Vec<usize>>> {
        let mut pages = Vec::new();
        while let Response::Range(page) = self.send(&Request::Range(range.clone()))? {
            pages.push(value_bytes(&page));
            let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(Some(pages)) };
            range.key = [&last.key[..], b"\0"].concat().into();
            if range.revision == 0 {
                range.revision = page.header.unwrap_or_default().revision;
            }
            self.random_requests(1)?;
        }
        Ok(None)
    }
}
