//! The flags for client listeners and request limits.

use std::time::Duration;

use base::threads::CoreCount;

use super::command_line::Flags;
use super::http::HttpOptions;
use super::urls::{self, Listener};
use super::{ConfigError, at_least_one, nonzero, reject};
use crate::descriptors;
use crate::limits::{MAX_DEFAULT_LOOPS, MAX_LOOPS, MAX_REQUEST_BYTES, MIN_RESPONSE_MEMORY_BYTES};

const RECOMMENDED_REQUEST_BYTES: usize = 10 * 1024 * 1024;
const DEFAULT_PROGRESS: Duration = Duration::from_secs(10 * 60);
const MIN_PROGRESS: Duration = Duration::from_millis(100);

/// Settings for serving clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Clients {
    /// Addresses to serve clients on.
    pub listeners: Vec<Listener>,
    /// Addresses that serve HTTP only. Where there are any, `listeners` serve gRPC only.
    pub http_listeners: Vec<Listener>,
    /// Addresses that serve metrics and health only.
    pub metrics_listeners: Vec<Listener>,
    /// The advertised client URLs.
    pub advertise_urls: Vec<String>,
    /// The maximum number of operations in a transaction.
    pub max_txn_ops: usize,
    /// The maximum request size in bytes.
    pub max_request_bytes: usize,
    /// The maximum number of streams on a connection.
    pub max_concurrent_streams: u32,
    /// The minimum time between two pings of a client.
    pub keepalive_min_time: Duration,
    /// The interval of the server's pings, if they are on.
    pub keepalive_interval: Option<Duration>,
    /// The timeout of a ping, if any.
    pub keepalive_timeout: Option<Duration>,
    /// The interval of watch progress notifications.
    pub progress_interval: Duration,
    /// Settings for plain HTTP.
    pub http: HttpOptions,
    /// The number of event loops. Each but the first has a thread only while it has connections.
    pub loops: usize,
    /// The threads that long reads may use: one for each core, or for each loop of `--loops`.
    pub(crate) read_threads: usize,
    /// Whether to serve the console below `/console/`.
    pub console: bool,
    /// The memory budget for responses, at least 16 MiB. With 0 it follows from the memory of the machine or container.
    pub response_memory_bytes: u64,
    /// Whether to count requests by prefix and by client.
    pub count_requests: bool,
}

impl Clients {
    /// All listeners that use the client TLS settings.
    pub(crate) fn all_listeners(&self) -> Vec<Listener> {
        [&self.listeners, &self.http_listeners, &self.metrics_listeners]
            .into_iter()
            .flatten()
            .cloned()
            .collect()
    }

    pub(super) fn from_flags(
        flags: &Flags,
        cores: CoreCount,
        warnings: &mut Vec<String>,
    ) -> Result<Clients, ConfigError> {
        // As in etcd, a configuration file that sets only one of them keeps the default of the other.
        let lacks_advertised =
            flags.is_given("listen-client-urls") && !flags.is_given("advertise-client-urls");
        if lacks_advertised && flags.file.is_none() {
            return reject("--advertise-client-urls is required when --listen-client-urls is set explicitly");
        }
        let listeners = urls::listeners(flags, "listen-client-urls")?;
        let http_listeners = urls::listeners(flags, "listen-client-http-urls")?;
        reject_shared_address(&listeners, &http_listeners)?;
        let advertised = urls::of_flag(flags, "advertise-client-urls")?;
        if let Some(url) = advertised.iter().find(|url| !url.is_dialable()) {
            return reject(format!(
                "--advertise-client-urls {:?} must be in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" (unexpected empty host ({}))",
                flags.text("advertise-client-urls"),
                url.text
            ));
        }
        let response_memory_bytes = flags.uint("response-memory-bytes");
        if (1..MIN_RESPONSE_MEMORY_BYTES).contains(&response_memory_bytes) {
            return reject(format!(
                "--response-memory-bytes must be 0 or at least {MIN_RESPONSE_MEMORY_BYTES}"
            ));
        }
        let mut max_request_bytes = at_least_one(flags, "max-request-bytes")?;
        if max_request_bytes > MAX_REQUEST_BYTES {
            warnings.push(format!(
                "--max-request-bytes {max_request_bytes} is more than can be stored; requests over {MAX_REQUEST_BYTES} bytes are rejected"
            ));
            max_request_bytes = MAX_REQUEST_BYTES;
        }
        if max_request_bytes > RECOMMENDED_REQUEST_BYTES {
            warnings.push(format!("--max-request-bytes is over the recommended {RECOMMENDED_REQUEST_BYTES}"));
        }
        Ok(Clients {
            listeners,
            http_listeners,
            metrics_listeners: urls::listeners(flags, "listen-metrics-urls")?,
            advertise_urls: advertised.into_iter().map(|url| url.text).collect(),
            max_txn_ops: at_least_one(flags, "max-txn-ops")?,
            max_request_bytes,
            max_concurrent_streams: flags.uint("max-concurrent-streams") as u32,
            keepalive_min_time: flags.duration("grpc-keepalive-min-time"),
            keepalive_interval: nonzero(flags.duration("grpc-keepalive-interval")),
            keepalive_timeout: nonzero(flags.duration("grpc-keepalive-timeout")),
            progress_interval: match flags.duration("watch-progress-notify-interval") {
                Duration::ZERO => DEFAULT_PROGRESS,
                given => given.max(MIN_PROGRESS),
            },
            http: HttpOptions::from_flags(flags)?,
            loops: given_loops(flags)?.unwrap_or(descriptors::default_loops(cores).min(MAX_DEFAULT_LOOPS)),
            read_threads: given_loops(flags)?.unwrap_or(descriptors::default_loops(cores)),
            console: flags.bool("console"),
            response_memory_bytes,
            count_requests: flags.bool("count-requests"),
        })
    }
}

/// With separate HTTP listeners, an address cannot serve both HTTP and gRPC.
fn reject_shared_address(clients: &[Listener], http: &[Listener]) -> Result<(), ConfigError> {
    let both = http
        .iter()
        .find(|one| !one.address.is_any_port() && clients.iter().any(|other| other.address == one.address));
    match both {
        Some(listener) => reject(format!(
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {}",
            listener.url
        )),
        None => Ok(()),
    }
}

fn given_loops(flags: &Flags) -> Result<Option<usize>, ConfigError> {
    match flags.uint("loops") {
        0 => Ok(None),
        n if n <= MAX_LOOPS as u64 => Ok(Some(n as usize)),
        n => reject(format!("--loops must be at most {MAX_LOOPS} (set to {n})")),
    }
}
