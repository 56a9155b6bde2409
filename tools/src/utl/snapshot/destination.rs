//! The flags that describe the new member, shared by all restore commands.

use std::path::PathBuf;

use base::threads::CoreCount;
use state::compression::Compression;
use state::snapshot::{Compacted, InitialLog, NewMember};

use super::cluster::cluster;
use crate::cli::exit::Exit;
use crate::cli::flags::{Flag, Kind};
use crate::cli::tree::{Invocation, Mode};

pub(crate) const DATA_DIR: Flag = Flag::new("data-dir", Kind::Text(""), "Path to the output data directory");
pub(crate) const WAL_DIR: Flag =
    Flag::new("wal-dir", Kind::Text(""), "Path to the WAL directory (use --data-dir if none given)");
pub(crate) const CLUSTER: Flag = Flag::new(
    "initial-cluster",
    Kind::Text("default=http://localhost:2380"),
    "Initial cluster configuration for restore bootstrap",
);
pub(crate) const TOKEN: Flag = Flag::new(
    "initial-cluster-token",
    Kind::Text("etcd-cluster"),
    "Initial cluster token for the etcd cluster during restore bootstrap",
);
pub(crate) const PEER_URLS: Flag = Flag::new(
    "initial-advertise-peer-urls",
    Kind::Text("http://localhost:2380"),
    "List of this member's peer URLs to advertise to the rest of the cluster",
);
pub(crate) const NAME: Flag = Flag::new("name", Kind::Text("default"), "Human-readable name for this member");
pub(crate) const BUMP: Flag =
    Flag::new("bump-revision", Kind::Uint(0), "How much to increase the latest revision after restore");
pub(crate) const MARK_COMPACTED: Flag = Flag::new(
    "mark-compacted",
    Kind::Bool(false),
    "Mark the latest revision after restore as the point of scheduled compaction (required if --bump-revision > 0, disallowed otherwise)",
);
pub(crate) const COMPRESSION: Flag = Flag::new(
    "compression",
    Kind::Bool(false),
    "Compress values while restoring, so that the disk needs no room for all of them uncompressed",
);
pub(crate) const UNCOMPRESSED_PREFIXES: Flag = Flag::new(
    "uncompressed-prefixes",
    Kind::List(&[]),
    "With --compression: the member's prefixes of keys that are never compressed, besides /registry/secrets/",
);

pub(crate) struct Destination {
    pub(crate) data_dir: PathBuf,
    pub(crate) wal_dir: Option<PathBuf>,
    pub(crate) beginning: InitialLog,
    pub(crate) compacted: Compacted,
    compression: Compression,
}

impl Destination {
    pub(crate) fn of(invocation: &Invocation<'_>) -> Result<Destination, Exit> {
        let flags = &invocation.flags;
        let raise = i64::try_from(flags.uint(BUMP.name)).unwrap_or(i64::MAX);
        let compacted = match (raise, flags.bool(MARK_COMPACTED.name)) {
            (0, false) => Compacted::AsSaved,
            (1.., true) => Compacted::AfterRaisingBy(raise),
            _ => return Err(Exit::bad_args("--mark-compacted required if --revision-bump > 0")),
        };
        let [name, data_dir, wal_dir, initial, token, urls] =
            [NAME, DATA_DIR, WAL_DIR, CLUSTER, TOKEN, PEER_URLS].map(|flag| flags.text(flag.name));
        if data_dir.is_empty() && name.contains('/') {
            let name = base::text::quote(name.as_bytes());
            return Err(Exit::bad_args(format!(
                "--name {name} leads out of this directory: give --data-dir"
            )));
        }
        let prefixes = flags.list(UNCOMPRESSED_PREFIXES.name).join(",");
        // The default data directory of a member with that name.
        let ending = if invocation.mode() == Mode::Native { "graven" } else { "etcd" };
        Ok(Destination {
            data_dir: if data_dir.is_empty() { format!("{name}.{ending}").into() } else { data_dir.into() },
            wal_dir: Some(wal_dir).filter(|dir| !dir.is_empty()).map(PathBuf::from),
            beginning: cluster(name, initial, token, urls).map_err(Exit::error)?,
            compacted,
            compression: Compression::of_flags(flags.bool(COMPRESSION.name), &prefixes),
        })
    }

    /// Creates the directories and an empty store.
    pub(crate) fn begin(&self) -> Result<NewMember, state::snapshot::Error> {
        let mut new = NewMember::begin(&self.data_dir, self.wal_dir.as_deref())?;
        new.store().set_cores(CoreCount::from_environment());
        if let Some(settings) = self.compression.of_database() {
            new.compress(settings)?;
        }
        Ok(new)
    }
}
