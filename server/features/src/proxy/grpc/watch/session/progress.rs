//! Progress notifications: those that clients ask for, and those that move the cursors of idle groups.
//!
//! A member ignores a progress request while a watcher of the stream catches up, so requests are repeated. And etcd may
//! confirm a new watcher before it responds to an earlier progress request, so a notification counts for a replay only
//! if it cannot be the response to an earlier request.

use std::collections::BTreeMap;
use std::time::Duration;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{ResponseHeader, WatchProgressRequest, WatchResponse};

use super::{Client, GroupId, NO_WATCHER, Session, State, WatcherState};
use crate::proxy::grpc::sessions::ClientId;

/// The time between requests while a client or a replay waits for a response.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Progress {
    /// The number of requests on this stream to the member.
    sent: u64,
    /// At least this many of them got a response or were ignored.
    finished: u64,
    /// The ticks until the last request counts as ignored. Zero after its response.
    ticks_left: u8,
    has_replays: bool,
    /// The clients that have asked, each with `sent` at that time.
    waiting: BTreeMap<ClientId, u64>,
}

impl Progress {
    pub(super) fn restart(&mut self) {
        let waiting = self.waiting.keys().map(|client| (*client, 0)).collect();
        *self = Progress { waiting, ..Progress::default() };
    }

    /// Returns the number of requests before the replay.
    pub(super) fn replay_starts(&mut self) -> u64 {
        self.has_replays = true;
        self.sent
    }

    pub(super) fn forget(&mut self, client: ClientId) {
        self.waiting.remove(&client);
    }
}

impl Session {
    pub(in super::super) fn tick_interval(&self) -> Duration {
        let is_busy = self.progress.has_replays || !self.progress.waiting.is_empty();
        if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL }
    }

    pub(in super::super) fn tick(&mut self) {
        self.progress.ticks_left = self.progress.ticks_left.saturating_sub(1);
        if self.groups.is_empty() {
            self.progress.has_replays = false;
            self.progress.waiting.clear();
        }
        self.request_progress();
    }

    pub(super) fn client_wants_progress(&mut self, client: ClientId) {
        self.progress.waiting.insert(client, self.progress.sent);
        self.request_progress();
    }

    fn request_progress(&mut self) {
        if self.progress.ticks_left == 0 && !self.groups.is_empty() {
            (self.progress.sent, self.progress.ticks_left) = (self.progress.sent + 1, 2);
            self.request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        }
    }

    /// The member has responded to a progress request: its watchers have all events up to the header's revision.
    pub(super) fn stream_progress(&mut self, header: ResponseHeader) {
        let progress = &mut self.progress;
        (progress.finished, progress.ticks_left, progress.has_replays) = (progress.finished + 1, 0, false);
        let (mut covered, mut ask_again) = (Vec::new(), false);
        for (id, group) in &self.groups {
            match group.state {
                State::Probing => {}
                State::Live => covered.push(*id),
                State::Replaying { earlier_requests, created_at: Some(created_at) }
                    if header.revision > created_at || progress.finished > earlier_requests =>
                {
                    progress.finished = progress.finished.max(earlier_requests + 1);
                    covered.push(*id);
                }
                State::Replaying { .. } => (progress.has_replays, ask_again) = (true, true),
            }
        }
        for id in covered {
            self.advance(id, header.revision);
        }
        for (id, asked_at) in std::mem::take(&mut self.progress.waiting) {
            // A response to a request from before the client's may miss the client's own writes.
            let is_early = asked_at == self.progress.sent;
            ask_again |= is_early;
            if is_early || !self.respond(id, header) {
                self.progress.waiting.insert(id, asked_at);
            }
        }
        if ask_again {
            self.request_progress();
        }
    }

    /// Returns false if the client must wait for a later notification.
    fn respond(&mut self, id: ClientId, header: ResponseHeader) -> bool {
        let Some(client) = self.clients.get_mut(&id) else { return true };
        let (mut has_watchers, mut is_ready) = (false, header.revision >= client.sent_revision);
        for watcher in client.watchers.values() {
            match watcher.state {
                WatcherState::Compacted => continue,
                // A member ignores the request in these cases too.
                WatcherState::Paused => return true,
                WatcherState::Group(_) if watcher.start_revision > header.revision => return true,
                WatcherState::Group(group) => is_ready &= self.groups[&group].state == State::Live,
            }
            has_watchers = true;
        }
        if has_watchers && is_ready {
            client.notify(NO_WATCHER, header);
        }
        is_ready || !has_watchers
    }

    /// The member's periodic notification for one idle watcher.
    pub(super) fn group_progress(&mut self, id: GroupId, header: ResponseHeader) {
        let Some(group) = self.groups.get(&id).filter(|group| group.state != State::Probing) else { return };
        for (client, watch_id) in &group.watchers {
            let client = self.clients.get_mut(client).expect("a group outlives its watchers");
            let watcher = &client.watchers[watch_id];
            let has_started = header.revision >= watcher.start_revision.max(watcher.cursor - 1);
            if watcher.progress_notify && has_started && !client.outbox.is_full() {
                client.notify(*watch_id, header);
            }
        }
        self.advance(id, header.revision);
    }

    fn advance(&mut self, id: GroupId, revision: i64) {
        // It may have been merged meanwhile.
        if let Some(group) = self.groups.get_mut(&id) {
            group.cursor = group.cursor.max(revision.saturating_add(1));
            self.caught_up(id);
        }
    }
}

impl Client {
    fn notify(&mut self, watch_id: i64, header: ResponseHeader) {
        self.sent_revision = self.sent_revision.max(header.revision);
        self.send(&WatchResponse { header: Some(header), watch_id, ..WatchResponse::default() });
    }
}
