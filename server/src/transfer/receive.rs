//! A leader's snapshot becomes a store. Whatever is wrong with it is found here, where it costs nothing but itself.

use std::io::{self, BufWriter, Read, Write};

use api::graven::MemberRecord;
use engine::{Applied, Reader};
use peers::SnapshotHead;
use replication::Snapshot;
use snapshot::{Compacted, Error, Membership};

use super::staged::Stage;
use crate::apply::Received;
use crate::cluster;

const WRITE_BYTES: usize = 1 << 20;

/// `own` is the state that it is going to replace.
pub(super) fn receive(
    stage: &Stage,
    head: &SnapshotHead,
    database: &mut dyn Read,
    own: &Reader,
) -> Result<Snapshot<Received>, Error> {
    // etcd's pages come in no order.
    let spool = stage.nameless_file()?;
    let mut writer = BufWriter::with_capacity(WRITE_BYTES, &spool);
    io::copy(database, &mut writer)?;
    writer.flush()?;
    drop(writer);
    let file = bolt::Reader::open(spool)?;
    let membership = settle(Membership::read(&file)?, head)?;

    let (at, conf_state) = (head.at, head.membership.encode());
    let mut state = stage.empty_state()?;
    snapshot::take(&file, &mut state.store, Compacted::AsSaved)?;
    let (own, revision) = (own.view(), state.store.revision());
    if at.index > own.applied().index && revision < own.revision() {
        return Err(Error::Foreign(format!(
            "it ends at revision {revision}, before this member's {}",
            own.revision()
        )));
    }
    membership.put_into(&mut state.store)?;
    cluster::store_conf_state(&mut state.store, &conf_state)?;
    state.store.set_applied(Applied { index: at.index, term: at.term });
    state.store.store_all()?;
    Ok(Snapshot { at, conf_state, state })
}

/// raft says who belongs and who learns. What they are called, and where they are, etcd 3.5 keeps right only in its v2 store.
fn settle(mut stored: Membership, head: &SnapshotHead) -> Result<Membership, Error> {
    // From an etcd that leads while it still replays its log. Entries would be applied twice; its next one will do.
    if stored.index > head.at.index {
        return Err(Error::Foreign(format!(
            "it was sent for index {}, and has applied {}",
            head.at.index, stored.index
        )));
    }
    let (described, removed) = etcd::membership_in(&head.data).unwrap_or_default();
    let as_record = |etcd::Member { id, name, peer_urls, client_urls, is_learner }| MemberRecord {
        id,
        name,
        peer_urls,
        client_urls,
        is_learner,
    };
    let known: Vec<_> = described.into_iter().map(as_record).chain(stored.members.drain(..)).collect();
    stored.removed.extend(removed);
    for id in head.membership.members() {
        let member = known.iter().find(|member| member.id == id && !stored.removed.contains(&id));
        let member = member.ok_or_else(|| Error::Foreign(format!("it does not describe member {id:x}")))?;
        stored
            .members
            .push(MemberRecord { is_learner: head.membership.learners.contains(&id), ..member.clone() });
    }
    Ok(stored)
}
