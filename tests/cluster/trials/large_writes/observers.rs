//! The clients that observe a large write: watchers of its keys, and probes of the members.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use api::mvccpb::event::EventType;
use cluster_tests::Member;
use futures_util::{StreamExt, stream};
use harness::test_support::http;
use tonic::Streaming;

use super::write::LargeWrite;

const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Far more than a busy machine needs. The report has the slowest probe.
const MAX_PROBE_TIME: Duration = Duration::from_secs(5);
/// A serializable read of the key `loaded`.
const READ: &str = r#"{"key":"bG9hZGVk","serializable":true}"#;

pub(super) struct Watcher {
    write: LargeWrite,
    fragment: bool,
    responses: Streaming<WatchResponse>,
}

impl Watcher {
    pub(super) async fn create(
        member: &Member,
        write: &LargeWrite,
        fragment: bool,
    ) -> anyhow::Result<Watcher> {
        let (key, range_end) = write.range();
        let create = WatchCreateRequest { key, range_end, fragment, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = stream::iter([request]).chain(stream::pending());
        let mut responses = member.client().watch().watch(requests).await?.into_inner();
        ensure!(responses.message().await?.is_some_and(|response| response.created), "no watcher is created");
        Ok(Watcher { write: write.clone(), fragment, responses })
    }

    /// Expects the deletion of each key in order, at `revision`. Returns a line for the report.
    pub(super) async fn check(mut self, revision: i64) -> anyhow::Result<String> {
        let name = if self.fragment { "a watcher with fragments" } else { "a watcher without fragments" };
        let mut position = 0;
        loop {
            let response = self.responses.message().await?.with_context(|| format!("{name} has ended"))?;
            if response.canceled {
                let reason = response.cancel_reason;
                ensure!(!self.fragment && reason.contains("larger than max"), "{name}: {reason:?}");
                return Ok(format!("{name} is canceled: {reason}"));
            }
            for event in &response.events {
                let kv = event.kv.as_ref().context("an event has no key")?;
                let is_deletion = event.r#type() == EventType::Delete && kv.mod_revision == revision;
                ensure!(
                    is_deletion && kv.key == self.write.key(position),
                    "{name}, event {position}: {event:?}"
                );
                position += 1;
            }
            if !response.fragment {
                ensure!(position == self.write.keys, "{name} has got {position} events");
                return Ok(format!("{name} has got all {position} events"));
            }
        }
    }
}

/// Probes the members on a thread of its own, because decoding a large response blocks the trial's thread.
pub(super) struct Probes {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<anyhow::Result<Duration>>,
}

impl Probes {
    pub(super) fn start(endpoints: Vec<String>) -> Probes {
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            let mut slowest = Duration::ZERO;
            loop {
                for endpoint in &endpoints {
                    slowest = slowest.max(probe(endpoint).with_context(|| format!("a probe of {endpoint}"))?);
                }
                if stopped.recv_timeout(PROBE_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return Ok(slowest);
                }
            }
        });
        Probes { stop, thread }
    }

    /// Returns the time of the slowest probe.
    pub(super) fn finish(self) -> anyhow::Result<Duration> {
        drop(self.stop);
        self.thread.join().map_err(|_| anyhow!("a probe has panicked"))?
    }
}

fn probe(endpoint: &str) -> anyhow::Result<Duration> {
    let began = Instant::now();
    let live = http::get(endpoint, "/livez")?;
    ensure!(live.status == 200, "/livez: {}", live.body);
    let read =
        http::Connection::open(endpoint)?.exchange(http::request("POST", "/v3/kv/range", &[], READ))?;
    ensure!(read.status == 200 && read.body.contains("kvs"), "a serializable read: {}", read.body);
    ensure!(began.elapsed() < MAX_PROBE_TIME, "it took {:.1?}", began.elapsed());
    Ok(began.elapsed())
}
