//! `graven-bench put --clients N` as a library, so that `graven-disk` makes the same measurement. Connections, keys,
//! values and all other settings are that command's defaults.

use std::net::SocketAddr;
use std::time::Duration;

use crate::error::{Error, Result};
use crate::load::{self, Ending, Kind, Load, NoArguments, Plan};
use crate::measure::{Latencies, Progress, Stop};
use crate::process::Process;

/// A closed loop of puts.
#[derive(Clone, Copy, Debug)]
pub struct PutLoad {
    /// The server's client address, without TLS.
    pub endpoint: SocketAddr,
    /// The process id of the server, which must run on this machine.
    pub pid: u32,
    /// The number of puts in flight.
    pub clients: usize,
    /// The unmeasured warm-up time. `graven-bench put` uses one second.
    pub warm_up: Duration,
    /// The measured time.
    pub time: Duration,
}

/// The results of a [`PutLoad`].
#[derive(Clone, Debug)]
pub struct PutFigures {
    /// The number of connections that the clients shared.
    pub connections: usize,
    /// Puts per second.
    pub per_second: f64,
    /// The latencies of the puts.
    pub latency: Latencies,
    /// The number of puts sent in each second. The last second may be incomplete.
    pub by_second: Vec<u64>,
    /// CPU time of the client per put, in microseconds.
    pub client_cpu_us: f64,
    /// CPU time of the server's process per put, in microseconds.
    pub server_cpu_us: f64,
}

impl PutLoad {
    /// Runs the load for its whole duration.
    ///
    /// # Errors
    /// [`Error::Interrupted`] after a stop signal. Any failure during the load is also an error, because
    /// partial results are not comparable.
    pub fn run(&self, stop: &Stop, progress: &mut Progress) -> Result<PutFigures> {
        let plan = self.plan()?;
        let document = load::measure(&plan, stop, progress)?;
        if document.ending == Ending::Interrupted {
            return Err(Error::Interrupted);
        }
        if let Some(error_text) = document.error_text() {
            return Err(Error::Wrong(error_text));
        }
        if let Some(failure) = document.results.failures.first() {
            return Err(Error::Wrong(format!("{} puts failed: {}", document.failed(), failure.what)));
        }
        let results = document.results;
        let by_second = results.kinds.iter().flat_map(|kind| kind.timeline.intervals());
        Ok(PutFigures {
            connections: plan.connections,
            per_second: results.per_second,
            by_second: by_second.map(|second| second.count()).collect(),
            client_cpu_us: results.client_cpu_us,
            server_cpu_us: results.process.map_or(0.0, |process| process.cpu_us),
            latency: results.latency,
        })
    }

    fn plan(&self) -> Result<Plan> {
        let (endpoint, clients) = (self.endpoint.to_string(), self.clients.to_string());
        Ok(Plan {
            process: Some(Process::find(self.pid)?),
            warm_up: self.warm_up,
            end: load::End::After(self.time),
            ..plan(&["--endpoints", &endpoint, "--clients", &clients])?
        })
    }
}

/// The plan of `graven-bench put` with these arguments.
pub(crate) fn plan(arguments: &[&str]) -> Result<Plan> {
    Plan::new(Kind::Put, &Load::<NoArguments>::parse(arguments.iter().copied())?.shared)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_the_defaults_of_the_put_command() {
        let closed = harness::test_support::Port::reserve().unwrap();
        let load = PutLoad {
            endpoint: closed.address(),
            pid: std::process::id(),
            clients: 64,
            warm_up: Duration::from_secs(1),
            time: Duration::from_secs(4),
        };
        let plan = load.plan().unwrap();
        let command = super::plan(&["--clients", "64", "--duration", "4s"]).unwrap();
        assert_eq!((plan.connections, plan.threads, plan.clients), (1, 1, 64));
        let all = |plan: &Plan| {
            let Plan { connections, threads, clients, warm_up, end, pace, .. } = *plan;
            let values =
                (plan.key_space, plan.key_size, plan.distribution, plan.key_format, plan.value_sizes);
            format!("{connections} {threads} {clients} {warm_up:?} {end:?} {pace:?} {values:?}")
        };
        assert_eq!(all(&plan), all(&command));
        let missing_process = PutLoad { pid: u32::MAX >> 1, ..load };
        assert!(missing_process.run(&Stop::default(), &mut Progress::silent()).is_err());
    }
}
