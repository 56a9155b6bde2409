//! The requests of clients, and the life of their watchers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use api::etcdserverpb::watch_create_request::FilterType;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use bytes::Bytes;
use net::front::grpc::Status;

use super::{Group, GroupId, NO_WATCHER, Session, State, Target, Watcher, WatcherId, WatcherState};
use crate::proxy::grpc::sessions::ClientId;

/// Over all sessions.
const MAX_WATCHERS: i64 = 1 << 20;

const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const TOO_MANY: &str = "etcdserver: too many watchers";

impl Session {
    /// Handles a client's requests until one must wait for the member, or the client does not read the responses.
    pub(super) fn run_queue(&mut self, id: ClientId) {
        while let Some(client) = self.clients.get_mut(&id)
            && client.creating.is_none()
            && !client.queue.is_empty()
            && !client.outbox.is_full()
            && let Some((request, bytes)) = client.queue.pop_front()
        {
            client.outbox.queued_request_bytes.fetch_sub(bytes, Relaxed);
            match request.request_union {
                Some(RequestUnion::CreateRequest(create)) => {
                    client.creating = Some(create.clone());
                    let (target, watchers) = (self.target(&create), BTreeSet::new());
                    let cursor = create.start_revision;
                    self.create_group(Group {
                        target,
                        state: State::Probing,
                        cursor,
                        watchers,
                        opener: Some(id),
                    });
                }
                Some(RequestUnion::CancelRequest(cancel)) => {
                    let (header, watch_id) = (Some(self.header), cancel.watch_id);
                    if client.watchers.contains_key(&watch_id) {
                        client.send(&WatchResponse {
                            header,
                            watch_id,
                            canceled: true,
                            ..WatchResponse::default()
                        });
                        self.remove_watcher((id, watch_id));
                    }
                }
                Some(RequestUnion::ProgressRequest(_)) => self.client_wants_progress(id),
                None => {}
            }
        }
    }

    fn target(&self, create: &WatchCreateRequest) -> Arc<Target> {
        // An empty key means the lowest key.
        let mut key = if create.key.is_empty() { Bytes::from_static(b"\0") } else { create.key.clone() };
        let mut range_end = create.range_end.clone();
        self.namespace.add_to_range(&mut key, &mut range_end);
        let filters = [FilterType::Noput, FilterType::Nodelete].map(i32::from);
        let filters = filters.into_iter().filter(|filter| create.filters.contains(filter)).collect();
        Arc::new(Target { key, range_end, filters, prev_kv: create.prev_kv })
    }

    /// The member has accepted the probe for a client's create request. Adds the watcher to the probing group.
    pub(super) fn add_watcher(&mut self, id: ClientId, group_id: GroupId, header: ResponseHeader) {
        let (Some(client), Some(group)) = (self.clients.get_mut(&id), self.groups.get_mut(&group_id)) else {
            return;
        };
        let create = client.creating.take().expect("the opener of a group has a create request");
        let response = WatchResponse { header: Some(header), created: true, ..WatchResponse::default() };
        let watch_id = match create.watch_id {
            0 => {
                while client.watchers.contains_key(&client.next_auto_id) {
                    client.next_auto_id += 1;
                }
                client.next_auto_id += 1;
                client.next_auto_id - 1
            }
            taken if client.watchers.contains_key(&taken) => {
                let cancel_reason = DUPLICATE_ID.to_owned();
                return client.send(&WatchResponse {
                    watch_id: NO_WATCHER,
                    canceled: true,
                    cancel_reason,
                    ..response
                });
            }
            free => free,
        };
        if group.cursor == 0 {
            group.cursor = header.revision.saturating_add(1);
        }
        client.sent_revision = client.sent_revision.max(header.revision);
        client.send(&WatchResponse { watch_id, ..response });
        if self.metrics.watchers.get() >= MAX_WATCHERS {
            return client.send(&WatchResponse {
                header: Some(header),
                watch_id,
                canceled: true,
                compact_revision: group.cursor,
                cancel_reason: TOO_MANY.to_owned(),
                ..WatchResponse::default()
            });
        }
        let WatchCreateRequest { start_revision, progress_notify, fragment, .. } = create;
        let (target, state, cursor) =
            (Arc::clone(&group.target), WatcherState::Group(group_id), group.cursor);
        client
            .watchers
            .insert(watch_id, Watcher { target, state, cursor, start_revision, progress_notify, fragment });
        group.watchers.insert((id, watch_id));
        self.metrics.watchers.add(1);
    }

    /// Passes on the member's rejection of a client's create request.
    pub(super) fn reject_create(&mut self, id: ClientId, rejection: &WatchResponse) {
        if let Some(client) = self.clients.get_mut(&id) {
            client.creating = None;
            client.send(&WatchResponse { watch_id: NO_WATCHER, ..rejection.clone() });
        }
    }

    /// Restarts the paused watchers of a client from their cursors.
    pub(super) fn resume(&mut self, id: ClientId) {
        let Some(client) = self.clients.get(&id) else { return };
        let paused = client.watchers.iter().filter(|(_, watcher)| watcher.state == WatcherState::Paused);
        for watch_id in paused.map(|(watch_id, _)| *watch_id).collect::<Vec<_>>() {
            self.restart_watcher((id, watch_id));
        }
        self.run_queue(id);
    }

    /// Gives a watcher that is in no group a new one.
    pub(super) fn restart_watcher(&mut self, id: WatcherId) {
        let watcher = super::watcher_of(&mut self.clients, id);
        let (target, cursor) = (Arc::clone(&watcher.target), watcher.cursor);
        self.create_group(Group {
            target,
            state: State::Probing,
            cursor,
            watchers: [id].into(),
            opener: None,
        });
    }

    pub(super) fn remove_watcher(&mut self, id: WatcherId) {
        self.leave_group(id);
        self.clients.get_mut(&id.0).and_then(|client| client.watchers.remove(&id.1));
        self.metrics.watchers.add(-1);
    }

    pub(super) fn remove_client(&mut self, id: ClientId) {
        while let Some((&watch_id, _)) =
            self.clients.get(&id).and_then(|client| client.watchers.first_key_value())
        {
            self.remove_watcher((id, watch_id));
        }
        self.clients.remove(&id);
        self.progress.forget(id);
    }

    pub(super) fn end_client(&mut self, id: ClientId, status: &Status) {
        if let Some(client) = self.clients.get(&id) {
            client.outbox.end(status.clone());
        }
        self.remove_client(id);
    }
}
