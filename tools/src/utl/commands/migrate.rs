//! The `migrate` command.

use std::path::Path;

use super::required;
use crate::cli::{Command, Exit, Invocation, switch, text_flag};
use crate::utl::data_dir::ExclusiveDataDir;
use crate::utl::lock::LockTimeout;
use crate::utl::log;

pub(super) const ETCD_SHORT: &str =
    "Migrates schema of etcd data dir files to make them compatible with different etcd version";
pub(super) const ETCD_FORCE: &str =
    "Ignore migration failure and forcefully override storage version. Not recommended.";

pub(super) static MIGRATE: Command = Command {
    usage: "migrate",
    short: ETCD_SHORT,
    flags: &[
        text_flag("data-dir", "Path to the etcd data dir"),
        text_flag(
            "target-version",
            "Target etcd version to migrate contents of data dir. Minimal value 3.5. Format \"X.Y\" for example 3.6.",
        ),
        switch("force", ETCD_FORCE),
    ],
    ..Command::running(run)
};

/// The etcd storage version that Graven's format corresponds to.
const STORAGE_VERSION: (u64, u64) = (3, 7);
const MIN_VERSION: (u64, u64) = (3, 5);

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    required(&invocation, &["data-dir", "target-version"])?;
    let target = invocation.flags.text("target-version");
    let version = parse(target).map_err(Exit::bad_args)?;

    if version < MIN_VERSION {
        return Err(Exit::bad_args(format!("target version \"{target}\" not supported. Minimal \"3.5\"")));
    }
    ExclusiveDataDir::open(Path::new(invocation.flags.text("data-dir")), LockTimeout::of(&invocation))
        .map_err(Exit::error)?;
    if version != STORAGE_VERSION {
        return Err(Exit::error(format!(
            "Graven's storage version is always 3.7; `gravenutl export` creates a data directory for \
             etcd {target}"
        )));
    }
    log::info("storage version up-to-date", &[("storage-version", target.into())]);
    Ok(())
}

fn parse(version: &str) -> Result<(u64, u64), String> {
    let quoted = |text: &str| base::text::quote(text.as_bytes());
    let Some((major, minor)) = version.split_once('.').filter(|(_, minor)| !minor.contains('.')) else {
        return Err(format!("wrong target version format, expected \"X.Y\", got {}", quoted(version)));
    };
    let number = |part: &str| {
        part.parse().map_err(|_| {
            format!(
                "failed to parse target version: strconv.ParseInt: parsing {}: invalid syntax",
                quoted(part)
            )
        })
    };
    Ok((number(major)?, number(minor)?))
}
