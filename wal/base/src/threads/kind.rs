//! The kinds of thread. `docs/development/ARCHITECTURE.md` has a row for each.

/// What a thread is for. All but [`Kind::Background`] have the priority of the process, because requests wait for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An event loop for client connections.
    Loop,
    /// Long reads, in slices.
    Read,
    /// Short calls that block.
    Io,
    /// Long jobs for requests or peers.
    Job,
    /// Raft, the log's writes and apply.
    Replication,
    /// Connections to other members.
    Peers,
    /// Checkpoints and extents.
    Writer,
    /// Preallocates and recycles log segments.
    Log,
    /// Work that no request waits for, at a lower priority.
    Background,
    /// The expiry of leases.
    Leases,
    /// The member's other asynchronous tasks.
    Cluster,
    /// Periodic checks that must go on while other threads are blocked.
    Watchdog,
    /// Requests to an object store.
    Backup,
    /// Runs a store or a member inside another program.
    Store,
}

impl Kind {
    /// Whether [`pace`](crate::threads::pace) yields. Work that holds up writes turns that off with
    /// [`set_paced`](crate::threads::set_paced).
    pub(crate) fn is_paced(self) -> bool {
        matches!(self, Kind::Read | Kind::Job | Kind::Writer | Kind::Background | Kind::Backup)
    }

    /// Linux shows the first 15 bytes.
    pub const fn name(self) -> &'static str {
        match self {
            Kind::Loop => "loop",
            Kind::Read => "graven-read",
            Kind::Io => "graven-io",
            Kind::Job => "graven-job",
            Kind::Replication => "replication",
            Kind::Peers => "graven-peers",
            Kind::Writer => "graven-writer",
            Kind::Log => "wal-maintenance",
            Kind::Background => "graven-background",
            Kind::Leases => "graven-leases",
            Kind::Cluster => "graven-cluster",
            Kind::Watchdog => "graven-watchdog",
            Kind::Backup => "graven-backup",
            Kind::Store => "graven-store",
        }
    }
}
