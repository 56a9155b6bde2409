//! One watch of all keys, which never resumes, and records when each revision arrives.

use std::time::Instant;

use anyhow::{Context, ensure};
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use cluster_tests::Member;
use harness::test_support::TIMEOUT;
use tokio::task::{JoinHandle, spawn_local};
use tonic::Streaming;
use tonic::codegen::tokio_stream;

use crate::history::EMPTY;

/// A put of this key ends the watch.
pub(super) const LAST_KEY: &str = "last";

pub(super) struct Events(JoinHandle<anyhow::Result<Vec<Instant>>>);

impl Events {
    /// The store must be empty, and each revision must change one key.
    pub(super) async fn watch(member: &Member) -> anyhow::Result<Self> {
        let (key, range_end) = ("\0".into(), "\0".into());
        let create = WatchCreateRequest { key, range_end, start_revision: EMPTY + 1, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let responses = member.client().watch().watch(tokio_stream::once(request)).await?.into_inner();
        Ok(Self(spawn_local(record(responses))))
    }

    /// Waits for [`LAST_KEY`]. Fails if the stream has ended, or a revision is missing or repeated.
    pub(super) async fn arrivals(self) -> anyhow::Result<Vec<Instant>> {
        tokio::time::timeout(TIMEOUT, self.0).await.context("the last event does not arrive")??
    }
}

async fn record(mut responses: Streaming<WatchResponse>) -> anyhow::Result<Vec<Instant>> {
    let mut arrivals = Vec::new();
    loop {
        let response = responses.message().await?.filter(|it| !it.canceled).context("the watch has ended")?;
        for kv in response.events.into_iter().filter_map(|event| event.kv) {
            arrivals.push(Instant::now());
            let (found, expected) = (kv.mod_revision, EMPTY + arrivals.len() as i64);
            ensure!(found == expected, "VIOLATION: an event has revision {found} instead of {expected}");
            if kv.key == LAST_KEY {
                return Ok(arrivals);
            }
        }
    }
}
