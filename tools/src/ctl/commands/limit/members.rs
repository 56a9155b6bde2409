//! Makes one call to every member.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::super::super::client::{CallError, Client, Deadline, StatusText};
use super::super::super::exit::Exit;
use super::super::super::session::Session;
use super::super::member;
use crate::cli::output::printable;

/// For a call whose result is only a note.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Responses<T> {
    /// By member ID.
    pub(super) received: BTreeMap<u64, T>,
    /// The escaped name of each other member, and its error.
    pub(super) missing: Vec<(String, CallError)>,
}

/// Asks the given endpoints, and then the remaining members at their first client URL, which may be unreachable from
/// here. `ask` returns the ID of the member that responded.
pub(super) fn ask_all<T>(
    session: &Session,
    timeout: Option<Duration>,
    ask: impl AsyncFn(&Client, Deadline) -> Result<(u64, T), CallError>,
) -> Result<Responses<T>, Exit> {
    let ask_each = |endpoints: Vec<&String>| -> Result<Vec<_>, Exit> {
        let clients = endpoints.into_iter().map(|endpoint| session.client.to_endpoint(endpoint));
        let clients = clients.collect::<Result<Vec<_>, _>>()?;
        let deadline = timeout.map(|timeout| Instant::now() + timeout).or(session.deadline());
        Ok(session.run(join_all(clients.iter().map(|client| ask(client, deadline)))))
    };
    let members =
        member::fetch_list(session, false).map_err(|failure| Exit::error(printable(failure.to_string())))?;
    let mut received: BTreeMap<_, _> =
        ask_each(session.client.endpoints().iter().collect())?.into_iter().flatten().collect();
    // A member without a client URL has never served a request.
    let others = members.members.iter().filter(|member| !received.contains_key(&member.id));
    let (others, urls): (Vec<_>, Vec<_>) =
        others.filter_map(|member| Some((member, member.client_urls.first()?))).unzip();
    let mut missing = Vec::new();
    for (member, response) in others.into_iter().zip(ask_each(urls)?) {
        match response {
            Ok((id, response)) if id == member.id => _ = received.insert(id, response),
            Ok(_) => {
                let message = "its client URL leads to another member".to_owned();
                let status = StatusText { code: tonic::Code::Unavailable, message };
                missing.push((printable(&member.name), CallError::Status(status)));
            }
            Err(failure) => missing.push((printable(&member.name), failure)),
        }
    }
    Ok(Responses { received, missing })
}
