//! The `lease` commands.

use std::cell::Cell;
use std::time::Duration;

use api::etcdserverpb as pb;
use api::etcdserverpb::lease_client::LeaseClient;
use base::text::parse_int;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::cli::{Action, Code, Command, Exit, Flag, Group, Invocation, Kind, Mode, write_out};
use crate::ctl::client::{CallError, Retry};
use crate::ctl::print::{Format, Output};
use crate::ctl::renewal::Renewal;
use crate::ctl::session::Session;

pub(super) static LEASE: Command = overview!(
    "lease",
    "Lease related commands",
    Group::KeyValue,
    &[&GRANT, &REVOKE, &TIME_TO_LIVE, &LIST, &KEEP_ALIVE]
);

static GRANT: Command = Command::new("grant <ttl>", "Creates leases", grant);

static REVOKE: Command = Command::new("revoke <leaseID>", "Revokes leases", revoke);

static TIME_TO_LIVE: Command = Command {
    usage: "timetolive <leaseID> [options]",
    short: "Get lease information",
    flags: &[Flag::new("keys", Kind::Bool(false), "Get keys attached to this lease")],
    action: Action::Run(time_to_live),
    ..Command::EMPTY
};

static LIST: Command = Command::without_arguments("list", "List all active leases", list);

static KEEP_ALIVE: Command = Command {
    usage: "keep-alive [options] <leaseID>",
    short: "Keeps leases alive (renew)",
    flags: &[Flag::new(
        "once",
        Kind::Bool(false),
        "Resets the keep-alive time to its original value and cobrautl.Exits immediately",
    )],
    action: Action::Run(keep_alive),
    ..Command::EMPTY
};

fn grant(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [ttl] = invocation.args.as_slice() else {
        return Err(Exit::bad_args("lease grant command needs TTL argument"));
    };
    let ttl = parse_int(ttl, 10).map_err(|why| Exit::bad_args(format!("bad TTL ({why})")))?;
    let session = Session::open(&mut invocation)?;
    let request = pb::LeaseGrantRequest { ttl, id: 0 };
    let response = session.unary(Retry::Yes, LeaseClient::lease_grant, &request);
    let failed = |failure| Exit::error(format!("failed to grant lease ({failure})"));
    session.print(&Output::Grant(response.map_err(failed)?))
}

fn revoke(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let id = lease_id(&invocation.args, "lease revoke command needs 1 argument")?;
    let session = Session::open(&mut invocation)?;
    let request = pb::LeaseRevokeRequest { id };
    let response = session.unary(Retry::Yes, LeaseClient::lease_revoke, &request);
    let failed = |failure| Exit::error(format!("failed to revoke lease ({failure})"));
    session.print(&Output::Revoke { id, response: response.map_err(failed)? })
}

fn time_to_live(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let id = lease_id(&invocation.args, "lease timetolive command needs lease ID as argument")?;
    let keys = invocation.flags.bool("keys");
    let session = Session::open(&mut invocation)?;
    let request = pb::LeaseTimeToLiveRequest { id, keys };
    let response =
        session.run(session.client.unary(Retry::Yes, None, LeaseClient::lease_time_to_live, &request));
    let response = response.map_err(no_connection)?;
    let is_gone = response.ttl < 0;
    session.print(&Output::TimeToLive { response, keys })?;
    exit_if_gone(invocation.mode(), is_gone)
}

fn list(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let session = Session::open(&mut invocation)?;
    let list = session.client.unary(Retry::Yes, None, LeaseClient::lease_leases, &pb::LeaseLeasesRequest {});
    session.print(&Output::Leases(session.run(list).map_err(no_connection)?))
}

fn keep_alive(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let id = lease_id(&invocation.args, "lease keep-alive command needs lease ID as argument")?;
    let once = invocation.flags.bool("once");
    let session = Session::open(&mut invocation)?;
    if once {
        let send = async |channel| keep_alive_once(&session, channel, id).await;
        let response = session.run(session.client.call(Retry::Yes, None, send)).map_err(no_connection)?;
        if response.ttl <= 0 {
            return Err(no_connection("etcdserver: requested lease not found"));
        }
        return session.print(&Output::KeepAlive(response));
    }
    session
        .run(keep_alive_until_gone(&session, id, &|response| session.print(&Output::KeepAlive(response))))?;
    if session.style.format == Format::Simple {
        write_out(format!("lease {id:016x} expired or revoked.\n").as_bytes());
    }
    exit_if_gone(invocation.mode(), true)
}

/// In native mode, a lease that is gone gives exit code 1, so that scripts can detect it. etcdctl exits with 0.
fn exit_if_gone(mode: Mode, is_gone: bool) -> Result<(), Exit> {
    if is_gone && mode == Mode::Native { Err(Exit::silent(Code::Error)) } else { Ok(()) }
}

async fn keep_alive_once(
    session: &Session,
    channel: Channel,
    id: i64,
) -> Result<tonic::Response<pb::LeaseKeepAliveResponse>, tonic::Status> {
    let requests = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
    let mut responses = session.client.send(&channel, LeaseClient::lease_keep_alive, requests).await?;
    let response = responses.message().await?;
    response.map(tonic::Response::new).ok_or_else(|| tonic::Status::unavailable("transport is closing"))
}

/// Sends three keep-alives per TTL and reopens the stream if it breaks or its token becomes invalid. Calls
/// `on_response` for each response.
pub(super) async fn keep_alive_until_gone(
    session: &Session,
    id: i64,
    on_response: &impl Fn(pb::LeaseKeepAliveResponse) -> Result<(), Exit>,
) -> Result<(), Exit> {
    let (client, mut renewal) = (&session.client, Renewal::default());
    let has_responded = Cell::new(false);
    let on_response = |response| {
        has_responded.set(true);
        on_response(response)
    };
    loop {
        let Err(failure) = keep_alive_over_one_stream(session, id, &on_response).await? else {
            return Ok(());
        };
        if has_responded.take() {
            renewal = Renewal::default();
        }
        if renewal.may_cure(client, &failure.to_string()) {
            renewal.log_in(client, None).await.map_err(no_connection)?;
        } else if !failure.is_unavailable() {
            return Err(no_connection(failure));
        }
    }
}

/// The inner error is that of the stream. The outer error ends the command.
async fn keep_alive_over_one_stream(
    session: &Session,
    id: i64,
    on_response: &impl Fn(pb::LeaseKeepAliveResponse) -> Result<(), Exit>,
) -> Result<Result<(), CallError>, Exit> {
    let (at, channel) = session.client.connected().await;
    let (requests, receiver) = mpsc::channel(1);
    let send_keep_alive = async || requests.send(pb::LeaseKeepAliveRequest { id }).await;
    let broken = |status: tonic::Status| {
        let failure = CallError::from(status);
        if failure.is_unavailable() {
            session.client.drop_connection(at);
        }
        Ok(Err(failure))
    };
    // The server sends no response headers before the first request.
    send_keep_alive().await.expect("the receiver is alive");
    let stream = ReceiverStream::new(receiver);
    let mut responses = match session.client.send(&channel, LeaseClient::lease_keep_alive, stream).await {
        Ok(responses) => responses,
        Err(status) => return broken(status),
    };
    loop {
        let response = match responses.message().await {
            Ok(Some(response)) => response,
            Ok(None) => return broken(tonic::Status::unavailable("transport is closing")),
            Err(status) => return broken(status),
        };
        if response.ttl <= 0 {
            return Ok(Ok(()));
        }
        let interval = Duration::from_secs(response.ttl.unsigned_abs()) / 3;
        on_response(response)?;
        tokio::time::sleep(interval).await;
        // If the stream has ended, the next read returns its status.
        let _ = send_keep_alive().await;
    }
}

fn no_connection(why: impl std::fmt::Display) -> Exit {
    Exit::new(Code::BadConnection, why)
}

fn lease_id(args: &[Vec<u8>], usage_error: &str) -> Result<i64, Exit> {
    let [id] = args else {
        return Err(Exit::bad_args(usage_error));
    };
    parse_int(id, 16).map_err(|why| Exit::bad_args(format!("bad lease ID arg ({why}), expecting ID in Hex")))
}
