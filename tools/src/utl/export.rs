//! The `export` command: converts a member's data directory into one that etcd can start on.

use std::path::Path;

use base::files::{Contents, OsDisk};
use etcd_store::convert::{Directories, Export, Exported, Release};
use etcd_store::etcd::Cluster;

use super::data_dir::{DataDir, contents, find_wal_dir};
use super::import::with_advice;
use super::report::Severity;
use crate::cli::{Arguments, Command, Exit, Flag, Invocation, Kind, switch, text_flag, write_err};

const VERSIONS: [&str; 3] = ["3.5", "3.6", "3.7"];

pub(super) static EXPORT: Command = Command {
    usage: "export --data-dir {data directory} (--to {new directory} | --in-place) [options]",
    short: "Converts the data directory of a stopped member for etcd",
    long: "Exports everything that a member has stored: keys with their revisions and history, leases, alarms, users and roles.
With --to, the member's directory is only read and stays usable, and etcd starts a single-member cluster on the new one.
With --in-place, etcd starts on the same directory, as the same member of the same cluster.
The export fails if the data exceeds etcd's quota, or the cluster has more learners than etcd allows.",
    flags: &[
        text_flag("data-dir", "data directory of the member"),
        text_flag("wal-dir", "directory of its log, if it was started with --wal-dir"),
        text_flag("to", "data directory to create"),
        switch("in-place", "convert the data directory itself, and keep the member's files in member/replaced"),
        Flag::new(
            "etcd-version",
            Kind::Text("3.7"),
            "version of the etcd that will use it (3.5, 3.6, 3.7); --in-place keeps the cluster version, and checks it if this is set",
        ),
        switch(
            "force-new-cluster",
            "export one member of a larger cluster as a single-member cluster, with all entries of its log, a new cluster ID and a far higher revision",
        ),
        Flag::new(
            "quota-backend-bytes",
            Kind::Int(0),
            "quota that etcd will have, negative for none; if it is not set, that of the member's last start",
        ),
        Flag::new("max-learners", Kind::Uint(1), "maximum number of learners that etcd will have"),
    ],
    arguments: Arguments::Rejected,
    ..Command::running(run)
};

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    let flags = &invocation.flags;
    let path = |name| invocation.path_flag(name);
    let needed = |name| path(name).ok_or_else(|| Exit::bad_args(format_args!("export needs --{name}")));
    let (data_dir, wal_dir) = (needed("data-dir")?, path("wal-dir"));
    let wal_dir = find_wal_dir(&data_dir, wal_dir.as_deref()).map_err(Exit::error)?;
    let wal_dir = wal_dir.as_deref();
    let to = if flags.bool("in-place") { None } else { Some(needed("to")?) };
    let version = flags.text("etcd-version");
    let release = Release::parse(version).filter(|_| VERSIONS.contains(&version)).ok_or_else(|| {
        Exit::bad_args(format_args!(
            "--etcd-version must be one of {}, and is {version:?}",
            VERSIONS.join(", ")
        ))
    })?;
    let cluster = if flags.bool("force-new-cluster") { Cluster::Forced } else { Cluster::AsIs };
    let mut export = Export::of(&Directories::new(&data_dir, wal_dir));
    export.max_learners = usize::try_from(flags.uint("max-learners")).unwrap_or(usize::MAX);
    export.on_progress = |report| write_err(&format!("exporting: {report}\n"));
    export.quota = flags.is_changed("quota-backend-bytes").then(|| flags.int("quota-backend-bytes"));
    let message = match to {
        Some(to) => to_new_directory(&export, &data_dir, wal_dir, &to, release, cluster),
        None if path("to").is_some() || cluster == Cluster::Forced => {
            return Err(Exit::bad_args("--in-place can't be combined with --to or --force-new-cluster"));
        }
        None => in_place(&export, &data_dir, wal_dir, flags.is_changed("etcd-version").then_some(release)),
    };
    write_err(&message.map_err(Exit::error)?);
    Ok(())
}

fn to_new_directory(
    export: &Export,
    data_dir: &Path,
    wal_dir: Option<&Path>,
    to: &Path,
    release: Release,
    cluster: Cluster,
) -> Result<String, String> {
    let _member = lock(data_dir, wal_dir)?;
    let apply_log =
        |copy| graven::read_to_end(data_dir, wal_dir, Some(copy)).map_err(|error| error.to_string());
    let exported = export.create_directory(to, release, cluster, apply_log).map_err(|error| match error {
        etcd_store::convert::Error::Etcd(error) => with_advice(error),
        error => error.to_string(),
    })?;
    let (from, to, revision, advice) =
        (data_dir.display(), to.display(), exported.revision, advice(&exported));
    Ok(format!(
        "{advice}exported {from} up to revision {revision}, and what its log has after that, into {to}\n"
    ))
}

/// Succeeds on etcd's directory too, so that it can be repeated after any failure.
fn in_place(
    export: &Export,
    data_dir: &Path,
    wal_dir: Option<&Path>,
    release: Option<Release>,
) -> Result<String, String> {
    let (dirs, shown) = (Directories::new(data_dir, wal_dir), data_dir.display());
    if dirs.recover(&OsDisk).map_err(|error| error.to_string())? {
        write_err("cleaned up after an interrupted conversion\n");
    }
    if matches!(contents(data_dir, wal_dir)?, Contents::Etcd { .. }) {
        etcd_store::etcd::Directory::open(data_dir, wal_dir).map_err(|error| error.to_string())?;
        return Ok(format!("{shown} holds etcd's data already\n"));
    }
    let log = wal_dir.map_or_else(|| base::files::wal(data_dir), Path::to_owned);
    state::data_dir::reject_log_of_other(data_dir, &log).map_err(|error| error.to_string())?;
    let mut member = lock(data_dir, wal_dir)?;
    member.lock_for_conversion(data_dir)?;
    let exported = export.in_place(release).map_err(|error| error.to_string())?;
    let (advice, Exported { revision, release, replaced, .. }) = (advice(&exported), exported);
    let etcd = release.map_or_else(|| "etcd".to_owned(), |release| format!("etcd {release}"));
    let replaced: Vec<_> = replaced.iter().map(|dir| dir.display().to_string()).collect();
    Ok(format!(
        "{advice}converted {shown} for {etcd}, up to revision {revision} and what its log has after that; Graven's files are kept in {}\n",
        replaced.join(" and ")
    ))
}

/// What etcd needs in order to accept writes.
fn advice(exported: &Exported) -> String {
    let quota =
        format!("etcd needs --quota-backend-bytes={} or more for this data\n", exported.min_quota_bytes);
    let alarm = |name| {
        format!("warning: the alarm {name} is active, and etcd rejects writes until `etcdctl alarm disarm`\n")
    };
    std::iter::once(quota).chain(exported.alarms.iter().map(alarm)).collect()
}

/// Fails if a member is running, or could not start.
fn lock(data_dir: &Path, wal_dir: Option<&Path>) -> Result<DataDir, String> {
    let mut findings = Vec::new();
    let member = DataDir::open(data_dir, wal_dir, &mut findings)?;
    match findings.iter().find(|finding| finding.severity > Severity::Note) {
        Some(wrong) => Err(format!("{}: {}; {}", wrong.file.display(), wrong.reason, wrong.remedy)),
        None => Ok(member),
    }
}
