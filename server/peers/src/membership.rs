//! Who the peers are, and who never will be again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::info;

use crate::headers::hex;
use crate::peer::{Peer, Standing};
use crate::transport::Shared;
use crate::url::Url;

/// The oldest gives way.
const STRANGERS_MAX: usize = 8;

/// After so long without a heartbeat, the leader may be somebody whom this member has never heard of.
const LEADERLESS: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Roster {
    members: BTreeMap<u64, Arc<Peer>>,
    strangers: VecDeque<Arc<Peer>>,
    removed: BTreeSet<u64>,
    /// When a heartbeat last went between this member and a known one.
    led: Option<Instant>,
}

impl Roster {
    pub(crate) fn set(&mut self, shared: &Arc<Shared>, members: Vec<(u64, Vec<String>)>, removed: &[u64]) {
        self.removed.extend(removed);
        for (id, urls) in members {
            let urls = urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
            if let Some(peer) = self.members.get(&id) {
                peer.set_urls(urls);
            } else if id != shared.options.member_id && !self.removed.contains(&id) {
                self.members.insert(id, Peer::start(shared, id, urls, Standing::Member));
                info!(local_member_id = shared.label, remote_peer_id = hex(id), "added remote peer");
            }
        }
        for peer in removed.iter().filter_map(|id| self.members.remove(id)) {
            peer.stop(shared);
            info!(local_member_id = shared.label, removed_remote_peer_id = peer.label, "removed remote peer");
        }
        self.strangers.retain(|peer| {
            let is_known = self.members.contains_key(&peer.id) || self.removed.contains(&peer.id);
            if is_known {
                peer.stop(shared);
            }
            !is_known
        });
    }

    pub(crate) fn stop(self, shared: &Shared) {
        self.members.values().chain(&self.strangers).for_each(|peer| peer.stop(shared));
    }

    pub(crate) fn member(&self, id: u64) -> Option<Arc<Peer>> {
        self.members.get(&id).cloned()
    }

    pub(crate) fn anybody(&self, id: u64) -> Option<Arc<Peer>> {
        self.member(id).or_else(|| self.strangers.iter().find(|peer| peer.id == id).cloned())
    }

    pub(crate) fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    pub(crate) fn note_heartbeat(&mut self) {
        self.led = Some(Instant::now());
    }

    /// A member that was away while others joined can hear of them only from them. One that is alone, or that leads or is
    /// led, has missed nobody.
    pub(crate) fn stranger(&mut self, shared: &Arc<Shared>, id: u64, urls: &str) -> Option<Arc<Peer>> {
        if self.members.is_empty() || self.led.is_some_and(|led| led.elapsed() < LEADERLESS) {
            return None;
        }
        let urls = urls.split(',').map(Url::parse).collect::<Result<_, _>>().ok()?;
        if let Some(peer) = self.anybody(id) {
            peer.set_urls(urls);
            return Some(peer);
        }
        if self.strangers.len() == STRANGERS_MAX {
            self.strangers.pop_front()?.stop(shared);
        }
        self.strangers.push_back(Peer::start(shared, id, urls, Standing::Stranger));
        self.strangers.back().cloned()
    }
}
