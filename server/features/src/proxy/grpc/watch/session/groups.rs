//! The watchers at the member: creating, merging and canceling them, and passing on their events.

use std::sync::Arc;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchResponse};
use api::mvccpb::Event;
use bytes::{Bytes, BytesMut};
use net::front::grpc::{self, Code, Frame, Status};
use prost::Message;

use super::{Group, GroupId, Session, State, Target, WatcherId, WatcherState, watcher_of};
use crate::proxy::grpc::namespace::Namespace;

/// Clients reconnect after this code. etcd's client then gets a new token, and resumes its watchers.
const TOKEN_EXPIRED: Status =
    Status::fixed(Code::Unavailable, "grpc-proxy: the watch cannot resume with this auth token");

impl Session {
    /// Asks the member for the group's watcher, under a new id.
    pub(super) fn create_group(&mut self, group: Group) {
        self.last_group += 1;
        let id = self.last_group;
        let Target { key, range_end, filters, prev_kv } = &*group.target;
        self.request(RequestUnion::CreateRequest(WatchCreateRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            // A negative revision is passed on for the member to reject.
            start_revision: if group.state == State::Probing { group.cursor.min(0) } else { group.cursor },
            progress_notify: true,
            filters: filters.clone(),
            prev_kv: *prev_kv,
            watch_id: id,
            fragment: false,
        }));
        group
            .watchers
            .iter()
            .for_each(|watcher| watcher_of(&mut self.clients, *watcher).state = WatcherState::Group(id));
        self.groups.insert(id, group);
        self.creating.push_back(id);
        self.metrics.watch_groups.add(1);
    }

    /// The member has confirmed or rejected the oldest create request.
    pub(super) fn created(&mut self, header: ResponseHeader, response: WatchResponse) {
        let Some(id) = self.creating.pop_front() else { return };
        let Some(group) = self.groups.get_mut(&id) else { return };
        let opener = group.opener.take();
        if response.canceled {
            opener.into_iter().for_each(|client| self.reject_create(client, &response));
            self.canceled(&WatchResponse { watch_id: id, created: false, ..response });
        } else if let State::Replaying { created_at, .. } = &mut group.state {
            *created_at = Some(header.revision);
        } else {
            opener.into_iter().for_each(|client| self.add_watcher(client, id, header));
            self.probed(id, header.revision);
        }
        opener.into_iter().for_each(|client| self.run_queue(client));
    }

    /// The group's watcher at the member starts after `revision`.
    fn probed(&mut self, id: GroupId, revision: i64) {
        let group = self.groups.get_mut(&id).expect("the caller has found it");
        if group.watchers.is_empty() {
            self.remove_group(id);
        } else if group.cursor > revision {
            for watcher in &group.watchers {
                let watcher = watcher_of(&mut self.clients, *watcher);
                watcher.cursor = watcher.cursor.max(group.cursor);
            }
            group.cursor = revision + 1;
            self.caught_up(id);
        } else if !self.join_live(id) {
            let state =
                State::Replaying { earlier_requests: self.progress.replay_starts(), created_at: None };
            let group = self.remove_group(id);
            self.create_group(Group { state, ..group });
        }
    }

    /// The group is at the present. It joins the live group of its target, or takes its place.
    pub(super) fn caught_up(&mut self, id: GroupId) {
        if self.groups[&id].state == State::Live || self.join_live(id) {
            return;
        }
        let group = self.groups.get_mut(&id).expect("it has not joined another");
        group.state = State::Live;
        if let Some(ahead) = self.live.insert(Arc::clone(&group.target), id) {
            self.merge(ahead, id);
        }
    }

    /// Merges the group into the live one, unless that has passed events which the group still needs.
    fn join_live(&mut self, id: GroupId) -> bool {
        let group = &self.groups[&id];
        let live = self
            .live
            .get(&group.target)
            .filter(|live| **live != id && self.groups[live].cursor <= group.cursor);
        live.copied().map(|live| self.merge(id, live)).is_some()
    }

    fn merge(&mut self, from: GroupId, into: GroupId) {
        let from = self.remove_group(from);
        let group = self.groups.get_mut(&into).expect("the caller has found it");
        assert!(group.cursor <= from.cursor, "a merge must not skip events");
        for id in from.watchers {
            let watcher = watcher_of(&mut self.clients, id);
            (watcher.state, watcher.cursor) = (WatcherState::Group(into), watcher.cursor.max(from.cursor));
            group.watchers.insert(id);
        }
    }

    /// Also cancels its watcher at the member, which ignores the request if it has none.
    fn remove_group(&mut self, id: GroupId) -> Group {
        let group = self.groups.remove(&id).expect("the caller has found it");
        if self.live.get(&group.target) == Some(&id) {
            self.live.remove(&group.target);
        }
        self.request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id }));
        self.metrics.watch_groups.add(-1);
        group
    }

    /// Pauses a watcher, if it is in a group.
    pub(super) fn leave_group(&mut self, id: WatcherId) {
        let watcher = watcher_of(&mut self.clients, id);
        let WatcherState::Group(group_id) = watcher.state else { return };
        let group = self.groups.get_mut(&group_id).expect("a group outlives its watchers");
        (watcher.state, watcher.cursor) = (WatcherState::Paused, watcher.cursor.max(group.cursor));
        group.watchers.remove(&id);
        if group.watchers.is_empty() {
            self.remove_group(group_id);
        }
    }

    /// The member has ended a group: its history is compacted, or the response has a reason.
    pub(super) fn canceled(&mut self, response: &WatchResponse) {
        let Some(group) = self.groups.get(&response.watch_id) else { return };
        if group.watchers.is_empty() {
            self.remove_group(response.watch_id);
            return;
        }
        let is_token_expired = [grpc::INVALID_AUTH_TOKEN, grpc::AUTH_OLD_REVISION]
            .iter()
            .any(|status| response.cancel_reason.contains(&*status.message));
        for id @ (client, watch_id) in group.watchers.clone() {
            if is_token_expired {
                self.end_client(client, &TOKEN_EXPIRED);
                continue;
            }
            self.leave_group(id);
            let watcher = watcher_of(&mut self.clients, id);
            // As at a member, each cancellation has a compact revision.
            let compact_revision = response.compact_revision.max(watcher.cursor);
            if response.compact_revision == 0 || !response.cancel_reason.is_empty() {
                self.remove_watcher(id);
            } else if watcher.cursor < response.compact_revision {
                watcher.state = WatcherState::Compacted;
            } else {
                self.restart_watcher(id);
                continue;
            }
            self.clients[&client].send(&WatchResponse { watch_id, compact_revision, ..response.clone() });
        }
    }

    pub(super) fn deliver(&mut self, id: GroupId, header: ResponseHeader, events: Vec<Event>) {
        let Some(group) = self.groups.get_mut(&id).filter(|group| group.state != State::Probing) else {
            return;
        };
        let events = Events::new(events, &self.namespace);
        let (mut slow, mut sent) = (Vec::new(), 0);
        for &(client_id, watch_id) in &group.watchers {
            let client = self.clients.get_mut(&client_id).expect("a group outlives its watchers");
            let watcher = client.watchers.get_mut(&watch_id).expect("a group outlives its watchers");
            let Some((position, revision)) = events.first_from(watcher.cursor) else { continue };
            if client.outbox.is_full() {
                watcher.cursor = revision;
                slow.push((client_id, watch_id));
                continue;
            }
            let frames = events.frames(position, header, watch_id, watcher.fragment);
            frames.into_iter().for_each(|frame| client.outbox.push(frame));
            client.sent_revision = client.sent_revision.max(header.revision);
            sent += events.count() - position;
        }
        self.metrics.events_coalescing.add(sent.saturating_sub(events.count()) as i64);
        self.metrics.watcher_pauses.add(slow.len() as i64);
        // Before the group's cursor moves past the events that they have not received.
        slow.into_iter().for_each(|watcher| self.leave_group(watcher));
        let Some(group) = self.groups.get_mut(&id) else { return };
        group.cursor = group.cursor.max(events.last_revision().saturating_add(1));
        // The header of a slice of history names only the end of that slice.
        if events.last_revision() >= self.header.revision {
            self.caught_up(id);
        } else {
            self.join_live(id);
        }
    }
}

const EVENTS_FIELD: u32 = 11;
/// A member's default `--max-request-bytes`, which is below its own size of a fragment.
const FRAGMENT_BYTES: usize = 1536 << 10;

/// The events of one response from a member, encoded once for all watchers.
struct Events {
    encoded: Bytes,
    /// The revision of each event, and its offset in `encoded`.
    index: Vec<(i64, usize)>,
}

impl Events {
    fn new(events: Vec<Event>, namespace: &Namespace) -> Events {
        let mut encoded =
            Vec::with_capacity(prost::encoding::message::encoded_len_repeated(EVENTS_FIELD, &events));
        let mut index = Vec::with_capacity(events.len());
        for mut event in events {
            namespace.strip_all(event.kv.iter_mut().chain(&mut event.prev_kv));
            index.push((event.kv.as_ref().map_or(0, |kv| kv.mod_revision), encoded.len()));
            prost::encoding::message::encode(EVENTS_FIELD, &event, &mut encoded);
        }
        Events { encoded: encoded.into(), index }
    }

    fn count(&self) -> usize {
        self.index.len()
    }

    fn last_revision(&self) -> i64 {
        self.index.last().map_or(0, |(revision, _)| *revision)
    }

    /// The position and revision of the first event at or after `cursor`.
    fn first_from(&self, cursor: i64) -> Option<(usize, i64)> {
        let position = self.index.partition_point(|(revision, _)| *revision < cursor);
        Some((position, self.index.get(position)?.0))
    }

    /// The responses with the events from `position` on. There is only one, unless `may_fragment` is set.
    fn frames(
        &self,
        mut position: usize,
        header: ResponseHeader,
        watch_id: i64,
        may_fragment: bool,
    ) -> Vec<Frame> {
        let offset =
            |position: usize| self.index.get(position).map_or(self.encoded.len(), |(_, offset)| *offset);
        let limit = if may_fragment { FRAGMENT_BYTES } else { usize::MAX };
        let mut frames = Vec::new();
        while position < self.count() {
            let start = offset(position);
            position += 1;
            while position < self.count() && offset(position + 1) - start <= limit {
                position += 1;
            }
            let fragment = position < self.count();
            let head = WatchResponse { header: Some(header), watch_id, fragment, ..WatchResponse::default() };
            // Not an arena, of which one unread frame would keep a whole chunk alive.
            let mut buffer = BytesMut::with_capacity(64);
            let mut frame = Frame::build(&mut buffer);
            head.encode_raw(frame.buffer());
            frames.push(frame.finish_with(self.encoded.slice(start..offset(position))));
        }
        frames
    }
}
