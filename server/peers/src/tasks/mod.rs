//! The background tasks of each peer.

mod pipeline;
pub(crate) mod probe;
mod reader;

use std::sync::Arc;

use crate::codec::StreamKind;
use crate::peer::{Peer, PeerKind};
use crate::shared::TransportState;
use crate::url::Url;

pub(crate) fn start_peer(shared: &Arc<TransportState>, id: u64, urls: Vec<Url>, kind: PeerKind) -> Arc<Peer> {
    let peer = Peer::new(id, urls, kind, &shared.label, &shared.metrics);
    let mut tasks = vec![shared.spawn(pipeline::run(shared.clone(), peer.clone()))];
    if kind == PeerKind::Member {
        tasks.push(shared.spawn(probe::run(shared.clone(), peer.clone())));
        let read = |stream| shared.spawn(reader::run(shared.clone(), peer.clone(), stream));
        tasks.extend(StreamKind::ALL.map(read));
    }
    peer.set_tasks(tasks.into_iter().flatten().collect());
    peer
}
