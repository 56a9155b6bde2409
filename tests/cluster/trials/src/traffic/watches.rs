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
use crate::history::{Change, EMPTY, Interest, Moment, Notice, Span, Watch};

const QUIET: Duration = Duration::from_millis(300);

/// Records every revision, switching between members.
pub(super) async fn log(mut session: Session) {
    let interest = Interest { span: Span::ALL, with_previous: false, without_deletes: false };
    let shared = session.shared.clone();
    let write_down = |change: &Change| {
        let log = &mut shared.history.borrow_mut().log;
        // A dropped or duplicated event shows up as a revision that no request explains.
        let at = usize::try_from(change.kv.mod_revision - EMPTY - 1).unwrap_or(0);
        log.resize(log.len().max(at + 1), Vec::new());
        log[at].push(change.clone());
    };
    let mut next = EMPTY + 1;
    while next <= shared.last.get() {
        let until = session.now() + Duration::from_secs(2);
        next = watch(&mut session, &interest, next, until, write_down).await;
    }
}

/// Resumes only when its stream ends, so that a member that loses a watcher is detected.
pub(super) async fn steady(mut session: Session) {
    let interest = any_interest(&mut session);
    let mut next = EMPTY + 1;
    while next <= session.shared.last.get() {
        next = watch(&mut session, &interest, next, Moment::MAX, |_| ()).await;
    }
}

/// Starts short watches in the past, at the last compaction or in the future.
pub(super) async fn restless(mut session: Session) {
    while session.goes_on() {
        let interest = any_interest(&mut session);
        let compacted = session.history().compactions.last().map_or(EMPTY, |(_, revision)| *revision);
        let start = if session.dice.once_in(4) {
            compacted
        } else {
            session.logged() + session.dice.between(-200, 100)
        };
        let until = session.now() + Duration::from_secs(1 + session.dice.any() % 4);
        watch(&mut session, &interest, start.max(EMPTY), until, |_| ()).await;
    }
}

fn any_interest(session: &mut Session) -> Interest {
    let spans =
        [Span::ALL, Span::Prefix(PODS), Span::Prefix(REGISTERS), Span::Key(format!("{REGISTERS}0").into())];
    let dice = &mut session.dice;
    Interest {
        span: dice.pick(&spans).clone(),
        with_previous: dice.once_in(2),
        without_deletes: dice.once_in(4),
    }
}

/// Runs one watcher on a random member. Returns the revision to resume at.
async fn watch(
    session: &mut Session,
    interest: &Interest,
    start: i64,
    until: Moment,
    each: impl Fn(&Change),
) -> i64 {
    let Some((requests, mut responses)) = open(session, interest, start).await else { return start };
    let (mut next, mut notices, mut canceled) = (start, Vec::new(), false);
    while !canceled && session.now() < until && next <= session.shared.last.get() {
        let heard = timeout(QUIET, responses.message()).await;
        if heard.is_err() || session.dice.once_in(50) {
            let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
            _ = requests.try_send(WatchRequest { request_union: Some(progress) });
        }
        let Ok(heard) = heard else { continue };
        let Ok(Some(response)) = heard else { break };
        canceled = response.canceled;
        let Some(notice) = notice(response) else { continue };
        if let Notice::Changes(changes) = &notice {
            changes.iter().for_each(&each);
        }
        next = next.max(notice.next());
        notices.push((session.now(), notice));
    }
    session.history().watches.push(Watch {
        member: session.member,
        interest: interest.clone(),
        start,
        notices,
    });
    next
}

async fn open(
    session: &mut Session,
    interest: &Interest,
    start_revision: i64,
) -> Option<(mpsc::Sender<WatchRequest>, Streaming<WatchResponse>)> {
    let create = RequestUnion::CreateRequest(WatchCreateRequest {
        key: interest.span.start(),
        range_end: interest.span.end(),
        start_revision,
        prev_kv: interest.with_previous,
        filters: Vec::from_iter(interest.without_deletes.then_some(FilterType::Nodelete.into())),
        ..Default::default()
    });
    let (requests, queue) = mpsc::channel(2);
    requests.send(WatchRequest { request_union: Some(create) }).await.ok()?;
    session.move_on();
    let client = session.turn().await;
    let responses = session.hear(client.watch().watch(ReceiverStream::new(queue))).await.ok()?;
    Some((requests, responses.into_inner()))
}

fn notice(response: WatchResponse) -> Option<Notice> {
    if response.compact_revision != 0 {
        Some(Notice::Compacted(response.compact_revision))
    } else if response.created || response.canceled {
        None
    } else if response.events.is_empty() {
        Some(Notice::Progress(response.header.unwrap_or_default().revision))
    } else {
        Some(Notice::Changes(response.events.into_iter().map(Change::from).collect()))
    }
}
