//! The requests that need no disk, peer, bucket or reader.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{MemberListRequest, WatchCreateRequest, WatchRequest};
use cluster_tests::{Client, Member};
use harness::test_support::http::{self, Response};
use tokio::task::{JoinSet, spawn_blocking};
use tonic::codegen::tokio_stream;

use super::resources::Setup;
use super::writers::Writers;

/// Every member has this before the freeze.
pub(super) const KEY: &str = "key";
pub(super) const VALUE: &str = "value";

/// The unknown check makes the member log a warning.
const CLIENT_PATHS: [&str; 5] =
    ["/livez", "/livez?exclude=unknown", "/metrics", "/version", "/health?serializable=true"];
const METRICS_PATHS: [&str; 2] = ["/livez", "/metrics"];

struct Probes {
    limit: Duration,
    tasks: JoinSet<Result<()>>,
}

impl Probes {
    fn add(&mut self, name: String, probe: impl Future<Output = Result<()>> + Send + 'static) {
        let probe = tokio::time::timeout(self.limit, probe);
        self.tasks.spawn(async move { probe.await.context("no response").flatten().context(name) });
    }

    /// Starts the probes that read no key.
    fn start(setup: &Setup, limit: Duration) -> Probes {
        let mut probes = Probes { limit, tasks: JoinSet::new() };
        for (member, metrics_port) in setup.cluster.iter().zip(&setup.metrics_ports) {
            let name = |what: &str| format!("{}: {what}", member.name());
            for path in CLIENT_PATHS {
                probes.add(name(path), get_ok(member.endpoint(), path));
            }
            for path in METRICS_PATHS {
                let address = metrics_port.address().to_string();
                probes.add(name(&format!("{path} at the metrics port")), get_ok(address, path));
            }
            probes.add(name("the status and the members"), describe(member.client()));
        }
        probes
    }

    async fn failures(self) -> Vec<String> {
        let results = self.tasks.join_all().await;
        results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect()
    }
}

/// Sends all probes at once, and describes those that fail. `revision` is that of [`KEY`].
pub(super) async fn run(setup: &Setup, writers: &Writers, revision: i64, limit: Duration) -> Vec<String> {
    let mut probes = Probes::start(setup, limit);
    for client in writers.clients() {
        probes.add("a read on a writer's connection".to_owned(), read(client.clone()));
    }
    for member in setup.cluster.iter() {
        let name = |what: &str| format!("{}: {what}", member.name());
        probes.add(name("a read on a new connection"), read(member.client()));
        probes.add(name("a read through the gateway"), read_as_json(member.endpoint()));
        probes.add(name("a watch"), watch(member.client(), revision));
    }
    probes.failures().await
}

/// Like [`run`], for a member whose keys are not cached.
pub(super) async fn run_without_keys(setup: &Setup, limit: Duration) -> Vec<String> {
    Probes::start(setup, limit).failures().await
}

/// Starts the probes that read [`KEY`], and a put.
pub(super) fn start_key_requests(member: &Member, revision: i64) -> JoinSet<Result<()>> {
    let mut tasks = JoinSet::new();
    tasks.spawn(read(member.client()));
    tasks.spawn(read_as_json(member.endpoint()));
    tasks.spawn(watch(member.client(), revision));
    let client = member.client();
    tasks.spawn(async move { Ok(client.put("other", "").await.map(drop)?) });
    tasks
}

pub(super) async fn get(address: String, path: &'static str) -> Result<Response> {
    Ok(spawn_blocking(move || http::get(address, path)).await??)
}

async fn get_ok(address: String, path: &'static str) -> Result<()> {
    let response = get(address, path).await?;
    ensure!(response.status == 200, "{response:?}");
    Ok(())
}

async fn read(client: Client) -> Result<()> {
    let value = client.get_local(KEY).await?;
    ensure!(value.as_deref() == Some(VALUE), "{value:?}");
    Ok(())
}

async fn read_as_json(address: String) -> Result<()> {
    let request = r#"{"key":"a2V5","serializable":true}"#;
    let response =
        spawn_blocking(move || http::call(address, "POST", "/v3/kv/range", &[], request)).await??;
    ensure!(response.body.contains("dmFsdWU="), "{response:?}");
    Ok(())
}

async fn describe(client: Client) -> Result<()> {
    client.status().await?;
    let list = client.cluster().member_list(MemberListRequest { linearizable: false }).await?;
    ensure!(!list.into_inner().members.is_empty(), "there is no member");
    Ok(())
}

/// A member that cannot write may send its watchers to another one instead.
async fn watch(client: Client, start_revision: i64) -> Result<()> {
    let create = WatchCreateRequest { key: KEY.into(), start_revision, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let first_event = async {
        let mut responses = client.watch().watch(tokio_stream::once(request)).await?.into_inner();
        while let Some(response) = responses.message().await? {
            if let Some(event) = response.events.into_iter().next() {
                return Ok(event.kv);
            }
        }
        Ok::<_, tonic::Status>(None)
    };
    match first_event.await {
        Ok(kv) => ensure!(kv.as_ref().is_some_and(|kv| kv.value == VALUE), "{kv:?}"),
        Err(status) => ensure!(status.message().contains("use another member"), "{status}"),
    }
    Ok(())
}
