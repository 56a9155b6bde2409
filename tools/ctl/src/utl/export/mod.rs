//! The `export` command: converts a member's data directory into one that etcd can start on.
//!
//! The database holds the member's last checkpoint, and etcd applies the later log entries when it starts.

pub(super) mod log;
mod target;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine::{Options, OsFile, Store, View};
use etcd::{Cluster, Identity, LogStart, LogWriter, Position};
use snapshot::{LeaseTimes, SnapshotMeta, SnapshotWriter};

use self::log::Log;
use self::target::Target;
use super::data_dir::{DataDir, path_error};
use super::finding::Severity;
use crate::cli::exit::Exit;
use crate::cli::flags::{Flag, Kind};
use crate::cli::output::write_err;
use crate::cli::tree::{Action, Arguments, Command, Invocation};

const VERSIONS: [&str; 3] = ["3.5", "3.6", "3.7"];

pub(super) static EXPORT: Command = Command {
    usage: "export --data-dir {data directory} --to {new directory} [options]",
    short: "Converts the data directory of a stopped member for etcd",
    long: "Exports everything that a member has stored: keys with their revisions and history, leases, alarms, users and roles.
The member's directory is only read and stays usable. Later writes to one of the two directories do not reach the other.",
    flags: &[
        Flag::new("data-dir", Kind::Text(""), "data directory of the member"),
        Flag::new("wal-dir", Kind::Text(""), "directory of its log, if it was started with --wal-dir"),
        Flag::new("to", Kind::Text(""), "data directory to create"),
        Flag::new("etcd-version", Kind::Text("3.7"), "version of the etcd that will use it (3.5, 3.6, 3.7)"),
        Flag::new(
            "force-new-cluster",
            Kind::Bool(false),
            "export one member of a larger cluster as a single-member cluster, with all entries of its log",
        ),
    ],
    arguments: Arguments::Rejected,
    action: Action::Run(run),
    ..Command::EMPTY
};

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    let path = |name| Some(invocation.flags.text(name)).filter(|path| !path.is_empty()).map(PathBuf::from);
    let needed = |name| path(name).ok_or_else(|| Exit::bad_args(format_args!("export needs --{name}")));
    let (data_dir, to) = (needed("data-dir")?, needed("to")?);
    let version = invocation.flags.text("etcd-version");
    if !VERSIONS.contains(&version) {
        let known = VERSIONS.join(", ");
        return Err(Exit::bad_args(format_args!(
            "--etcd-version must be one of {known}, and is {version:?}"
        )));
    }
    let cluster = if invocation.flags.bool("force-new-cluster") { Cluster::Forced } else { Cluster::AsIs };
    let revision = export(&data_dir, path("wal-dir").as_deref(), &to, &format!("{version}.0"), cluster)
        .map_err(Exit::error)?;
    write_err(&format!(
        "exported {} up to revision {revision}, and what its log has after that, into {}\n",
        data_dir.display(),
        to.display()
    ));
    Ok(())
}

/// Returns the revision of the database.
fn export(
    data_dir: &Path,
    wal_dir: Option<&Path>,
    to: &Path,
    version: &str,
    cluster: Cluster,
) -> Result<i64, String> {
    let mut findings = Vec::new();
    let member = DataDir::open(data_dir, wal_dir, &mut findings)?;
    if let Some(wrong) = findings.iter().find(|finding| finding.severity > Severity::Note) {
        return Err(format!("{}: {}; {}", wrong.file.display(), wrong.reason, wrong.remedy));
    }
    let target = Target::begin(to)?;
    let view = view(&member.database, &target)?;
    let revision = view.revision();
    let mut claims = SnapshotMeta::of(&view).map_err(|error| error.to_string())?;
    claims.version = version.to_owned();
    claims.leases = LeaseTimes::Whole;
    let log = Log::read(&member.wal, claims.applied)?;
    claims.members = vec![log.sole_member(&claims.members, cluster)?];
    if claims.applied.index == 0 {
        // etcd's files cannot represent a state before the first entry, which adds a member.
        claims.applied = log.first_entry()?;
    }
    let at = Position { index: claims.applied.index, term: claims.applied.term };
    let beginning = LogStart {
        identity: Identity { cluster_id: log.identity.cluster_id, member_id: log.identity.member_id },
        members: claims.members.iter().map(log::member_of).collect(),
        version: version.to_owned(),
        at,
    };
    target.write_database(&SnapshotWriter::with_meta(view, claims).map_err(|error| error.to_string())?)?;
    let mut new =
        LogWriter::begin(&target.snap(), &target.wal(), &beginning).map_err(|error| error.to_string())?;
    log.copy(at.index, &mut new)?;
    new.finish().map_err(|error| error.to_string())?;
    target.complete()?;
    Ok(revision)
}

/// Opens the last checkpoint. Opening a file without a checkpoint writes to it, so such a file is copied first.
fn view(database: &Path, target: &Target) -> Result<View, String> {
    let failed = |error| path_error(database, &error);
    let file = OsFile::open_read_only(database).map_err(failed)?;
    let applied = engine::applied(&file).map_err(|error| error.to_string())?;
    let file = match applied.index {
        0 => OsFile::open(&target.scratch(database)?).map_err(failed)?,
        _ => file,
    };
    let store = Store::open(Arc::new(file), Options::default()).map_err(|error| error.to_string())?;
    Ok(store.reader().view())
}
