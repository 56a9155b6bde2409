//! The configuration of a cluster.

use std::path::{Path, PathBuf};

use harness::test_support::{Storage, Timers, server_binary};

/// A builder of a [`Cluster`](crate::Cluster).
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Plan {
    pub(crate) programs: Vec<PathBuf>,
    pub(crate) flags: Vec<String>,
    pub(crate) file_variables: Vec<(&'static str, &'static str)>,
    pub(crate) has_tiny_base: bool,
    pub(crate) proxied: bool,
    pub(crate) peer_tls: bool,
    pub(crate) client_tls: bool,
    pub(crate) timers: Timers,
    pub(crate) storage: Storage,
}

impl Plan {
    /// This many members of the server under test.
    pub fn of(members: usize) -> Self {
        Self::mix(&vec![server_binary(); members])
    }

    /// One member for each of these binaries.
    pub fn mix(programs: &[&Path]) -> Self {
        Self { programs: programs.iter().map(PathBuf::from).collect(), ..Self::default() }
    }

    /// Flags of the form `--name=value` for all members, including those added later.
    pub fn flags(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(ToString::to_string));
        self
    }

    /// Sets a variable of each member to the path of `file` in its [directory](crate::Member::dir).
    pub fn file_variable(mut self, name: &'static str, file: &'static str) -> Self {
        self.file_variables.push((name, file));
        self
    }

    /// Keeps the product's timers, for a test that waits for a failover, a timeout or a short lease.
    pub fn real_timers(self) -> Self {
        Self { timers: Timers::Real, ..self }
    }

    /// Puts the cluster's directory on a real disk, and keeps the product's length of log segments. `/dev/shm` may also
    /// forbid running a program from that directory.
    pub fn on_disk(self) -> Self {
        Self { storage: Storage::Disk, ..self }
    }

    /// See [`TINY_BASE`](harness::test_support::TINY_BASE).
    pub fn tiny_base(self) -> Self {
        Self { has_tiny_base: true, ..self }
    }

    /// Peers reach each other through [`crate::Cluster::network`].
    pub fn proxied(self) -> Self {
        Self { proxied: true, ..self }
    }

    /// Clients use mutual TLS, with a certificate for the user `root`.
    pub fn client_tls(self) -> Self {
        Self { client_tls: true, ..self }
    }

    /// Peers use mutual TLS, with `ca.crt`, `peer.crt` and `peer.key` in [`crate::Cluster::dir`].
    pub fn peer_tls(self) -> Self {
        Self { peer_tls: true, ..self }
    }
}
