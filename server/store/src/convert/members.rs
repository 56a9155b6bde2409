//! Converts between etcd's and Graven's record of a member.

use api::graven::MemberRecord;

use crate::etcd::Member;

pub(crate) fn member_of(record: &MemberRecord) -> Member {
    let MemberRecord { id, name, peer_urls, client_urls, is_learner } = record.clone();
    Member { id, peer_urls, is_learner, name, client_urls }
}

pub(crate) fn record_of(member: &Member) -> MemberRecord {
    let Member { id, peer_urls, is_learner, name, client_urls } = member.clone();
    MemberRecord { id, name, peer_urls, client_urls, is_learner }
}
