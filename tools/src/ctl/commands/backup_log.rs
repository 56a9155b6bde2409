//! Finds this cluster's log in a continuous backup, for the changes that a compaction has removed.

use features::backup::{Archive, ChangeLog};

use super::history::Prefix;
use crate::cli::{Exit, Flags};

/// Fails if a flag of the backup is given without its URL.
pub(super) fn check_flags(flags: &Flags) -> Result<(), Exit> {
    let of_backup = ["backup-key-file", "backup-ca-file", "history", "ignore-clock-jumps"];
    match of_backup.into_iter().find(|name| flags.is_changed(name) && !flags.is_changed("backup-url")) {
        Some(name) => Err(Exit::bad_args(format_args!("--{name} needs --backup-url"))),
        None => Ok(()),
    }
}

/// The log of the only history with this cluster's ID.
pub(super) fn of_cluster<'a>(archive: &'a Archive, prefix: &Prefix<'_>) -> Result<ChangeLog<'a>, Exit> {
    let own = prefix.header()?.cluster_id;
    let mut histories: Vec<String> = archive.ranges().into_iter().map(|range| range.history).collect();
    histories.dedup();
    histories.retain(|history| archive.cluster_id(history) == Some(own));
    match &histories[..] {
        [history] => Ok(archive.change_log(history).expect("the archive has listed this history")),
        [] => Err(Exit::error(format_args!(
            "the backup has no readable history of this cluster, {own:x}{}",
            archive.faults().map(|fault| format!("\n  {fault}")).collect::<String>()
        ))),
        _ => Err(Exit::error(format_args!(
            "the backup has several histories with this cluster's ID: choose one of {} with --history",
            histories.join(", ")
        ))),
    }
}
