//! Blocking unary calls, authentication, and the check that an endpoint is an etcd.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, MemberListRequest, MemberListResponse, StatusRequest,
    StatusResponse,
};
use prost::Message;

use super::target::CONNECT_TIMEOUT;
use super::{Client, Credentials, Endpoint, Events, Failure, Method, Outcome, Target};
use crate::error::{Error, Result};
use crate::measure::Stop;

/// The longest delay before a call notices Ctrl-C.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Makes one unary call and waits for its response. The client must have no other call in flight.
///
/// # Errors
/// The call's failure. A timeout is reported as a lost connection.
pub(crate) fn call_unary<A: Message + Default>(
    client: &mut Client,
    connection: usize,
    method: Method,
    request: &impl Message,
) -> Result<A, Failure> {
    call_within(client, connection, method, request, CONNECT_TIMEOUT, &Stop::default())
}

/// Like [`call_unary`], for a call that may take long. After Ctrl-C it fails as if `timeout` had passed.
pub(crate) fn call_within<A: Message + Default>(
    client: &mut Client,
    connection: usize,
    method: Method,
    request: &impl Message,
    timeout: Duration,
    stop: &Stop,
) -> Result<A, Failure> {
    let (deadline, mut events) = (Instant::now() + timeout, Events::new());
    client.call(connection, method, &request.encode_to_vec(), 0);
    while Instant::now() < deadline && stop.check().is_ok() {
        let polled = client.poll(deadline.min(Instant::now() + POLL_INTERVAL), &mut events);
        polled.map_err(|error| Failure::Lost(error.to_string().into()))?;
        let Some(event) = events.iter().next() else { continue };
        return match event.outcome {
            Outcome::Response(bytes) => {
                A::decode(bytes).map_err(|_| Failure::Invalid("the message is malformed"))
            }
            Outcome::Failed(failure) => Err(failure.clone()),
            Outcome::Message(_) | Outcome::Ended => Err(Failure::Invalid("not a unary response")),
        };
    }
    Err(Failure::Lost(format!("no response within {timeout:?}").into()))
}

/// Authenticates if there are credentials, and checks that all endpoints are etcd members of one cluster. Returns the
/// version of the first. Fails with [`Error::Usage`] and the endpoint and a remedy.
pub(crate) fn log_in(target: &mut Target, credentials: Option<&Credentials>) -> Result<String> {
    let endpoints = target.endpoints.len();
    if let Some(Credentials { name, password }) = credentials {
        let mut client = Client::connect(target, 1)?;
        let request = AuthenticateRequest { name: name.clone(), password: password.clone() };
        let response: AuthenticateResponse = call_unary(&mut client, 0, Method::Authenticate, &request)
            .map_err(|failure| {
                endpoint_error(target, 0, &format!("--user {name}: {}", login_advice(&failure)))
            })?;
        target.token = Some(Arc::from(response.token));
        target.credentials = credentials.cloned();
    }
    let mut client = Client::connect(target, endpoints)?;
    let mut first: Option<(u64, String)> = None;
    let mut first_members: Option<Vec<(u64, Vec<String>)>> = None;
    for connection in 0..endpoints {
        let response = status(&mut client, target, connection)?;
        let cluster = response.header.map_or(0, |header| header.cluster_id);
        let (known, _) = first.get_or_insert((cluster, response.version));
        if *known != cluster {
            let what =
                format!("it belongs to another cluster than {}; give members of one cluster", target.name(0));
            return Err(endpoint_error(target, connection, &what));
        }
        // Clusters started with the same flags have the same id, but their members' client URLs differ.
        if endpoints > 1
            && let Some(members) = members(&mut client, connection)
            && *first_members.get_or_insert_with(|| members.clone()) != members
        {
            let first = target.name(0);
            let what = format!("its member list differs from that of {first}; give members of one cluster");
            return Err(endpoint_error(target, connection, &what));
        }
    }
    Ok(first.map_or_else(String::new, |(_, version)| version))
}

/// The endpoint of the leader. Fails with [`Error::Usage`] if it is not among the endpoints.
pub(crate) fn find_leader(target: &Target) -> Result<Endpoint> {
    let mut client = Client::connect(target, target.endpoints.len())?;
    for (connection, endpoint) in target.endpoints.iter().enumerate() {
        let status = status(&mut client, target, connection)?;
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            return Ok(endpoint.clone());
        }
    }
    Err(Error::Usage(
        "--target-leader: none of --endpoints is the leader; give those of all members".to_owned(),
    ))
}

/// The cluster's id and client URLs, which are the same at each of its members.
pub(crate) fn identify_cluster(target: &Target) -> Result<String> {
    let mut client = Client::connect(target, 1)?;
    let status = status(&mut client, target, 0)?;
    let urls = Vec::from_iter(members(&mut client, 0).into_iter().flatten().flat_map(|(_, urls)| urls));
    Ok(format!("{:x} at {}", status.header.unwrap_or_default().cluster_id, urls.join(",")))
}

fn status(client: &mut Client, target: &Target, connection: usize) -> Result<StatusResponse> {
    let status = call_unary(client, connection, Method::Status, &StatusRequest {});
    status.map_err(|failure| endpoint_error(target, connection, &advice(&failure)))
}

/// The sorted member ids and client URLs that this endpoint reports. `None` if the call fails.
fn members(client: &mut Client, connection: usize) -> Option<Vec<(u64, Vec<String>)>> {
    let request = MemberListRequest { linearizable: true };
    let response: MemberListResponse = call_unary(client, connection, Method::MemberList, &request).ok()?;
    let urls = |mut urls: Vec<String>| {
        urls.sort();
        urls
    };
    let mut members: Vec<_> =
        response.members.into_iter().map(|one| (one.id, urls(one.client_urls))).collect();
    members.sort();
    Some(members)
}

/// A server without `Authenticate` may still be etcd-compatible.
fn login_advice(failure: &Failure) -> String {
    if failure.is_unimplemented() {
        return format!(
            "{failure}; the server does not support authentication, or is not etcd: leave --user out"
        );
    }
    advice(failure)
}

fn endpoint_error(target: &Target, connection: usize, what: &str) -> Error {
    Error::Usage(format!("{}: {what}", target.name(connection)))
}

fn advice(failure: &Failure) -> String {
    let what = match failure {
        Failure::Status { message, .. } if message.contains("authentication is not enabled") => {
            "; leave --user out, or enable authentication there"
        }
        Failure::Status { message, .. } if message.contains("authentication failed") => {
            "; check the name and the password"
        }
        Failure::Status { message, .. } if message.contains("user name is empty") => {
            "; it requires authentication: give --user NAME:PASSWORD"
        }
        failure if failure.is_unimplemented() => "; the server is not etcd: give the client port of an etcd",
        Failure::Http(_) | Failure::Invalid(_) | Failure::Reset(_) => {
            "; the server does not respond like etcd: give the client port of an etcd"
        }
        _ => "",
    };
    format!("{failure}{what}")
}
