//! The flags that name a continuous backup, for all commands that read one.

use features::backup::{Archive, Key, Location};

use super::{Exit, Flag, Flags, Invocation, note, switch, text_flag};

pub(crate) const URL: Flag =
    text_flag("backup-url", "Directory or URL of the backup, as configured on the members");
pub(crate) const KEY_FILE: Flag = text_flag("backup-key-file", "File with the key of an encrypted backup");
pub(crate) const CA_FILE: Flag =
    text_flag("backup-ca-file", "PEM file of the CAs that the object store is verified with");
pub(crate) const HISTORY: Flag = text_flag("history", "The history of the backup, if it has several");
pub(crate) const IGNORE_CLOCK_JUMPS: Flag =
    switch("ignore-clock-jumps", "Take --to-time as the member's clock showed it, even if that clock jumped");

/// The command must have the first three flags, and `--history`.
pub(crate) fn open(invocation: &Invocation<'_>) -> Result<Archive, Exit> {
    let given = |name| Some(invocation.flags.text(name)).filter(|text| !text.is_empty());
    let command = invocation.path.command().name();
    let url =
        given("backup-url").ok_or_else(|| Exit::bad_args(format_args!("{command} needs --backup-url")))?;
    let mut location: Location = url.parse().map_err(bad_flag("backup-url"))?;
    if let Some(file) = given("backup-ca-file") {
        location = location.with_ca_file(file.into()).map_err(bad_flag("backup-ca-file"))?;
    }
    let key = given("backup-key-file").map(|path| Key::read(path.as_ref())).transpose();
    let key = key.map_err(bad_flag("backup-key-file"))?;
    Archive::open(location, key, given("history"), note).map_err(Exit::error)
}

/// Like [`open`], for a command that also has `--ignore-clock-jumps`.
pub(crate) fn open_for_times(invocation: &Invocation<'_>) -> Result<Archive, Exit> {
    let archive = open(invocation)?;
    Ok(if invocation.flags.bool("ignore-clock-jumps") { archive.ignoring_clock_jumps() } else { archive })
}

pub(crate) fn bad_flag(flag: &str) -> impl Fn(features::backup::Error) -> Exit {
    move |error| Exit::bad_args(format_args!("--{flag}: {error}"))
}

/// Fails if a flag of the backup is given without its URL.
pub(crate) fn require_url(flags: &Flags) -> Result<(), Exit> {
    let of_backup = ["backup-key-file", "backup-ca-file", "history", "ignore-clock-jumps"];
    match of_backup.into_iter().find(|name| flags.is_changed(name) && !flags.is_changed("backup-url")) {
        Some(name) => Err(Exit::bad_args(format_args!("--{name} needs --backup-url"))),
        None => Ok(()),
    }
}
