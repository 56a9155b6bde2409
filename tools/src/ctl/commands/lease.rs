//! The `lease` commands.

use std::time::Duration;

use api::etcdserverpb as pb;
use api::etcdserverpb::lease_client::LeaseClient;
use base::text::parse_int;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::cli::{Code, Command, Exit, Format, Invocation, Mode, switch, write_out};
use crate::ctl::client::{CallError, Retry, next_message};
use crate::ctl::print::Output;
use crate::ctl::renewal::Renewal;
use crate::ctl::session::Session;

pub(super) static LEASE: Command =
    overview!("lease", "Lease related commands", &[&GRANT, &REVOKE, &TIME_TO_LIVE, &LIST, &KEEP_ALIVE]);

static GRANT: Command = Command::new("grant <ttl>", "Creates leases", grant);

static REVOKE: Command = Command::new("revoke <leaseID>", "Revokes leases", revoke);

static TIME_TO_LIVE: Command = Command {
    usage: "timetolive <leaseID> [options]",
    short: "Get lease information",
    flags: &[switch("keys", "Get keys attached to this lease")],
    ..Command::running(time_to_live)
};

static LIST: Command = Command::without_arguments("list", "List all active leases", list);

static KEEP_ALIVE: Command = Command {
    usage: "keep-alive [options] <leaseID>",
    short: "Keeps leases alive (renew)",
    flags: &[switch(
        "once",
        "Resets the keep-alive time to its original value and cobrautl.Exits immediately",
    )],
    ..Command::running(keep_alive)
};

fn grant(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [ttl] = invocation.arguments("lease grant command needs TTL argument")?;
    let ttl = parse_int(&ttl, 10).map_err(|why| Exit::bad_args(format!("bad TTL ({why})")))?;
    let session = Session::open(&mut invocation)?;
    let request = pb::LeaseGrantRequest { ttl, id: 0 };
    let response = session.unary(Retry::Yes, LeaseClient::lease_grant, &request);
    let failed = |failure| Exit::error(format!("failed to grant lease ({failure})"));
    session.print(&Output::Grant(response.map_err(failed)?))
}

fn revoke(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let id = lease_id(&invocation, "lease revoke command needs 1 argument")?;
    let session = Session::open(&mut invocation)?;
    let request = pb::LeaseRevokeRequest { id };
    let response = session.unary(Retry::Yes, LeaseClient::lease_revoke, &request);
    let failed = |failure| Exit::error(format!("failed to revoke lease ({failure})"));
    session.print(&Output::Revoke { id, response: response.map_err(failed)? })
}

fn time_to_live(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let id = lease_id(&invocation, "lease timetolive command needs lease ID as argument")?;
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
    let id = lease_id(&invocation, "lease keep-alive command needs lease ID as argument")?;
    let once = invocation.flags.bool("once");
    let session = Session::open(&mut invocation)?;
    if once {
        let send = async |channel| {
            let requests = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
            let mut responses =
                session.client.send(&channel, LeaseClient::lease_keep_alive, requests).await?;
            next_message(&mut responses).await.map(tonic::Response::new)
        };
        let response = session.run(session.client.call(Retry::Yes, None, send)).map_err(no_connection)?;
        if response.ttl <= 0 {
            return Err(no_connection("etcdserver: requested lease not found"));
        }
        return session.print(&Output::KeepAlive(response));
    }
    session
        .run(keep_alive_until_gone(&session, id, |response| session.print(&Output::KeepAlive(response))))?;
    if session.style.format == Format::Simple {
        write_out(format!("lease {id:016x} expired or revoked.\n"));
    }
    exit_if_gone(invocation.mode(), true)
}

/// In native mode, a lease that is gone gives exit code 1, so that scripts can detect it. etcdctl exits with 0.
fn exit_if_gone(mode: Mode, is_gone: bool) -> Result<(), Exit> {
    if is_gone && mode == Mode::Native { Err(Exit::silent(Code::Error)) } else { Ok(()) }
}

/// Sends three keep-alives per TTL and reopens the stream if it breaks or its token becomes invalid. Calls
/// `on_response` for each response.
pub(super) async fn keep_alive_until_gone(
    session: &Session,
    id: i64,
    on_response: impl Fn(pb::LeaseKeepAliveResponse) -> Result<(), Exit>,
) -> Result<(), Exit> {
    let (client, mut renewal) = (&session.client, Renewal::default());
    loop {
        let (at, channel) = client.connected().await;
        let (requests, receiver) = mpsc::channel(1);
        // The server sends no response headers before the first request.
        requests.send(pb::LeaseKeepAliveRequest { id }).await.expect("the receiver is alive");
        let opened =
            client.send(&channel, LeaseClient::lease_keep_alive, ReceiverStream::new(receiver)).await;
        let failure = CallError::from(match opened {
            Err(status) => status,
            Ok(mut responses) => loop {
                let response = match next_message(&mut responses).await {
                    Ok(response) if response.ttl <= 0 => return Ok(()),
                    Ok(response) => response,
                    Err(status) => break status,
                };
                renewal = Renewal::default();
                on_response(response)?;
                tokio::time::sleep(Duration::from_secs(response.ttl.unsigned_abs()) / 3).await;
                // If the stream has ended, the next read returns its status.
                let _ = requests.send(pb::LeaseKeepAliveRequest { id }).await;
            },
        });
        let is_unavailable = failure.has_code(tonic::Code::Unavailable);
        if is_unavailable {
            client.drop_connection(at);
        }
        if renewal.may_cure(client, &failure.to_string()) {
            renewal.log_in(client, None).await.map_err(no_connection)?;
        } else if !is_unavailable {
            return Err(no_connection(failure));
        }
    }
}

fn no_connection(why: impl std::fmt::Display) -> Exit {
    Exit::new(Code::BadConnection, why)
}

fn lease_id(invocation: &Invocation<'_>, usage_error: &str) -> Result<i64, Exit> {
    let [id] = invocation.arguments(usage_error)?;
    parse_int(&id, 16).map_err(|why| Exit::bad_args(format!("bad lease ID arg ({why}), expecting ID in Hex")))
}
