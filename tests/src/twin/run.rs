//! The main loop: sends requests, masks and compares responses, and verifies the watchers.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{
    AlarmMember, AlarmRequest, DeleteRangeRequest, HashKvRequest, PutRequest, RangeRequest,
    WatchCreateRequest, WatchResponse,
};
use api::mvccpb::Event;
use harness::test_support::TIMEOUT;

use super::compare::{difference, mask, mask_omitted_leases};
use super::endpoint::Endpoint;
use super::generator::{ANY, KnownState, LOG, PRESENT};
use super::mixer::Mixer;
use super::planted_fault::PlantedFault;
use super::request::{Request, Response};
use super::watch_stream::WatchExpectation;

const BARRIER_EVERY: usize = 150;
/// The interval between progress requests. A server may ignore one while a watcher is catching up.
const PROGRESS_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// HOST:PORT of the reference server.
    pub reference: String,
    /// HOST:PORT of the server under test.
    pub subject: String,
    /// Determines every request.
    pub seed: u64,
    /// The number of requests.
    pub requests: usize,
    /// A fault to plant in the subject's responses.
    pub planted_fault: Option<PlantedFault>,
    /// The subject is a gRPC proxy. It has no JSON gateway, and a namespace changes the hashes, so both are left out.
    pub is_proxy: bool,
}

/// The statistics of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// For each kind of request, how many were sent and how many were rejected.
    pub requests: BTreeMap<&'static str, (usize, usize)>,
    /// Requests that went through the JSON gateway.
    pub in_json: usize,
    /// The number of errors by text.
    pub errors: BTreeMap<String, usize>,
    /// Events in the history.
    pub events: usize,
    /// Events that were verified at the watchers of both servers.
    pub delivered: usize,
    /// Compactions, each followed by equal hashes.
    pub compactions: usize,
    /// The revision at the end.
    pub revision: i64,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{:>8} requests of these kinds (refused):",
            self.requests.values().map(|(all, _)| all).sum::<usize>()
        )?;
        for (name, (all, rejected)) in &self.requests {
            writeln!(f, "{all:>10} {name} ({rejected})")?;
        }
        writeln!(f, "{:>8} through the JSON gateway", self.in_json)?;
        writeln!(f, "{:>8} different errors", self.errors.len())?;
        for (text, count) in &self.errors {
            writeln!(f, "{count:>10} {text}")?;
        }
        writeln!(f, "{:>8} events, checked {} times at watchers", self.events, self.delivered)?;
        write!(f, "{:>8} compactions; last revision {}", self.compactions, self.revision)
    }
}

struct Run {
    reference: Endpoint,
    subject: Endpoint,
    known: KnownState,
    /// Every event since the start, with previous values, as both log watchers reported it.
    log: Vec<Event>,
    expectations: BTreeMap<(usize, i64), WatchExpectation>,
    report: Report,
    planted_fault: Option<PlantedFault>,
    is_proxy: bool,
}

/// Runs to the end. The first difference is returned as an error.
pub async fn run(options: &Options) -> anyhow::Result<Report> {
    let first = [
        WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: true, ..Default::default() },
        WatchCreateRequest { key: "k".into(), range_end: "l".into(), ..Default::default() },
        WatchCreateRequest { key: "a".into(), range_end: "c".into(), prev_kv: true, ..Default::default() },
    ];
    let mut run = Run {
        reference: Endpoint::connect(&options.reference, &first).await.context("reference")?,
        subject: Endpoint::connect(&options.subject, &first).await.context("subject")?,
        known: KnownState { compacted: -1, ..KnownState::default() },
        log: Vec::new(),
        expectations: BTreeMap::new(),
        report: Report::default(),
        planted_fault: options.planted_fault,
        is_proxy: options.is_proxy,
    };
    let initial_range =
        Request::Range(RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() });
    run.step(&initial_range).await.context("the two do not start from the same state")?;
    for (stream, request) in first.into_iter().enumerate() {
        run.created(stream, request).await?;
    }
    let mut mixer = Mixer::new(options.seed);
    for number in 1..=options.requests {
        let request = mixer.next(&run.known);
        run.step(&request).await.with_context(|| {
            let mut text = format!("{request:?}");
            text.truncate(text.floor_char_boundary(3000));
            format!("request {number} of seed {}: {text}", options.seed)
        })?;
        if number % BARRIER_EVERY == 0 {
            run.barrier()
                .await
                .with_context(|| format!("watches after request {number} of seed {}", options.seed))?;
        }
    }
    run.finish().await.with_context(|| format!("at the end of seed {}", options.seed))?;
    Ok(run.report)
}

impl Run {
    async fn step(&mut self, request: &Request) -> anyhow::Result<()> {
        let rejected = match request {
            Request::Watch(stream, create) => self.watch(*stream, create.clone()).await?,
            Request::CancelWatch(stream, id) => self.cancel(*stream, *id).await?,
            Request::Progress => self.progress().await?,
            Request::Compact(_) => {
                self.write_for_lagging_watchers().await?;
                self.barrier().await?;
                let rejected = self.exchange(request).await?;
                if !rejected {
                    self.report.compactions += 1;
                    let hash = Request::HashKv(HashKvRequest { revision: 0 });
                    self.exchange(&hash).await.context("hash after a compaction")?;
                }
                rejected
            }
            Request::UnderAlarms(alarms, requests) => self.under_alarms(alarms, requests).await?,
            _ => self.exchange(request).await?,
        };
        let count = self.report.requests.entry(request.name()).or_default();
        count.0 += 1;
        count.1 += usize::from(rejected);
        Ok(())
    }

    /// Returns whether any request was rejected.
    async fn under_alarms(&mut self, alarms: &[AlarmMember], requests: &[Request]) -> anyhow::Result<bool> {
        let alarm_request = |action: AlarmAction, alarm: &AlarmMember| {
            let AlarmMember { member_id, alarm } = *alarm;
            Request::Alarm(AlarmRequest { action: action as i32, member_id, alarm })
        };
        let mut rejected = false;
        for alarm in alarms {
            self.exchange(&alarm_request(AlarmAction::Activate, alarm)).await?;
        }
        for request in requests {
            rejected |= self.exchange(request).await.with_context(|| format!("{request:?}"))?;
        }
        for alarm in alarms {
            self.exchange(&alarm_request(AlarmAction::Get, &AlarmMember { member_id: 0, ..*alarm })).await?;
            self.exchange(&alarm_request(AlarmAction::Deactivate, alarm)).await?;
        }
        self.exchange(&Request::Alarm(AlarmRequest::default())).await?;
        Ok(rejected)
    }

    /// Sends a request that has one response to both servers and compares them. Returns whether it was rejected.
    async fn exchange(&mut self, request: &Request) -> anyhow::Result<bool> {
        let request = match request {
            Request::HashKv(_) if self.is_proxy => return Ok(false),
            Request::Other(step) if self.is_proxy => &Request::Other(step.in_grpc()),
            request => request,
        };
        let (reference, subject) =
            tokio::join!(self.reference.response(request), self.subject.response(request));
        let (mut reference, mut subject) = (reference.context("reference")?, subject.context("subject")?);
        for response in [&mut reference, &mut subject] {
            mask(request, response);
            mask_omitted_leases(request, response);
        }
        self.plant(&mut subject);
        if let Some(text) = difference(&reference, &subject) {
            bail!("the answers differ\n{text}");
        }
        if let Response::RangeStream(_, is_well_formed) = &reference {
            ensure!(is_well_formed, "header, more and count came before the last chunk");
        }
        self.known.update(request, &reference);
        self.report.in_json += usize::from(matches!(request, Request::Other(step) if step.is_json));
        let rejection = match reference {
            Response::Rejected(code, text) => format!("{code}: {text}"),
            Response::Other(summary) if summary.is_error() => summary.text,
            _ => return Ok(false),
        };
        *self.report.errors.entry(rejection).or_default() += 1;
        Ok(true)
    }

    fn plant(&mut self, response: &mut Response) {
        if self.planted_fault.is_some_and(|planted_fault| planted_fault.plant(response)) {
            self.planted_fault = None;
        }
    }

    /// The next control response of both servers, which must be equal after masking.
    async fn control(&mut self, stream: usize) -> anyhow::Result<WatchResponse> {
        let (reference, subject) = tokio::join!(
            self.reference.streams[stream].next_control(),
            self.subject.streams[stream].next_control()
        );
        let request = Request::Progress;
        let mut reference = Response::Watch(vec![reference.context("reference")?]);
        let mut subject = Response::Watch(vec![subject.context("subject")?]);
        mask(&request, &mut reference);
        mask(&request, &mut subject);
        self.plant(&mut subject);
        if let Some(text) = difference(&reference, &subject) {
            bail!("the watch responses differ\n{text}");
        }
        let Response::Watch(mut responses) = reference else { unreachable!("made above") };
        responses.pop().context("made with one")
    }

    async fn watch(&mut self, stream: usize, request: WatchCreateRequest) -> anyhow::Result<bool> {
        self.reference.streams[stream].create(request.clone()).await?;
        self.subject.streams[stream].create(request.clone()).await?;
        self.created(stream, request).await
    }

    /// Reads the response to a create request. Returns whether it was rejected.
    async fn created(&mut self, stream: usize, request: WatchCreateRequest) -> anyhow::Result<bool> {
        let response = self.control(stream).await?;
        ensure!(response.created, "expected the response to a create request: {response:?}");
        let id = response.watch_id;
        if response.canceled {
            *self.report.errors.entry(format!("watch: {}", response.cancel_reason)).or_default() += 1;
            return Ok(true);
        }
        if request.start_revision > 0 && request.start_revision < self.known.compacted {
            let canceled =
                self.control(stream).await.context("cancel of a watch from a compacted revision")?;
            ensure!(
                canceled.canceled
                    && canceled.watch_id == id
                    && canceled.compact_revision == self.known.compacted,
                "expected the end of a watch from a compacted revision: {canceled:?}"
            );
            *self.report.errors.entry(format!("watch: compacted {}", canceled.cancel_reason)).or_default() +=
                1;
            self.forget(stream, id);
            return Ok(true);
        }
        let current = response.header.map_or(0, |header| header.revision);
        let from = if request.start_revision == 0 { current + 1 } else { request.start_revision };
        // The next barrier checks this watcher against the whole log, including the events that are already in it.
        let behind = request.start_revision > 0 && request.start_revision <= current;
        let expectation =
            WatchExpectation { request, from, compacted: self.known.compacted, position: 0, behind };
        self.expectations.insert((stream, id), expectation);
        self.known.watchers[stream].push(id);
        Ok(false)
    }

    /// Writes an event for every watcher that started in the past, so that the next barrier proves that it has caught
    /// up. Otherwise a compaction could rightly cancel it, at a different time on each server.
    async fn write_for_lagging_watchers(&mut self) -> anyhow::Result<()> {
        let behind: Vec<_> = self.expectations.values_mut().filter_map(WatchExpectation::catch_up).collect();
        for (key, filters) in behind {
            let put = PutRequest { key: key.clone(), value: "touch".into(), ..Default::default() };
            self.exchange(&Request::Put(put)).await?;
            if filters.contains(&0) {
                self.exchange(&Request::DeleteRange(DeleteRangeRequest { key, ..Default::default() }))
                    .await?;
            }
        }
        Ok(())
    }

    async fn cancel(&mut self, stream: usize, id: i64) -> anyhow::Result<bool> {
        let open = self.expectations.contains_key(&(stream, id));
        if open {
            self.barrier().await?;
        }
        self.reference.streams[stream].cancel(id).await?;
        self.subject.streams[stream].cancel(id).await?;
        if open {
            let response = self.control(stream).await?;
            ensure!(
                response.canceled && response.watch_id == id,
                "expected the end of watch {id}: {response:?}"
            );
            self.forget(stream, id);
        }
        Ok(!open)
    }

    fn forget(&mut self, stream: usize, id: i64) {
        self.expectations.remove(&(stream, id));
        self.known.watchers[stream].retain(|known| *known != id);
        self.reference.streams[stream].forget(id);
        self.subject.streams[stream].forget(id);
    }

    async fn progress(&mut self) -> anyhow::Result<bool> {
        self.barrier().await?;
        let revision = self.known.revision;
        for (name, endpoint) in [("reference", &mut self.reference), ("subject", &mut self.subject)] {
            let stream = &mut endpoint.streams[PRESENT];
            let deadline = Instant::now() + TIMEOUT;
            'retry: loop {
                ensure!(Instant::now() < deadline, "{name}: progress is never told");
                stream.request_progress().await?;
                while stream.receive(PROGRESS_RETRY_INTERVAL).await? {
                    let Some(response) = stream.control.pop_front() else { continue };
                    stream.pending_progress = stream.pending_progress.saturating_sub(1);
                    let reported = response.header.as_ref().map_or(0, |header| header.revision);
                    ensure!(
                        response.watch_id == -1
                            && !response.created
                            && !response.canceled
                            && reported <= revision,
                        "{name}: expected progress at {revision}: {response:?}"
                    );
                    if reported == revision {
                        break 'retry;
                    }
                }
            }
        }
        Ok(false)
    }

    /// Waits until both logs are complete, compares them, and verifies every watcher.
    async fn barrier(&mut self) -> anyhow::Result<()> {
        let old = self.log.len();
        let reference =
            log_until(&mut self.reference, self.known.revision).await.context("log of the reference")?;
        let mut subject =
            log_until(&mut self.subject, self.known.revision).await.context("log of the subject")?;
        if self
            .planted_fault
            .is_some_and(|planted_fault| planted_fault.plant_in_events(&mut self.subject.streams[ANY]))
        {
            self.planted_fault = None;
        }
        for (at, event) in reference.iter().enumerate() {
            match subject.get(at) {
                Some(other) if other == event => {}
                other => {
                    bail!("the histories differ\n{}", difference(&Some(event), &other).unwrap_or_default())
                }
            }
        }
        subject.drain(..reference.len());
        ensure!(subject.is_empty(), "the subject has events the reference has not: {subject:?}");
        self.log.extend(reference);
        self.report.events += self.log.len() - old;
        for ((stream, id), expectation) in &mut self.expectations {
            let mut due = expectation.due(&self.log[expectation.position..]).collect::<Vec<_>>();
            expectation.position = self.log.len();
            if *stream == LOG {
                due.clear();
            }
            self.report.delivered += due.len();
            for (name, endpoint) in [("reference", &mut self.reference), ("subject", &mut self.subject)] {
                verify(endpoint, *stream, *id, &due).await.with_context(|| {
                    format!(
                        "{name}: watch {id} of stream {stream}, from revision {}: {:?}",
                        expectation.from, expectation.request
                    )
                })?;
            }
        }
        Ok(())
    }

    async fn finish(&mut self) -> anyhow::Result<()> {
        // One more write after each barrier reveals any extra events that were delivered before it.
        for key in ["a", "k"] {
            self.barrier().await?;
            self.exchange(&Request::Put(PutRequest {
                key: key.into(),
                value: "the end".into(),
                ..Default::default()
            }))
            .await?;
        }
        self.barrier().await?;
        self.exchange(&Request::HashKv(HashKvRequest { revision: 0 })).await?;
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        self.exchange(&Request::Range(all)).await?;
        self.exchange(&Request::LeaseLeases).await?;
        self.report.revision = self.known.revision;
        ensure!(self.planted_fault.is_none(), "the planted fault found no place: the run is too short");
        Ok(())
    }
}

/// Takes the log watcher's events up to `revision`.
async fn log_until(endpoint: &mut Endpoint, revision: i64) -> anyhow::Result<Vec<Event>> {
    let stream = &mut endpoint.streams[LOG];
    let id = *stream.delivered.keys().next().context("the log has a watcher")?;
    let mut events = Vec::new();
    loop {
        events.append(&mut stream.delivered.get_mut(&id).context("the log watcher stays")?.events);
        let last = events.last().and_then(|event| event.kv.as_ref()).map_or(0, |kv| kv.mod_revision);
        if last >= revision || (events.is_empty() && stream.revision_taken >= revision) {
            stream.revision_taken = stream.revision_taken.max(last);
            return Ok(events);
        }
        ensure!(
            stream.receive(TIMEOUT).await?,
            "events up to revision {revision} are missing; the last is of {last}"
        );
    }
}

/// Compares the events that a watcher received with those that it was due.
async fn verify(endpoint: &mut Endpoint, stream: usize, id: i64, due: &[Event]) -> anyhow::Result<()> {
    let stream = &mut endpoint.streams[stream];
    loop {
        let got = &stream.delivered.get(&id).context("the watcher is not there")?.events;
        let common = got.iter().zip(due).take_while(|(got, due)| got == due).count();
        if common < got.len() {
            bail!("an event differs\n{}", difference(&due.get(common), &got.get(common)).unwrap_or_default());
        }
        if common == due.len() {
            break;
        }
        ensure!(
            stream.receive(TIMEOUT).await?,
            "{} events are missing, the first is {:?}",
            due.len() - common,
            due.get(common)
        );
    }
    if let Some(delivered) = stream.delivered.get_mut(&id) {
        delivered.events.clear();
    }
    Ok(())
}
