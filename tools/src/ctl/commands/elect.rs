//! The `elect` command: campaigns in an election, or observes its leader.

use api::etcdserverpb as pb;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use bytes::Bytes;

use super::mutex::{DEFAULT_TTL, LockRequest, StopSignals, Texts, hold};
use super::watch_stream::{WatchStream, WatchUpdate};
use crate::cli::{Command, Exit, Flag, Invocation, Kind, Mode};
use crate::ctl::client::Retry;
use crate::ctl::print::Output;
use crate::ctl::range::prefix_end;
use crate::ctl::session::Session;

pub(super) static ELECT: Command = Command {
    usage: "elect <election-name> [proposal]",
    short: "Observes and participates in leader election",
    flags: &[Flag::with_short("listen", 'l', Kind::Bool(false), "observation mode")],
    ..Command::running(run)
};

const TEXTS: Texts = Texts {
    variables: ["ETCD_ELECTION_KEY", "ETCD_ELECTION_REV"],
    expired: ["elect: session expired"; 2],
    gone: None,
};

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    // Only native mode can run a command while it is the leader.
    if invocation.args.is_empty() || invocation.args.len() > 2 && invocation.mode() == Mode::Etcd {
        let message = "elect takes one election name argument and an optional proposal argument";
        return Err(Exit::bad_args(message));
    }
    let session = Session::open(&mut invocation)?;
    let name = &invocation.args[0];
    match (&invocation.args[1..], invocation.flags.bool("listen")) {
        ([], false) => Err(Exit::bad_args("no proposal argument but -l not set")),
        ([], true) => observe(&session, name),
        (_, true) => Err(Exit::bad_args("proposal given but -l is set")),
        ([proposal, command @ ..], false) => {
            hold(&session, &LockRequest { name, value: proposal, ttl: DEFAULT_TTL, command, texts: &TEXTS })
        }
    }
}

/// Prints the leader's proposal whenever it or the leader changes, until a signal arrives.
fn observe(session: &Session, name: &[u8]) -> Result<(), Exit> {
    session.run(async {
        let mut stop = StopSignals::listen()?;
        let prefix = [name, b"/"].concat();
        tokio::select! {
            _ = stop.next() => Ok(()),
            end = follow(session, &prefix) => end,
        }
    })
}

async fn follow(session: &Session, prefix: &[u8]) -> Result<(), Exit> {
    let (all, end) = (Bytes::copy_from_slice(prefix), prefix_end(prefix));
    let watch = |key, range_end, revision| WatchStream::of_range(&session.client, key, range_end, revision);
    loop {
        let oldest = pb::RangeRequest {
            key: all.clone(),
            range_end: end.clone(),
            limit: 1,
            sort_order: SortOrder::Ascend.into(),
            sort_target: SortTarget::Create.into(),
            ..Default::default()
        };
        let response = session.client.unary(Retry::Yes, None, KvClient::range, &oldest).await;
        let response = response.map_err(|failure| observer_lost(session, &failure.to_string()))?;
        let header = response.header.unwrap_or_default();
        let (header, leader) = match response.kvs.into_iter().next() {
            Some(leader) => (header, leader),
            None => first_leader(session, watch(all.clone(), end.clone(), header.revision)).await?,
        };
        let mut stream = watch(leader.key.clone(), Bytes::new(), header.revision + 1);
        show(session, header, leader)?;
        'leads: loop {
            for (header, event) in events(session, &mut stream).await? {
                if event.r#type() == EventType::Delete {
                    break 'leads;
                }
                show(session, header, event.kv.unwrap_or_default())?;
            }
        }
    }
}

/// Waits for the first candidate in an election without a leader.
async fn first_leader(
    session: &Session,
    mut stream: WatchStream<'_>,
) -> Result<(pb::ResponseHeader, KeyValue), Exit> {
    loop {
        let events = events(session, &mut stream).await?;
        if let Some((header, event)) = events.into_iter().find(|(_, event)| event.r#type() == EventType::Put)
        {
            let leader = event.kv.unwrap_or_default();
            return Ok((pb::ResponseHeader { revision: leader.mod_revision, ..header }, leader));
        }
    }
}

async fn events(
    session: &Session,
    stream: &mut WatchStream<'_>,
) -> Result<Vec<(pb::ResponseHeader, Event)>, Exit> {
    let mut all = Vec::new();
    for WatchUpdate { response, end, .. } in stream.next().await {
        if let Some(why) = end {
            return Err(observer_lost(session, &why));
        }
        let header = response.header.unwrap_or_default();
        all.extend(response.events.into_iter().map(|event| (header, event)));
    }
    Ok(all)
}

fn show(session: &Session, header: pb::ResponseHeader, leader: KeyValue) -> Result<(), Exit> {
    let response = pb::RangeResponse { header: Some(header), kvs: vec![leader], ..Default::default() };
    session.print(&Output::Get(response))
}

/// etcdctl omits the reason.
fn observer_lost(session: &Session, why: &str) -> Exit {
    match session.style.mode {
        Mode::Native => Exit::error(format!("elect: observer lost: {why}")),
        Mode::Etcd => Exit::error("elect: observer lost"),
    }
}
