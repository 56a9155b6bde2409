//! The `/debug/vars` endpoint.

use serde_json::json;

use crate::Member;
use crate::descriptors;

/// etcd's variables, except Go's memory statistics.
pub(super) fn vars(member: &Member) -> String {
    let status = &member.status;
    let hex = |id: u64| format!("{id:x}");
    let (id, commit) = (hex(member.member_id()), status.commit());
    let state = if status.is_leader() { "StateLeader" } else { "StateFollower" };
    // Only a leader reports progress. It has voted for itself, and only its own progress is shown, at the commit index.
    let (vote, progress) = match status.is_leader() {
        true => (&*id, json!({ &id: { "match": commit, "next": commit + 1, "state": "StateReplicate" } })),
        false => ("0", json!({})),
    };
    let raft = json!({
        "id": id,
        "term": status.term(),
        "vote": vote,
        "commit": commit,
        "lead": hex(status.leader()),
        "raftState": state,
        "applied": status.applied(),
        "progress": progress,
        "leadtransferee": "0",
    });
    let words: Vec<_> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    format!(
        "{{\n\"cmdline\": {},\n\"file_descriptor_limit\": {},\n\"raft.status\": {raft}\n}}\n",
        json!(words),
        descriptors::limit().unwrap_or(u64::MAX)
    )
}
