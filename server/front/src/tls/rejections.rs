//! Connections that came to nothing, in the log as etcd has them there, but not more than a few a second.

use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustls::{CertificateError, Error};

use super::Endpoint;

/// Clients with a wrong certificate try again and again.
const PERIOD: Duration = Duration::from_secs(10);
const LINES_A_PERIOD: u32 = 20;

#[derive(Debug)]
pub(super) struct Rejections {
    endpoint: Endpoint,
    period: Mutex<Period>,
}

#[derive(Debug, Default)]
struct Period {
    began: Option<Instant>,
    lines: u32,
    untold: u32,
}

impl Rejections {
    pub(super) fn new(endpoint: Endpoint) -> Rejections {
        Rejections { endpoint, period: Mutex::default() }
    }

    /// Logs why a caller was turned away. `server_name` is whom it wanted to reach.
    pub(super) fn tell(&self, caller: Option<SocketAddr>, server_name: &str, error: &io::Error) {
        let caller = caller.map(|address| address.to_string()).unwrap_or_default();
        let message = match self.endpoint {
            Endpoint::Client => "rejected connection on client endpoint",
            Endpoint::Peer => "rejected connection on peer endpoint",
        };
        let error = reason(error);
        // Checks of load balancers open a connection and close it again.
        if error == "EOF" {
            tracing::debug!(remote_addr = caller, server_name, error, "{message}");
        } else if let Some(untold) =
            self.period.lock().unwrap_or_else(PoisonError::into_inner).line(Instant::now())
        {
            match untold {
                0 => tracing::warn!(remote_addr = caller, server_name, error, "{message}"),
                untold => tracing::warn!(remote_addr = caller, server_name, error, untold, "{message}"),
            }
        }
    }
}

impl Period {
    /// Whether there may be another line; then also how many there were not since the last one.
    fn line(&mut self, now: Instant) -> Option<u32> {
        if self.began.is_none_or(|began| now.duration_since(began) >= PERIOD) {
            (self.began, self.lines) = (Some(now), 0);
        }
        if self.lines == LINES_A_PERIOD {
            self.untold += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.untold))
    }
}

/// In Go's words, where people look for them.
pub(super) fn reason(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        None if error.kind() == io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
        None => error.to_string(),
        Some(Error::InvalidCertificate(CertificateError::Other(own))) => own.0.to_string(),
        Some(error) => ::tls::words(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_counted_and_not_told() {
        let mut period = Period::default();
        let begin = Instant::now();
        let told = (0..100).filter_map(|_| period.line(begin)).collect::<Vec<_>>();
        assert_eq!(told, [0; LINES_A_PERIOD as usize]);
        assert_eq!(period.line(begin + PERIOD), Some(100 - LINES_A_PERIOD));
        assert_eq!(period.line(begin + PERIOD), Some(0));
    }
}
