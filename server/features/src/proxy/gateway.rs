//! The TCP gateway: forwards each connection to one member, and does not look at its bytes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use net::discovery::Target;
use net::listen::os_error::reason;
use server_base::pflag::Flags;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::proxy::Error;
use crate::proxy::config::{self, DIAL_TIMEOUT};

/// What etcd uses for `--retry-delay=0`.
const FALLBACK_RETRY_DELAY: Duration = Duration::from_secs(300);
/// Go's default. The probes close a connection whose other end has vanished.
const TCP_KEEPALIVE: Duration = Duration::from_secs(15);
/// For each direction of a connection.
const BUFFER_BYTES: usize = 32 << 10;

struct Remotes {
    all: Vec<Remote>,
    retry_delay: Duration,
    turn: AtomicUsize,
}

struct Remote {
    authority: String,
    priority: u16,
    weight: u16,
    is_active: AtomicBool,
}

/// Returns the function that stops the gateway.
pub(crate) fn start(
    flags: &Flags,
    runtime: &Handle,
    on_ready: &dyn Fn(),
) -> Result<impl FnOnce() + use<>, Error> {
    let retry_delay = config::duration(flags, "retry-delay")?.unwrap_or(FALLBACK_RETRY_DELAY);
    let endpoints = config::endpoints(flags, runtime, || {
        let files =
            net::tls::Settings { cacert: config::path(flags, "trusted-ca-file"), ..Default::default() };
        files.config().map(Arc::new).map_err(|error| Error::flag("trusted-ca-file", error))
    })?;
    let remote = |endpoint: &config::Endpoint| match &endpoint.address.place {
        Target::Host(authority) => Ok(Remote::new(authority, endpoint.priority, endpoint.weight)),
        Target::Socket(_) => Err(Error::flag("endpoints", format!("{:?} is not HOST:PORT", endpoint.url))),
    };
    let all = endpoints.iter().map(remote).collect::<Result<Vec<_>, _>>()?;
    on_ready();
    let (listener, address) = config::bind("listen-addr", flags.text("listen-addr"))?;
    config::reject_loop(address, &endpoints)?;
    let _entered = runtime.enter();
    let listener = listener.set_nonblocking(true).and_then(|()| TcpListener::from_std(listener));
    let listener = listener.map_err(|error| Error::flag("listen-addr", reason(&error)))?;
    let listed = serde_json::Value::from_iter(all.iter().map(|remote| &*remote.authority)).to_string();
    let remotes = Arc::new(Remotes { all, retry_delay, turn: AtomicUsize::new(0) });
    for index in 0..remotes.all.len() {
        runtime.spawn(Arc::clone(&remotes).reactivate(index));
    }
    info!(%address, "listening for gateway client requests");
    info!(endpoints = listed.as_bytes(), "ready to proxy client requests");
    let accepting = runtime.spawn(accept(listener, remotes));
    Ok(move || accepting.abort())
}

async fn accept(listener: TcpListener, remotes: Arc<Remotes>) {
    loop {
        match listener.accept().await {
            Ok((client, _)) => drop(tokio::spawn(forward(client, Arc::clone(&remotes)))),
            Err(error) => {
                warn!(%error, "accept failed");
                // Out of file descriptors: wait until some connections have closed.
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn forward(mut client: TcpStream, remotes: Arc<Remotes>) {
    let Some(mut member) = remotes.connect().await else { return };
    for socket in [&client, &member] {
        // If the socket is already closed, the copy fails too.
        let _ = socket.set_nodelay(true);
        let probes = TcpKeepalive::new().with_time(TCP_KEEPALIVE).with_interval(TCP_KEEPALIVE);
        let _ = SockRef::from(socket).set_tcp_keepalive(&probes);
    }
    // Either side learns of an error by the end of its connection.
    let _ =
        tokio::io::copy_bidirectional_with_sizes(&mut client, &mut member, BUFFER_BYTES, BUFFER_BYTES).await;
}

impl Remotes {
    /// Tries each endpoint at most once.
    async fn connect(&self) -> Option<TcpStream> {
        let mut untried: Vec<&Remote> = self.all.iter().collect();
        let turn = self.turn.fetch_add(1, Relaxed);
        while let Some(index) = pick(&untried, turn, |below| rand::random_range(0..below)) {
            let remote = untried.remove(index);
            match remote.dial().await {
                Ok(stream) => return Some(stream),
                Err(error) if remote.is_active.swap(false, Relaxed) => {
                    let (interval, error) = (self.interval(), reason(&error));
                    warn!(address = remote.authority, interval, error, "deactivated endpoint");
                }
                Err(_) => {}
            }
        }
        None
    }

    async fn reactivate(self: Arc<Self>, index: usize) {
        let remote = &self.all[index];
        loop {
            sleep(self.retry_delay).await;
            if !remote.is_active.load(Relaxed)
                && let Err(error) = remote.dial().await
            {
                warn!(
                    address = remote.authority,
                    interval = self.interval(),
                    error = reason(&error),
                    "failed to activate endpoint (stay inactive for another interval)"
                );
            }
        }
    }

    fn interval(&self) -> String {
        base::text::format_duration(self.retry_delay.as_nanos() as i64)
    }
}

impl Remote {
    fn new(authority: &str, priority: u16, weight: u16) -> Remote {
        Remote { authority: authority.to_owned(), priority, weight, is_active: AtomicBool::new(true) }
    }

    async fn dial(&self) -> io::Result<TcpStream> {
        let stream = timeout(DIAL_TIMEOUT, net::dial::connect(&self.authority)).await??;
        if !self.is_active.swap(true, Relaxed) {
            info!(address = self.authority, "activated");
        }
        Ok(stream)
    }
}

/// Picks among the active endpoints of the lowest priority: by weight, or in turn if none has a weight. Inactive
/// endpoints come last. `random(n)` returns a number below `n`.
fn pick(remotes: &[&Remote], turn: usize, random: impl FnOnce(u32) -> u32) -> Option<usize> {
    let ranks: Vec<_> =
        remotes.iter().map(|remote| (!remote.is_active.load(Relaxed), remote.priority)).collect();
    let best = ranks.iter().min()?;
    let class: Vec<usize> = (0..remotes.len()).filter(|index| ranks[*index] == *best).collect();
    let weight = |index: &usize| u32::from(remotes[*index].weight);
    let mut left = match class.iter().map(weight).sum() {
        0 => return Some(class[turn % class.len()]),
        sum => random(sum),
    };
    class.into_iter().find(|index| left.checked_sub(weight(index)).inspect(|rest| left = *rest).is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn picks_by_activity_then_priority_then_weight() {
        let all =
            [(2, 0), (1, 1), (1, 3), (2, 0)].map(|(priority, weight)| Remote::new("h:1", priority, weight));
        let remotes: Vec<_> = all.iter().collect();
        let picks = || [0, 1, 2, 3].map(|n| pick(&remotes, n as usize, |below| n % below).unwrap());
        assert_eq!(picks(), [1, 2, 2, 2]);
        all[1..3].iter().for_each(|remote| remote.is_active.store(false, Relaxed));
        assert_eq!(picks(), [0, 3, 0, 3]);
        all.iter().for_each(|remote| remote.is_active.store(false, Relaxed));
        assert_eq!(picks(), [1, 2, 2, 2]);
        assert_eq!(pick(&[], 0, |_| 0), None);
    }
}
