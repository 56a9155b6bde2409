//! The transport's view of the membership: current peers, removed IDs, and callers not yet known as members.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::dial::Url;
use crate::peer::{Peer, log};

/// The oldest is evicted.
const MAX_UNKNOWN_PEERS: usize = 8;

/// After this long without a heartbeat, the leader may be a member that this one does not know yet.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Membership {
    members: BTreeMap<u64, Arc<Peer>>,
    /// Where the peers dial this member.
    local_urls: Vec<Url>,
    unknown_peers: VecDeque<Arc<Peer>>,
    pub(super) removed: BTreeSet<u64>,
    /// When a heartbeat was last sent to or received from a known member.
    last_heartbeat: Option<Instant>,
}

impl Membership {
    pub(crate) fn set(
        &mut self,
        local_id: u64,
        members: Vec<(u64, Vec<String>)>,
        removed: &[u64],
        start_peer: impl Fn(u64, Vec<Url>) -> Arc<Peer>,
    ) {
        self.removed.extend(removed);
        for (id, urls) in members {
            let urls: Vec<_> = urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
            let shown: Vec<_> = urls.iter().map(Url::to_string).collect();
            if let Some(peer) = self.members.get(&id) {
                if peer.urls() != urls {
                    log::peer_updated(peer, &shown);
                }
                peer.set_urls(urls);
            } else if id == local_id {
                self.local_urls = urls;
            } else if !self.removed.contains(&id) {
                let peer = start_peer(id, urls);
                log::peer_added(&peer, &shown);
                self.members.insert(id, peer);
            }
        }
        for peer in removed.iter().filter_map(|id| self.members.remove(id)) {
            peer.stop();
            log::peer_removed(&peer);
        }
        self.unknown_peers.retain(|peer| {
            let is_known = self.members.contains_key(&peer.id) || self.removed.contains(&peer.id);
            if is_known {
                peer.stop();
            }
            !is_known
        });
    }

    pub(crate) fn stop(self) {
        self.members.values().chain(&self.unknown_peers).for_each(|peer| peer.stop());
    }

    pub(crate) fn local_urls(&self) -> Vec<Url> {
        self.local_urls.clone()
    }

    pub(crate) fn member(&self, id: u64) -> Option<Arc<Peer>> {
        self.members.get(&id).cloned()
    }

    pub(crate) fn any_peer(&self, id: u64) -> Option<Arc<Peer>> {
        self.member(id).or_else(|| self.unknown_peers.iter().find(|peer| peer.id == id).cloned())
    }

    /// Whether the stream from some member has been open since before `then`.
    pub(crate) fn has_stream_since(&self, then: Instant) -> bool {
        self.members.values().any(|peer| peer.active_since().is_some_and(|since| since < then))
    }

    pub(crate) fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    pub(crate) fn record_heartbeat(&mut self) {
        self.last_heartbeat = Some(Instant::now());
    }

    /// Admits an unknown caller. A member that was down while others joined can learn of them only from them. A single
    /// member, a leader or a follower of a known leader has missed no member.
    pub(crate) fn admit_unknown(
        &mut self,
        id: u64,
        urls: &str,
        start_peer: impl Fn(u64, Vec<Url>) -> Arc<Peer>,
    ) -> Option<Arc<Peer>> {
        if self.members.is_empty()
            || self.last_heartbeat.is_some_and(|last| last.elapsed() < LEADERLESS_TIMEOUT)
        {
            return None;
        }
        let urls = urls.split(',').map(Url::parse).collect::<Result<_, _>>().ok()?;
        if let Some(peer) = self.any_peer(id) {
            peer.set_urls(urls);
            return Some(peer);
        }
        if self.unknown_peers.len() == MAX_UNKNOWN_PEERS {
            self.unknown_peers.pop_front()?.stop();
        }
        self.unknown_peers.push_back(start_peer(id, urls));
        self.unknown_peers.back().cloned()
    }
}
