//! Asks the members, and adds up their responses. All text in a report is escaped.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use serde::Serialize;
use server_base::admin_api::gravenpb::clients_request::Order;
use server_base::admin_api::gravenpb::usage_client::UsageClient;
use server_base::admin_api::gravenpb::{self as pb};

use super::super::du::LACK;
use super::Members;
use crate::cli::printable;
use crate::ctl::client::{CallError, Client, Deadline, Retry};
use crate::ctl::commands::limit;

/// The bytes that load a member as much as one request, as in `usage.proto`.
const BYTES_PER_REQUEST: f64 = 4096.0;
const MAX_LIMIT: u32 = 1000;

#[derive(Clone)]
pub(super) struct Query {
    pub(super) traffic: pb::TrafficRequest,
    pub(super) order: Order,
    pub(super) by_connection: bool,
    pub(super) limit: u32,
}

#[derive(Default, Serialize)]
pub(super) struct Report {
    pub(super) endpoints: Vec<Endpoint>,
    pub(super) members_asked: usize,
    pub(super) members_in_cluster: Option<usize>,
    pub(super) revision: i64,
    pub(super) total: Prefix,
    pub(super) prefixes: Vec<Prefix>,
    /// `None` without the root role.
    pub(super) clients: Option<Vec<ClientRow>>,
    /// Empty without the root role.
    pub(super) limits: Vec<limit::Row>,
    pub(super) slow_threshold_us: u64,
    pub(super) slow_requests: Vec<Slow>,
}

#[derive(Serialize)]
pub(super) struct Endpoint {
    endpoint: String,
    error: Option<String>,
    #[serde(skip)]
    is_optional: bool,
}

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Name {
    pub(super) address: String,
    pub(super) user: String,
}

#[derive(Default, Serialize)]
pub(super) struct Prefix {
    pub(super) prefix: String,
    prefix_base64: String,
    pub(super) reads_per_second: f64,
    pub(super) writes_per_second: f64,
    pub(super) read_bytes_per_second: f64,
    pub(super) write_bytes_per_second: f64,
    pub(super) top_client: Option<Name>,
}

#[derive(Default, Serialize)]
pub(super) struct ClientRow {
    #[serde(flatten)]
    pub(super) name: Name,
    pub(super) connections: u32,
    pub(super) requests_per_second: f64,
    pub(super) errors_per_second: f64,
    pub(super) received_bytes_per_second: f64,
    pub(super) sent_bytes_per_second: f64,
    /// The sum of latencies for each second: the average number of calls in flight.
    pub(super) calls_in_flight: f64,
    total_requests: u64,
    pub(super) watchers: u64,
    slow_watchers: u64,
    pub(super) watch_lag_revisions: u64,
}

#[derive(Serialize)]
pub(super) struct Slow {
    endpoint: String,
    pub(super) time_ms: i64,
    pub(super) method: String,
    pub(super) key: String,
    pub(super) client: Option<Name>,
    response_bytes: u64,
    pub(super) total_us: u64,
    pub(super) queue_us: u64,
    pub(super) sync_us: u64,
    pub(super) apply_us: u64,
    pub(super) send_us: u64,
}

type Responses =
    (pb::TrafficResponse, Option<pb::ClientsResponse>, pb::SlowRequestsResponse, Vec<limit::Row>);

impl Report {
    /// Asks all members at once.
    pub(super) async fn fetch(members: &Members, query: &Query, deadline: Deadline) -> Report {
        // A row that is large in the sum may be below the limit on one member.
        let limit = (query.limit * members.clients.len() as u32).min(MAX_LIMIT);
        let all =
            members.clients.iter().map(|client| ask(client, Query { limit, ..query.clone() }, deadline));
        let mut report = Report { members_in_cluster: members.in_cluster, ..Report::default() };
        let (mut prefixes, mut clients, mut asked) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        for (client, responses) in members.clients.iter().zip(join_all(all).await) {
            let address = &client.endpoints()[0];
            let endpoint = printable(address);
            report.endpoints.push(Endpoint {
                endpoint: endpoint.clone(),
                error: responses.as_ref().err().map(|failure| failure.explain(LACK)),
                is_optional: members.optional_endpoints.contains(address),
            });
            let Ok((traffic, of_clients, slow, limits)) = responses else { continue };
            let header = traffic.header.unwrap_or_default();
            // Two endpoints may lead to one member.
            if !asked.insert(header.member_id) {
                continue;
            }
            // Each member knows the figures of the whole cluster.
            if report.limits.is_empty() {
                report.limits = largest(limits.into_iter(), limit::Row::rank, query.limit);
            }
            report.revision = report.revision.max(header.revision);
            report.total.add(&traffic.total.unwrap_or_default(), traffic.duration_ms);
            for row in &traffic.rows {
                prefixes
                    .entry(row.prefix.clone())
                    .or_insert_with(Prefix::default)
                    .add(row, traffic.duration_ms);
            }
            if let Some(response) = of_clients {
                report.clients = Some(Vec::new());
                for client in &response.clients {
                    let name = Name::of(client.name.as_ref()).unwrap_or_default();
                    let row =
                        clients.entry(name.clone()).or_insert(ClientRow { name, ..ClientRow::default() });
                    row.add(client, response.recent_ms);
                }
            }
            report.slow_threshold_us = slow.threshold_us;
            report.slow_requests.extend(slow.requests.iter().map(|request| Slow::of(&endpoint, request)));
        }
        report.members_asked = asked.len();
        report.prefixes = largest(prefixes.into_values(), Prefix::load, query.limit);
        let rank = |row: &ClientRow| row.rank(query.order);
        report.clients = report.clients.map(|_| largest(clients.into_values(), rank, query.limit));
        report.slow_requests =
            largest(report.slow_requests.into_iter(), |slow| slow.time_ms as f64, query.limit);
        report
    }

    pub(super) fn has_data(&self) -> bool {
        self.members_asked > 0
    }

    pub(super) fn has_failed(&self) -> bool {
        self.endpoints.iter().any(|own| own.error.is_some() && !own.is_optional)
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = String> {
        self.endpoints.iter().filter_map(|own| Some(format!("{}: {}", own.endpoint, own.error.as_ref()?)))
    }
}

async fn ask(client: &Client, query: Query, deadline: Deadline) -> Result<Responses, CallError> {
    let Query { traffic, order, by_connection, limit } = query;
    let traffic = pb::TrafficRequest { limit, ..traffic };
    let traffic = client.unary(Retry::Yes, deadline, UsageClient::traffic, &traffic).await?;
    let request = pb::ClientsRequest { order: order.into(), limit, by_connection };
    let clients = match client.unary(Retry::Yes, deadline, UsageClient::clients, &request).await {
        Err(failure) if failure.has_code(tonic::Code::PermissionDenied) => None,
        response => Some(response?),
    };
    let request = pb::SlowRequestsRequest { limit };
    let slow = client.unary(Retry::Yes, deadline, UsageClient::slow_requests, &request).await?;
    let limits = if clients.is_some() { limit::fetch(client, deadline).await? } else { Vec::new() };
    Ok((traffic, clients, slow, limits))
}

fn largest<T>(all: impl Iterator<Item = T>, size: impl Fn(&T) -> f64, limit: u32) -> Vec<T> {
    let mut all: Vec<_> = all.collect();
    all.sort_by(|one, other| size(other).total_cmp(&size(one)));
    all.truncate(limit as usize);
    all
}

fn per_second(count: u64, duration_ms: u64) -> f64 {
    count as f64 * 1000.0 / duration_ms.max(1) as f64
}

impl Name {
    fn of(name: Option<&pb::ClientName>) -> Option<Name> {
        name.map(|name| Name { address: printable(&name.address), user: printable(&name.user) })
    }
}

impl Prefix {
    fn add(&mut self, row: &pb::TrafficRow, duration_ms: u64) {
        let (sums, before) = (row.sums.unwrap_or_default(), self.load());
        (self.prefix, self.prefix_base64) = (printable(&row.prefix), STANDARD.encode(&row.prefix));
        self.reads_per_second += per_second(sums.reads, duration_ms);
        self.writes_per_second += per_second(sums.writes, duration_ms);
        self.read_bytes_per_second += per_second(sums.read_bytes, duration_ms);
        self.write_bytes_per_second += per_second(sums.write_bytes, duration_ms);
        if self.load() > 2.0 * before {
            self.top_client = Name::of(row.top_client.as_ref());
        }
    }

    fn load(&self) -> f64 {
        let bytes = self.read_bytes_per_second + self.write_bytes_per_second;
        self.reads_per_second + self.writes_per_second + bytes / BYTES_PER_REQUEST
    }
}

impl ClientRow {
    fn add(&mut self, client: &pb::ClientUsage, recent_ms: u64) {
        let recent = client.recent.unwrap_or_default();
        self.connections += client.connections;
        self.requests_per_second += per_second(recent.requests, recent_ms);
        self.errors_per_second += per_second(recent.errors, recent_ms);
        self.received_bytes_per_second += per_second(recent.received_bytes, recent_ms);
        self.sent_bytes_per_second += per_second(recent.sent_bytes, recent_ms);
        self.calls_in_flight += per_second(recent.time_us, recent_ms) / 1e6;
        self.total_requests += client.total.unwrap_or_default().requests;
        self.watchers += client.watchers;
        self.slow_watchers += client.slow_watchers;
        self.watch_lag_revisions = self.watch_lag_revisions.max(client.watch_lag_revisions);
    }

    fn rank(&self, order: Order) -> f64 {
        match order {
            Order::Requests => self.requests_per_second,
            Order::Bytes => self.received_bytes_per_second + self.sent_bytes_per_second,
            Order::Time => self.calls_in_flight,
            Order::Watchers => self.watchers as f64,
            Order::Lag => self.watch_lag_revisions as f64,
            Order::ReadBytes => self.sent_bytes_per_second,
            Order::WriteBytes => self.received_bytes_per_second,
        }
    }
}

impl Slow {
    fn of(endpoint: &str, request: &pb::SlowRequest) -> Slow {
        let pb::SlowRequest {
            time_ms, response_bytes, total_us, queue_us, sync_us, apply_us, send_us, ..
        } = *request;
        Slow {
            endpoint: endpoint.to_owned(),
            method: printable(&request.method),
            key: printable(&request.key),
            client: Name::of(request.client.as_ref()),
            time_ms,
            response_bytes,
            total_us,
            queue_us,
            sync_us,
            apply_us,
            send_us,
        }
    }
}
