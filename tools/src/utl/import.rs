//! The `import` command: converts the data directory of a stopped etcd into that of a member.
//!
//! The keys come from etcd's database. The later entries of etcd's log are copied unchanged into the new log, and the
//! member applies them at startup like any other request.

use api::etcdserverpb::InternalRaftRequest;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bcrypt::{BcryptError, Version};
use bytes::Bytes;
use etcd_store::etcd;
use etcd_store::etcd::{Cluster, Directory};
use prost::Message as _;

use super::data_dir::reject_half_converted;
use crate::cli::{Arguments, Command, Exit, Invocation, switch, text_flag, write_err};

pub(super) static IMPORT: Command = Command {
    usage: "import --from {etcd's data directory} --data-dir {new directory} [options]",
    short: "Converts the data directory of a stopped etcd for a member",
    long: "Imports everything that an etcd of version 3.4 to 3.7 has stored: keys with their revisions and history, leases, alarms,
users and roles. It does not matter whether etcd was stopped or killed. Its directory is only read and stays usable.
Later writes to one of the two directories do not reach the other.",
    flags: &[
        text_flag("from", "data directory of the etcd"),
        text_flag("from-wal-dir", "directory of its log, if etcd was started with --wal-dir"),
        text_flag("data-dir", "data directory to create"),
        text_flag("wal-dir", "directory to create for the log, if it is not in the data directory"),
        switch(
            "force-new-cluster",
            "import one member of a larger cluster as a single-member cluster, with all entries of its log, a new cluster ID and a far higher revision",
        ),
    ],
    arguments: Arguments::Rejected,
    ..Command::running(run)
};

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    let path = |name| invocation.path_flag(name);
    let needed = |name| path(name).ok_or_else(|| Exit::bad_args(format_args!("import needs --{name}")));
    let (from, data_dir) = (needed("from")?, needed("data-dir")?);
    let cluster = if invocation.flags.bool("force-new-cluster") { Cluster::Forced } else { Cluster::AsIs };
    reject_half_converted(&from).map_err(Exit::error)?;
    let directory = Directory::open(&from, path("from-wal-dir").as_deref()).map_err(Exit::error)?;
    let mut state = directory.state(cluster).map_err(with_advice).map_err(Exit::error)?;
    if let Some(cut) = directory.torn_tail() {
        write_err(&format!(
            "{}: the write at byte {} is torn and was never acknowledged: it is skipped\n",
            cut.path.display(),
            cut.offset
        ));
    }
    if directory.is_ahead_of_log() {
        write_err("warning: etcd's log ends before its database, so only the database is imported\n");
    }
    if directory.has_v2_keys() {
        write_err(&format!("warning: {} has keys of the v2 API, which are not imported\n", from.display()));
    }
    for request in &mut state.requests {
        *request = with_hashed_password(request.clone()).map_err(Exit::error)?;
    }
    let (later, wal_dir) = (state.requests.len(), path("wal-dir"));
    let revision =
        etcd_store::convert::import(&directory, state, &data_dir, wal_dir.as_deref()).map_err(Exit::error)?;
    write_err(&format!(
        "imported {} up to revision {revision} and {later} later requests of its log into {}\n",
        from.display(),
        data_dir.display()
    ));
    Ok(())
}

/// Formats the error, and adds advice if the cluster has other members.
pub(super) fn with_advice(error: etcd::Error) -> String {
    match error {
        etcd::Error::Others(_) => {
            format!(
                "{error}. Remove them first, or take this one out of the cluster with --force-new-cluster"
            )
        }
        error => error.to_string(),
    }
}

/// etcd's default.
const COST: u32 = 10;

/// Hashes the passwords in an etcd 3.4 log. That version logs them in plaintext and hashes them on apply.
///
/// Replaces the password in a request with its hash, as later etcd versions do.
fn with_hashed_password(encoded: Bytes) -> Result<Bytes, BcryptError> {
    let Ok(mut request) = InternalRaftRequest::decode(encoded.clone()) else { return Ok(encoded) };
    let (password, hash) = match (&mut request.auth_user_add, &mut request.auth_user_change_password) {
        (Some(add), _) => (&mut add.password, &mut add.hashed_password),
        (_, Some(change)) => (&mut change.password, &mut change.hashed_password),
        _ => return Ok(encoded),
    };
    if password.is_empty() || !hash.is_empty() {
        return Ok(encoded);
    }
    let parts = bcrypt::hash_with_result(std::mem::take(password), COST)?;
    *hash = STANDARD.encode(parts.format_for_version(Version::TwoA));
    Ok(request.encode_to_vec().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_a_password_exactly_once() {
        // Fields 1100 and 1103: user add and password change.
        for typed in [b"\xe2\x44\x0b\x0a\x01u\x12\x06secret", b"\xfa\x44\x0b\x0a\x01u\x12\x06secret"] {
            let encoded = with_hashed_password(Bytes::from_static(typed)).unwrap();
            assert!(!encoded.windows(6).any(|bytes| bytes == b"secret"));
            assert_eq!(with_hashed_password(encoded.clone()).unwrap(), encoded);
            let request = InternalRaftRequest::decode(encoded).unwrap();
            let changed = request.auth_user_change_password.map(|change| change.hashed_password);
            let hash = request.auth_user_add.map(|add| add.hashed_password).or(changed).unwrap();
            assert!(
                bcrypt::verify("secret", str::from_utf8(&STANDARD.decode(hash).unwrap()).unwrap()).unwrap()
            );
        }
    }
}
