//! Metrics of connections and gRPC calls. Each loop writes its own counters, and a scrape sums them.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use base::threads::lock;
use server_base::grpc::{Code, Status};

use super::budget::MemoryBudget;
use super::durations::{Durations, new_durations, render_durations};
use super::inbox::LoopId;
use super::metadata::Metadata;
use super::method::Method;

pub(super) const METHODS: usize = Method::ALL.len();
const CODES: usize = Code::ALL.len();
/// Limits the label's cardinality, because clients choose its value.
const MAX_CLIENT_VERSIONS: usize = 64;
/// Longer versions are counted as `other`.
const MAX_VERSION_BYTES: usize = 64;

/// The metrics of the front end.
pub struct Counters {
    /// Each is allocated when its loop first counts.
    shards: Box<[OnceLock<GrpcShard>]>,
    has_durations: bool,
    requests: ClientRequests,
    connections: AtomicUsize,
    budget: Arc<MemoryBudget>,
}

impl Counters {
    /// Creates zeroed counters for `loops` loops.
    pub fn new(loops: usize) -> Counters {
        Counters {
            shards: (0..loops.max(1)).map(|_| OnceLock::new()).collect(),
            has_durations: false,
            requests: ClientRequests::new(loops.max(1)),
            connections: AtomicUsize::new(0),
            budget: Arc::default(),
        }
    }

    /// Also records a histogram of call durations.
    pub fn with_durations(mut self) -> Counters {
        self.has_durations = true;
        // The family is exported before the first call.
        self.shards[0] = self.new_shard().into();
        self
    }

    pub(crate) fn grpc_shard(&self, index: usize) -> &GrpcShard {
        self.shards[index.min(self.shards.len() - 1)].get_or_init(|| self.new_shard())
    }

    fn new_shard(&self) -> GrpcShard {
        GrpcShard {
            methods: Box::new(std::array::from_fn(|_| MethodCells::default())),
            received_bytes: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            durations: self.has_durations.then(new_durations),
        }
    }

    fn shards(&self) -> impl Iterator<Item = &GrpcShard> {
        self.shards.iter().filter_map(OnceLock::get)
    }

    fn sum(&self, cell: impl Fn(&GrpcShard) -> &AtomicU64) -> u64 {
        self.shards().map(|shard| cell(shard).load(Ordering::Relaxed)).sum()
    }

    fn handled(&self, method: Method, code: Code) -> u64 {
        self.sum(|shard| &shard.methods[method as usize].handled[code as usize])
    }

    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    pub(crate) fn connection_opened(&self) {
        self.connections.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn connection_closed(&self) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
    }

    /// The bytes of all requests of etcd's API so far.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.sum(|shard| &shard.received_bytes)
    }

    /// The calls that have ended with an error: the names of the method and the code, and their number.
    pub fn failed_calls(&self) -> Vec<(&'static str, &'static str, u64)> {
        let mut failed = Vec::new();
        for method in exported_methods() {
            for code in Code::ALL.into_iter().filter(|code| *code != Code::Ok) {
                let count = self.handled(method, code);
                failed.extend((count > 0).then(|| (method.name(), code.name(), count)));
            }
        }
        failed
    }

    /// The calls that have started and not ended.
    pub fn open_calls(&self, method: Method) -> u64 {
        let started = self.sum(|shard| &shard.methods[method as usize].started);
        started.saturating_sub(Code::ALL.into_iter().map(|code| self.handled(method, code)).sum())
    }

    /// The messages received for each method. Then the received bytes, sent bytes, connections and unsent bytes.
    pub fn totals(&self) -> (Vec<(&'static str, u64)>, [u64; 4]) {
        let requests =
            |method: &Method| (method.name(), self.sum(|shard| &shard.methods[*method as usize].received));
        let (connections, unsent_bytes) = (self.connections() as u64, self.budget.unsent_bytes() as u64);
        let others = [self.received_bytes(), self.sum(|shard| &shard.sent_bytes), connections, unsent_bytes];
        (Method::ALL.iter().map(requests).filter(|(_, count)| *count > 0).collect(), others)
    }

    /// The memory budget of the loops that use these counters.
    #[inline]
    pub fn budget(&self) -> &Arc<MemoryBudget> {
        &self.budget
    }

    /// Writes etcd's metric families and `graven_unsent_bytes` in the Prometheus text format.
    pub fn render(&self, out: &mut String) {
        let name = "etcd_network_client_grpc_received_bytes_total";
        write_header(out, name, "The total number of bytes received from grpc clients.");
        let _ = writeln!(out, "{name} {}", self.received_bytes());
        let name = "etcd_network_client_grpc_sent_bytes_total";
        write_header(out, name, "The total number of bytes sent to grpc clients.");
        let _ = writeln!(out, "{name} {}", self.sum(|shard| &shard.sent_bytes));
        self.requests.render(out);
        render_durations(&Vec::from_iter(self.shards().filter_map(|shard| shard.durations.as_deref())), out);
        self.render_calls(out);
        let _ = writeln!(
            out,
            "# HELP graven_unsent_bytes Bytes of responses that are not yet sent to clients.\n\
             # TYPE graven_unsent_bytes gauge\n\
             graven_unsent_bytes {}",
            self.budget.unsent_bytes()
        );
    }

    fn render_calls(&self, out: &mut String) {
        let name = "grpc_server_handled_total";
        write_header(
            out,
            name,
            "Total number of RPCs completed on the server, regardless of success or failure.",
        );
        for method in exported_methods() {
            let labels = labels(method);
            for code in Code::ALL {
                let count = self.handled(method, code);
                let _ = writeln!(out, "{name}{{grpc_code=\"{}\",{labels}}} {count}", code.name());
            }
        }
        let mut family = |name: &str, help: &str, cell: fn(&MethodCells) -> &AtomicU64| {
            write_header(out, name, help);
            for method in exported_methods() {
                let count = self.sum(|shard| cell(&shard.methods[method as usize]));
                let _ = writeln!(out, "{name}{{{}}} {count}", labels(method));
            }
        };
        let help = "Total number of RPC stream messages received on the server.";
        family("grpc_server_msg_received_total", help, |cells| &cells.received);
        let help = "Total number of gRPC stream messages sent by the server.";
        family("grpc_server_msg_sent_total", help, |cells| &cells.sent);
        let help = "Total number of RPCs started on the server.";
        family("grpc_server_started_total", help, |cells| &cells.started);
    }
}

/// The counters of one loop, on their own cache lines. Only that loop's thread writes them.
#[repr(align(128))]
pub(crate) struct GrpcShard {
    methods: Box<[MethodCells; METHODS]>,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    durations: Option<Box<Durations>>,
}

#[derive(Default)]
struct MethodCells {
    started: AtomicU64,
    received: AtomicU64,
    sent: AtomicU64,
    handled: [AtomicU64; CODES],
}

/// There is only one writer, so no atomic read-modify-write is needed.
pub(super) fn add(cell: &AtomicU64, count: u64) {
    cell.store(cell.load(Ordering::Relaxed).wrapping_add(count), Ordering::Relaxed);
}

impl GrpcShard {
    pub(crate) fn started(&self, method: Method) {
        add(&self.methods[method as usize].started, 1);
    }

    pub(crate) fn received(&self, method: Method, bytes: usize) {
        add(&self.methods[method as usize].received, 1);
        add(&self.received_bytes, bytes as u64);
    }

    pub(crate) fn sent(&self, method: Method, bytes: usize) {
        add(&self.methods[method as usize].sent, 1);
        add(&self.sent_bytes, bytes as u64);
    }

    pub(crate) fn handled(&self, method: Method, code: Code, started_at: Instant) {
        add(&self.methods[method as usize].handled[code as usize], 1);
        if let Some(durations) = &self.durations {
            durations[method as usize].add(started_at.elapsed());
        }
    }
}

/// etcd pre-initializes the metrics of the services on its main gRPC server, which excludes lock and election.
pub(super) fn exported_methods() -> impl Iterator<Item = Method> {
    Method::ALL
        .iter()
        .copied()
        .filter(|method| !matches!(method.service(), "v3lockpb.Lock" | "v3electionpb.Election"))
}

pub(super) fn labels(method: Method) -> String {
    let (name, service, kind) = (method.name(), method.service(), method.kind().label());
    format!("grpc_method=\"{name}\",grpc_service=\"{service}\",grpc_type=\"{kind}\"")
}

fn write_header(out: &mut String, name: &str, help: &str) {
    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} counter");
}

/// `etcd_server_client_requests_total` by version.
struct ClientRequests {
    /// Each version has one counter per loop.
    versions: Mutex<BTreeMap<String, Arc<[Counts]>>>,
    loops: usize,
}

#[derive(Default)]
#[repr(align(128))]
struct Counts {
    unary: AtomicU64,
    stream: AtomicU64,
}

impl ClientRequests {
    /// Starts with the version `unknown`, so that the family is exported before the first request.
    fn new(loops: usize) -> ClientRequests {
        let requests = ClientRequests { versions: Mutex::default(), loops };
        requests.for_version("unknown");
        requests
    }

    fn for_version(&self, version: &str) -> Arc<[Counts]> {
        let mut versions = lock(&self.versions);
        let known = versions.contains_key(version);
        let fits = version.len() <= MAX_VERSION_BYTES && versions.len() < MAX_CLIENT_VERSIONS;
        let label = if known || fits { version } else { "other" };
        let zeros = || (0..self.loops).map(|_| Counts::default()).collect();
        versions.entry(label.to_string()).or_insert_with(zeros).clone()
    }

    fn render(&self, out: &mut String) {
        let name = "etcd_server_client_requests_total";
        let versions = lock(&self.versions);
        write_header(out, name, "The total number of client requests per client version.");
        for (version, counts) in &*versions {
            let version = version.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let unary: u64 = counts.iter().map(|counts| counts.unary.load(Ordering::Relaxed)).sum();
            let stream = counts.iter().map(|counts| counts.stream.load(Ordering::Relaxed)).sum();
            for (kind, count) in [("unary", unary), ("stream", stream)] {
                let _ = writeln!(out, "{name}{{client_api_version=\"{version}\",type=\"{kind}\"}} {count}");
            }
        }
    }
}

/// Counts the requests of one client version.
#[derive(Clone)]
pub(crate) struct ClientCounter(Arc<[Counts]>);

impl ClientCounter {
    /// Takes a lock, so a connection keeps the result. Fails if the version is not UTF-8.
    pub(crate) fn new(metadata: &Metadata, counters: &Counters) -> Result<ClientCounter, Status> {
        let counts = counters.requests.for_version(metadata.client_api_version()?);
        Ok(ClientCounter(counts))
    }

    pub(crate) fn count(&self, id: LoopId, stream: bool) {
        let counts = &self.0[id.index().min(self.0.len() - 1)];
        add(if stream { &counts.stream } else { &counts.unary }, 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_the_counters_of_all_loops() {
        let counters = Counters::new(192);
        for shard in [0, 1] {
            counters.grpc_shard(shard).started(Method::Put);
            counters.grpc_shard(shard).handled(Method::Put, Code::OutOfRange, Instant::now());
            counters.grpc_shard(shard).received(Method::Put, 10);
        }
        let mut text = String::new();
        counters.render(&mut text);
        assert_eq!(counters.shards().count(), 2);
        for line in [
            "etcd_network_client_grpc_received_bytes_total 20",
            "grpc_server_started_total{grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} 2",
            "grpc_server_handled_total{grpc_code=\"OutOfRange\",grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} 2",
        ] {
            assert!(text.lines().any(|found| found == line), "missing: {line}\n{text}");
        }
    }
}
