//! The `elect` command: campaigns in an election, or observes its leader.

use api::etcdserverpb as pb;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use bytes::Bytes;

use super::mutex::{DEFAULT_TTL, LockRequest, StopSignals, hold};
use super::watch_stream::{WatchStream, WatchUpdate};
use crate::cli::{Action, Command, Exit, Flag, Group, Invocation, Kind, Mode};
use crate::ctl::client::Retry;
use crate::ctl::print::Output;
use crate::ctl::range::prefix_end;
use crate::ctl::session::Session;

pub(super) static ELECT: Command = Command {
    usage: "elect <election-name> [proposal]",
    short: "Observes and participates in leader election",
    group: Some(Group::Concurrency),
    flags: &[Flag::with_short("listen", 'l', Kind::Bool(false), "observation mode")],
    action: Action::Run(run),
    ..Command::EMPTY
};

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let args = invocation.args.clone();
    let (name, proposal, command) = match args.as_slice() {
        [name] => (name, None, &[][..]),
        [name, proposal] => (name, Some(proposal), &[][..]),
        // Only native mode can run a command while it is the leader.
        [name, proposal, command @ ..] if invocation.mode() == Mode::Native => {
            (name, Some(proposal), command)
        }
        _ => {
            let message = "elect takes one election name argument and an optional proposal argument";
            return Err(Exit::bad_args(message));
        }
    };
    let session = Session::open(&mut invocation)?;
    match (proposal, invocation.flags.bool("listen")) {
        (None, false) => Err(Exit::bad_args("no proposal argument but -l not set")),
        (Some(_), true) => Err(Exit::bad_args("proposal given but -l is set")),
        (None, true) => observe(&session, name),
        (Some(proposal), false) => hold(
            &session,
            &LockRequest {
                name,
                value: proposal,
                ttl: DEFAULT_TTL,
                command,
                variables: ["ETCD_ELECTION_KEY", "ETCD_ELECTION_REV"],
                expired: ["elect: session expired"; 2],
                gone: None,
            },
        ),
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
    let watch = |key: &Bytes, range_end: &Bytes, start_revision| {
        let mut stream = WatchStream::new(&session.client);
        let (key, range_end) = (key.clone(), range_end.clone());
        stream.watch(pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() });
        stream
    };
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
            None => first_leader(session, watch(&all, &end, header.revision)).await?,
        };
        let mut stream = watch(&leader.key, &Bytes::new(), header.revision + 1);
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
    for WatchUpdate { report, end, .. } in stream.next().await {
        if let Some(why) = end {
            return Err(observer_lost(session, &why));
        }
        let header = report.header.unwrap_or_default();
        all.extend(report.events.unwrap_or_default().into_iter().map(|event| (header, event)));
    }
    Ok(all)
}

fn show(session: &Session, header: pb::ResponseHeader, leader: KeyValue) -> Result<(), Exit> {
    session.print(&Output::Get(pb::RangeResponse {
        header: Some(header),
        kvs: vec![leader],
        ..Default::default()
    }))
}

/// etcdctl omits the reason.
fn observer_lost(session: &Session, why: &str) -> Exit {
    match session.style.mode {
        Mode::Native => Exit::error(format!("elect: observer lost: {why}")),
        Mode::Etcd => Exit::error("elect: observer lost"),
    }
}
