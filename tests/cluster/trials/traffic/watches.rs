//! Watchers: one records the log, some stay with their member through every fault, and some switch members often.

use std::time::Duration;

use api::etcdserverpb::watch_create_request::FilterType;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Streaming;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;

use super::keys::{PODS, REGISTERS};
use super::session::Session;
use crate::history::{Change, EMPTY, KeyRange, Notification, Timestamp, Watch, WatchOptions};

const IDLE_TIMEOUT: Duration = Duration::from_millis(300);

/// Records every revision, switching between members.
pub(super) async fn log(mut session: Session) {
    let options = WatchOptions { keys: KeyRange::ALL, with_previous: false, without_deletes: false };
    let shared = session.shared.clone();
    let record = |change: &Change| {
        let log = &mut shared.history.borrow_mut().log;
        // A dropped or duplicated event shows up as a revision that no request explains.
        let at = usize::try_from(change.kv.mod_revision - EMPTY - 1).unwrap_or(0);
        log.resize(log.len().max(at + 1), Vec::new());
        log[at].push(change.clone());
    };
    let mut next = EMPTY + 1;
    while next <= shared.last.get() {
        let until = session.now() + Duration::from_secs(2);
        next = watch(&mut session, &options, next, until, record).await;
    }
}

/// Resumes only when its stream ends, so that a member that loses a watcher is detected.
pub(super) async fn long_lived(mut session: Session) {
    let options = random_options(&mut session);
    let mut next = EMPTY + 1;
    while next <= session.shared.last.get() {
        next = watch(&mut session, &options, next, Timestamp::MAX, |_| ()).await;
    }
}

/// Starts short watches in the past, at the last compaction or in the future.
pub(super) async fn short_lived(mut session: Session) {
    while session.is_running() {
        let options = random_options(&mut session);
        let compacted = session.history().compactions.last().map_or(EMPTY, |(_, revision)| *revision);
        let start =
            if session.rng.one_in(4) { compacted } else { session.logged() + session.rng.between(-200, 100) };
        let until = session.now() + Duration::from_secs(1 + session.rng.next_u64() % 4);
        watch(&mut session, &options, start.max(EMPTY), until, |_| ()).await;
    }
}

fn random_options(session: &mut Session) -> WatchOptions {
    let ranges = [
        KeyRange::ALL,
        KeyRange::Prefix(PODS),
        KeyRange::Prefix(REGISTERS),
        KeyRange::Key(format!("{REGISTERS}0").into()),
    ];
    let rng = &mut session.rng;
    WatchOptions {
        keys: rng.pick(&ranges).clone(),
        with_previous: rng.one_in(2),
        without_deletes: rng.one_in(4),
    }
}

/// Runs one watcher on a random member. Returns the revision to resume at.
async fn watch(
    session: &mut Session,
    options: &WatchOptions,
    start: i64,
    until: Timestamp,
    each: impl Fn(&Change),
) -> i64 {
    let Some((requests, mut responses)) = open(session, options, start).await else { return start };
    let (mut next, mut notifications, mut canceled) = (start, Vec::new(), false);
    while !canceled && session.now() < until && next <= session.shared.last.get() {
        let result = timeout(IDLE_TIMEOUT, responses.message()).await;
        if result.is_err() || session.rng.one_in(50) {
            let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
            _ = requests.try_send(WatchRequest { request_union: Some(progress) });
        }
        let Ok(result) = result else { continue };
        let Ok(Some(response)) = result else { break };
        canceled = response.canceled;
        let Some(notification) = notification(response) else { continue };
        if let Notification::Changes(changes) = &notification {
            changes.iter().for_each(&each);
        }
        next = next.max(notification.next());
        notifications.push((session.now(), notification));
    }
    session.history().watches.push(Watch {
        member: Some(session.member),
        options: options.clone(),
        start,
        notifications,
    });
    next
}

async fn open(
    session: &mut Session,
    options: &WatchOptions,
    start_revision: i64,
) -> Option<(mpsc::Sender<WatchRequest>, Streaming<WatchResponse>)> {
    let (requests, queue) = mpsc::channel(2);
    requests.send(create_request(options, start_revision)).await.ok()?;
    session.switch_member();
    let client = session.next_client().await;
    let responses = session.with_timeout(client.watch().watch(ReceiverStream::new(queue))).await.ok()?;
    Some((requests, responses.into_inner()))
}

pub(super) fn create_request(options: &WatchOptions, start_revision: i64) -> WatchRequest {
    let create = RequestUnion::CreateRequest(WatchCreateRequest {
        key: options.keys.start(),
        range_end: options.keys.end(),
        start_revision,
        prev_kv: options.with_previous,
        filters: Vec::from_iter(options.without_deletes.then_some(FilterType::Nodelete.into())),
        ..Default::default()
    });
    WatchRequest { request_union: Some(create) }
}

pub(super) fn notification(response: WatchResponse) -> Option<Notification> {
    if response.compact_revision != 0 {
        Some(Notification::Compacted(response.compact_revision))
    } else if response.created || response.canceled {
        None
    } else if response.events.is_empty() {
        Some(Notification::Progress(response.header.unwrap_or_default().revision))
    } else {
        Some(Notification::Changes(response.events.into_iter().map(Change::from).collect()))
    }
}
