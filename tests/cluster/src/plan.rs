//! What a cluster is made of.

use std::path::{Path, PathBuf};

use test_support::server_binary;

use crate::Cluster;

/// A cluster that is yet to be made.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Plan {
    pub(crate) programs: Vec<PathBuf>,
    pub(crate) flags: Vec<String>,
    pub(crate) proxied: bool,
    pub(crate) peer_tls: bool,
}

impl Plan {
    /// So many members of the program under test.
    pub fn of(members: usize) -> Self {
        Self::mix(&vec![server_binary(); members])
    }

    /// One member of each of these programs.
    pub fn mix(programs: &[&Path]) -> Self {
        Self { programs: programs.iter().map(PathBuf::from).collect(), ..Self::default() }
    }

    /// Flags of the form `--name=value` for all members, also those added later.
    pub fn flags(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(ToString::to_string));
        self
    }

    /// Peers reach each other through [`Cluster::network`].
    pub fn proxied(self) -> Self {
        Self { proxied: true, ..self }
    }

    /// Peers speak mutual TLS, with `ca.crt`, `peer.crt` and `peer.key` in [`Cluster::dir`].
    pub fn peer_tls(self) -> Self {
        Self { peer_tls: true, ..self }
    }

    /// Gives each member ports, a folder and flags, and starts none.
    pub fn prepare(self) -> anyhow::Result<Cluster> {
        Cluster::prepare(self)
    }

    /// Starts all members and waits until they serve.
    pub async fn start(self) -> anyhow::Result<Cluster> {
        let mut cluster = self.prepare()?;
        cluster.start().await?;
        Ok(cluster)
    }
}
