//! Coalesced watches: every watcher gets each of its events once and in order, as from a member.
//!
//! A session serves the watch streams of one token over one stream to a member. A *group* is one watcher at the member,
//! and the clients' watchers that receive its events. Each group and each watcher has a cursor: the lowest revision
//! that it may still need.
//!
//! ```text
//!   create, resume or failover
//!        |
//!     Probing ---- the cursor is in the past ----> Replaying
//!        |                                            |
//!        +---------------> Live <---- caught up ------+        at most one live group for each range
//! ```
//!
//! - **Probing.** Every new watcher is first created at the member, at the current revision. So the member checks the
//!   token, the permission and the range of each one, and the session learns the revision. The member never sees a
//!   future start revision, which would block the progress notifications of the whole stream.
//! - **Merging.** A group moves into the live group of its range once that group's cursor is not ahead of its own. Its
//!   watchers keep their cursors, and skip the events below them.
//! - **A slow client** has a bounded outbox. When it is full, a watcher leaves its group and keeps only its cursor.
//!   Once the client has read everything, the watcher replays from the member's history.
//! - **Failover.** When the stream to the member ends, all groups are created again at another one, from their cursors.
//!   Periodic progress requests keep the cursors of idle groups ahead of compaction.
//!
//! `session/` has these rules and does no I/O. The task below connects it to a member, and `stream.rs` to a client.

mod outbox;
mod session;
mod stream;

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::WatchResponse;
use net::front::grpc::{self, Method, Status};
use prost::Message;
pub(super) use session::Command;
use session::Session;
pub(super) use stream::WatchStream;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep};
use tracing::debug;

use crate::proxy::grpc::Context;
use crate::proxy::upstream::{Call, Credentials, is_unavailable};

/// The pause before the next attempt grows by this with each failure, ten times.
const BACKOFF_STEP: Duration = Duration::from_millis(50);
/// A stream that has lasted this long starts a new count of failures.
const STABLE_TIME: Duration = Duration::from_secs(10);

/// The task of a watch session: keeps a stream to a member open, and moves it to another member when it fails.
pub(super) async fn run(
    context: Arc<Context>,
    credentials: Credentials,
    mut commands: UnboundedReceiver<Command>,
) {
    let mut session = Session::new(context.namespace.clone(), Arc::clone(&context.metrics));
    let mut failures: u32 = 0;
    // Counts the responses "no leader". A member that cannot be reached may still have a leader.
    let mut without_leader = 0;
    loop {
        while !session.has_clients() || !commands.is_empty() {
            let Some(command) = commands.recv().await else { return };
            session.command(command, context.upstream.revision());
        }
        let status = match context.upstream.open(Method::Watch, &credentials).await {
            Ok(call) => {
                let opened = Instant::now();
                session.connected();
                let Err(status) = serve(&context, &mut session, call, &mut commands).await else { return };
                if opened.elapsed() > STABLE_TIME {
                    failures = 0;
                    without_leader = 0;
                }
                status
            }
            Err(status) => status,
        };
        debug!(error = %status, "the watch stream to a member has ended");
        failures += 1;
        without_leader += usize::from(status == grpc::NO_LEADER);
        if !is_unavailable(&status) {
            session.end_all(&status);
        } else if credentials.require_leader && without_leader >= context.upstream.endpoint_count() {
            session.end_all(&grpc::NO_LEADER);
            failures = 0;
            without_leader = 0;
        }
        sleep(BACKOFF_STEP * failures.min(10)).await;
    }
}

/// Runs until the stream to the member fails, or the last client has left.
async fn serve(
    context: &Context,
    session: &mut Session,
    mut call: Call,
    commands: &mut UnboundedReceiver<Command>,
) -> Result<(), Status> {
    let mut tick = std::pin::pin!(sleep(session.tick_interval()));
    loop {
        for request in session.take_requests() {
            call.send(&request.encode_to_vec());
        }
        let due = Instant::now() + session.tick_interval();
        if due < tick.deadline() {
            tick.as_mut().reset(due);
        }
        tokio::select! {
            command = commands.recv() => match command {
                Some(command) => session.command(command, context.upstream.revision()),
                None => return Ok(()),
            },
            response = call.receive() => {
                let response = WatchResponse::decode(response?.ok_or(grpc::STOPPED)?);
                session.response(response.map_err(|error| Status::undecodable(&error))?);
            }
            () = &mut tick => {
                session.tick();
                tick.as_mut().reset(Instant::now() + session.tick_interval());
            }
        }
    }
}
