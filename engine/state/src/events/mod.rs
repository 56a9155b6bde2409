//! The events that etcd logs too, with its levels, messages and fields: scripts, alerts and runbooks depend on them.
//! `tests/system/cluster/log_lines.rs` compares the lines with etcd's. Fields that etcd lacks come last.
//!
//! Raft's lines are in the crate `replication`, and the transport's in `peers`. The lines about one request are in
//! `server/src/kv/request_log.rs`, and those about a change of users in `apply/auth.rs`.

pub mod cluster;
pub mod snapshot;
pub mod storage;

use std::path::Path;
use std::sync::OnceLock;

use entries::Identity;

/// The fields that many lines share. Like the logger, they are the same for the whole process.
static MEMBER: OnceLock<MemberFields> = OnceLock::new();

struct MemberFields {
    cluster_id: String,
    member_id: String,
    database: String,
}

/// Names the member in all later lines.
pub fn set_member(identity: Identity, database: &Path) {
    MEMBER.get_or_init(|| MemberFields {
        cluster_id: hex(identity.cluster_id),
        member_id: hex(identity.member_id),
        database: database.display().to_string(),
    });
}

/// The cluster id in hex; empty until it is known.
pub fn cluster_id() -> &'static str {
    MEMBER.get().map_or("", |member| &member.cluster_id)
}

/// This member's id in hex; empty until it is known.
pub fn local_member_id() -> &'static str {
    MEMBER.get().map_or("", |member| &member.member_id)
}

/// The database file; empty until it is known.
pub(crate) fn database_path() -> &'static str {
    MEMBER.get().map_or("", |member| &member.database)
}

/// An id as etcd logs it.
pub fn hex(id: u64) -> String {
    format!("{id:x}")
}

/// As the value of a field, these bytes are logged as a JSON array.
pub fn list(items: &[String]) -> Box<[u8]> {
    nojson::Json(items).to_string().into_bytes().into()
}
