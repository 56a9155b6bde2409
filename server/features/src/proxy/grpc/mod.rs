//! The gRPC proxy. Calls pass through undecoded, unless the cache, the namespace or coalescing needs their fields.
//!
//! ```text
//!   client --> services --+--> unary: cache, namespace ---------------------+--> upstream --> member
//!                         +--> relay: snapshots, range streams, locks ------+
//!                         +--> watch, keep_alive: one session per token ----+
//! ```
//!
//! The proxy makes no decision about permissions. It passes each client's token on, and shares a cache entry, a watcher
//! or a renewal only among clients with the same token.

mod cache;
mod forward;
mod keep_alive;
mod members;
mod metrics;
mod namespace;
mod relay;
mod services;
mod sessions;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cache::Cache;
use members::MemberList;
use metrics::Metrics;
use namespace::Namespace;
use net::front::Counters;
use net::front::grpc::Frame;
use net::front::loops::{Listener, Loops, Options, Protocols, Security};
use server_base::pflag::Flags;
use services::Router;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tracing::{info, warn};

use crate::proxy::Error;
use crate::proxy::config::{self, ClientTls};
use crate::proxy::upstream::{self, Upstream};

/// How long calls in flight may take after a stop signal.
const STOP_GRACE: Duration = Duration::from_secs(5);
/// grpc-go never pings more often, and members disconnect clients that do.
const MIN_PING_INTERVAL: Duration = Duration::from_secs(10);
/// grpc-go's limit for a request, which etcd's proxy keeps.
const MAX_REQUEST_BYTES: usize = 4 << 20;

/// Returns the function that stops the proxy.
pub(crate) fn start(
    flags: &Flags,
    runtime: &Handle,
    loops: usize,
    on_ready: &dyn Fn(),
) -> Result<impl FnOnce() + use<>, Error> {
    reject_experimental(flags)?;
    let member_list = MemberList::from_flags(flags)?;
    let sync_interval = config::duration(flags, "endpoints-auto-sync-interval")?;
    let cache = Cache::new(config::duration(flags, "cache-max-age")?);
    let client_options = client_options(flags)?;
    let server_options = server_options(flags, client_options.max_send_bytes)?;
    let endpoints = config::endpoints(flags, runtime, || client_options.tls.config())?;
    let tls = config::server_tls(flags)?;
    if let Some(task) = tls.as_ref().and_then(|tls| tls.close_untrusted_connections()) {
        runtime.spawn(task);
    }
    let security = tls.map_or(Security::Plain, Security::Tls);
    on_ready();
    let (socket, address) = config::bind("listen-addr", flags.text("listen-addr"))?;
    config::reject_loop(address, &endpoints)?;
    let mut listeners = Vec::from_iter(metrics_listener(flags, &security)?);
    listeners.push(Listener { socket: socket.into(), serves: Protocols::EVERYTHING, security });
    let address = address.to_string();
    info!(address, "listening for gRPC proxy client requests");

    let _entered = runtime.enter();
    let context = Arc::new(Context {
        upstream: Upstream::start(client_options, endpoints),
        namespace: Namespace::new(flags.text("namespace")),
        cache,
        metrics: Arc::default(),
        runtime: runtime.clone(),
        pending_bytes: Arc::new(Semaphore::new(MAX_PENDING_BYTES)),
        stalled_streams: Arc::new(Semaphore::new(MAX_STALLED_STREAMS)),
    });
    let prepared = Loops::prepare(loops);
    let counters = Arc::new(Counters::new(loops));
    let router =
        Router::new(Arc::clone(&context), member_list.clone(), prepared.completions(), Arc::clone(&counters));
    let loops =
        prepared.start(server_options, listeners, Arc::new(router), counters).map_err(Error::Thread)?;
    if let Some(interval) = sync_interval {
        runtime.spawn(members::sync_endpoints(Arc::clone(&context.upstream), interval));
    }
    let registration = member_list.and_then(|list| list.register(context));
    info!(address, "started gRPC proxy");
    let runtime = runtime.clone();
    Ok(move || {
        if let Some(registration) = registration {
            runtime.block_on(registration.end());
        }
        loops.stop(STOP_GRACE);
        info!(address, "stop listening gRPC proxy client requests");
    })
}

fn reject_experimental(flags: &Flags) -> Result<(), Error> {
    for name in [
        "experimental-serializable-ordering",
        "experimental-leasing-prefix",
        "experimental-enable-grpc-logging",
    ] {
        let default = if name.ends_with("prefix") { "" } else { "false" };
        if flags.shown(name) != default {
            return Err(Error::flag(name, "is not supported"));
        }
    }
    if flags.bool("enable-pprof") {
        warn!("--enable-pprof has no effect");
    }
    Ok(())
}

fn client_options(flags: &Flags) -> Result<upstream::Options, Error> {
    // Zero selects the default of etcd's client library.
    let size = |name, default: i32| match i32::try_from(flags.int(name)) {
        Ok(0) => Ok(default as usize),
        Ok(bytes @ 1..) => Ok(bytes as usize),
        _ => Err(Error::flag(name, format!("must be between 0 and {}", i32::MAX))),
    };
    let ping_timeout = config::duration(flags, "dial-keepalive-timeout")?.unwrap_or(Duration::from_secs(20));
    let ping_interval = config::duration(flags, "dial-keepalive-time")?;
    Ok(upstream::Options {
        tls: ClientTls::open(flags)?,
        pings: ping_interval.map(|interval| (interval.max(MIN_PING_INTERVAL), ping_timeout)),
        pings_without_calls: flags.bool("permit-without-stream"),
        max_send_bytes: size("max-send-bytes", 2 << 20)?,
        max_receive_bytes: size("max-recv-bytes", i32::MAX)?,
    })
}

fn server_options(flags: &Flags, max_send_bytes: usize) -> Result<Options, Error> {
    let default = Options::default();
    let streams = u32::try_from(flags.uint("max-concurrent-streams")).ok().filter(|streams| *streams > 0);
    let out_of_range =
        || Error::flag("max-concurrent-streams", format!("must be between 1 and {}", u32::MAX));
    let duration = |name, default| config::duration(flags, name).map(|given| given.unwrap_or(default));
    Ok(Options {
        max_receive_bytes: max_send_bytes.max(MAX_REQUEST_BYTES),
        max_concurrent_streams: streams.ok_or_else(out_of_range)?,
        keepalive_min_time: duration("grpc-keepalive-min-time", Duration::ZERO)?,
        keepalive_interval: duration("grpc-keepalive-interval", default.keepalive_interval)?,
        keepalive_timeout: duration("grpc-keepalive-timeout", default.keepalive_timeout)?,
        ..default
    })
}

/// Without a scheme, the listener uses TLS if the client listener does.
fn metrics_listener(flags: &Flags, security: &Security) -> Result<Option<Listener>, Error> {
    let url = flags.text("metrics-addr");
    let (security, authority) = match (url.split_once("://"), security) {
        _ if url.is_empty() => return Ok(None),
        (None, _) => (security.clone(), url),
        (Some(("http", authority)), _) => (Security::Plain, authority),
        (Some(("https", authority)), Security::Tls(_)) => (security.clone(), authority),
        (Some(("https", _)), _) => {
            return Err(Error::flag("metrics-addr", "https needs --cert-file or --auto-tls"));
        }
        (Some(_), _) => return Err(Error::flag("metrics-addr", "the scheme must be http or https")),
    };
    let (socket, address) = config::bind("metrics-addr", authority.trim_end_matches('/'))?;
    info!(%address, "gRPC proxy listening for metrics");
    Ok(Some(Listener { socket: socket.into(), serves: Protocols::HTTP, security }))
}

/// The most bytes of unary requests that wait for a member.
const MAX_PENDING_BYTES: usize = 256 << 20;
/// The most relayed streams that wait for their clients to read. Each holds a part of its connection's window.
const MAX_STALLED_STREAMS: usize = 256;

/// What all calls through the proxy share.
struct Context {
    upstream: Arc<Upstream>,
    namespace: Namespace,
    cache: Cache,
    metrics: Arc<Metrics>,
    /// Runs the connections to members, and the sessions.
    runtime: Handle,
    pending_bytes: Arc<Semaphore>,
    stalled_streams: Arc<Semaphore>,
}

/// Frames a message without copying it.
fn frame(message: Bytes) -> Frame {
    Frame::build(&mut BytesMut::new()).finish_with(message)
}
