//! Ends a restore of several members: see `state::recovery`. No member publishes itself, and so serves, before that.

use net::front::grpc::Status;
use state::library_records::LibraryRecord;
use state::{lost_revisions, recovery};

use crate::Member;

/// A read error is ignored: the entry that publishes the member reads the same page, and apply handles it.
pub(super) fn is_skip_pending(member: &Member) -> bool {
    lost_revisions::is_pending(member.reader().view().contents()).unwrap_or(false)
}

pub(super) async fn skip_if_pending(member: &Member) -> Result<(), Status> {
    if !is_skip_pending(member) {
        return Ok(());
    }
    // With too few revisions left, apply takes as many as there are.
    let (last, now) = (member.reader().view().revision(), member.environment.unix_time());
    let next = recovery::unused_revision(last, now).unwrap_or(0);
    let request = recovery::skip_request(next);
    member.commit(LibraryRecord::OPERATION, &request).await
}
