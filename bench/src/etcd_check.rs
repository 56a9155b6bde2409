//! The checks of `graven-bench perf` and `datascale` as a library, for `gravenctl check`.

use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;

use crate::calls::Login;
use crate::client::{Endpoint, Target, log_in};
use crate::error::{Error, Result};
use crate::load::Server;
use crate::measure::Stop;
use crate::preset::{self, CheckConfig, Size};

/// The duration of etcd's `check perf`.
const PERF_DURATION: Duration = Duration::from_secs(60);

/// One of etcd's checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdCheck {
    /// Checks the put throughput and latency for a cluster size.
    Perf,
    /// Measures the server's memory use for the key count of a cluster size.
    Datascale,
}

/// The parameters of a check.
#[derive(Clone, Debug)]
pub struct CheckRequest {
    /// Hosts and ports. Connections are assigned round-robin.
    pub endpoints: Vec<(String, u16)>,
    /// The TLS configuration, or `None` for plain TCP.
    pub tls: Option<Arc<ClientConfig>>,
    /// The name to verify certificates against, instead of each endpoint's host.
    pub server_name: Option<String>,
    /// The auth token, if the servers require one.
    pub token: Option<String>,
    /// The cluster size as etcd names it: `s`, `m`, `l`, `xl`, or the full word.
    pub load: String,
    /// The prefix of the check's keys. It must have no keys yet.
    pub prefix: String,
    /// Compact the history after the check.
    pub auto_compact: bool,
    /// Defragment every endpoint after the check.
    pub auto_defrag: bool,
}

/// Why a check did not pass.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckError {
    /// The prefix already has keys, which the check would delete.
    #[error("the prefix has keys")]
    HasKeys,
    /// The check failed. Its output on stdout gives the reason.
    #[error("the check did not pass")]
    NotPassed,
    /// Ctrl-C. The check's keys have been deleted.
    #[error("interrupted")]
    Interrupted,
    /// Any other error, as a one-line message.
    #[error("{0}")]
    Other(String),
}

impl EtcdCheck {
    /// Whether `load` names a cluster size.
    pub fn is_valid_load(load: &str) -> bool {
        Size::named(load).is_some()
    }

    /// Runs the check, prints etcd's output lines and deletes the keys. `login` replaces a token that a server rejects.
    ///
    /// # Errors
    /// If the check does not pass.
    pub fn run(self, request: &CheckRequest, login: &dyn Login) -> std::result::Result<(), CheckError> {
        self.check(request, login).map_err(|error| match error {
            Error::HasKeys { .. } => CheckError::HasKeys,
            Error::CheckFailed => CheckError::NotPassed,
            error if error.is_interruption() => CheckError::Interrupted,
            other => CheckError::Other(other.to_string()),
        })
    }

    fn check(self, request: &CheckRequest, login: &dyn Login) -> Result<()> {
        preset::check_prefix(&request.prefix)?;
        let size = Size::named(&request.load)
            .ok_or_else(|| Error::Usage(format!("unknown load option {}", request.load)))?;
        let stop = Stop::listen()?;
        let endpoint = |(host, port): &(String, u16)| Endpoint {
            host: host.clone(),
            port: *port,
            tls: Some(request.tls.is_some()),
        };
        let mut target = Target {
            endpoints: request.endpoints.iter().map(endpoint).collect(),
            tls: request.tls.clone(),
            server_name: request.server_name.clone(),
            token: request.token.as_deref().map(Arc::from),
            credentials: None,
        };
        let version = log_in(&mut target, None)?;
        let (server, login) = (Server::new(&target, version, None), Some(login));
        let CheckRequest { ref prefix, auto_compact, auto_defrag, .. } = *request;
        let config = CheckConfig { size, prefix, auto_compact, auto_defrag, target, login, server };
        let (_, ending) = match self {
            EtcdCheck::Perf => preset::check_perf(&config, PERF_DURATION, &stop)?,
            EtcdCheck::Datascale => preset::check_datascale(&config, None, &stop)?,
        };
        ending
    }
}
