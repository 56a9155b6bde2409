//! Checks before the load that the server streams snapshots.

use std::time::{Duration, Instant};

use crate::client::{Client, Events, Method, Outcome, Target, Until};
use crate::error::{Error, Result};

/// How long to wait for the first bytes. After that, the load starts anyway.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Requests the first bytes of a snapshot from each endpoint. Fails with [`Error::Usage`] and the server's message if
/// the request fails.
pub(in crate::load) fn probe(target: &Target) -> Result<()> {
    let mut client = Client::connect(target, target.endpoints.len())?;
    let mut events = Events::new();
    for connection in 0..target.endpoints.len() {
        let stream = client.open(connection, Method::Snapshot, connection as u64);
        client.send(stream, &[]);
        client.finish(stream);
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let polled = client.poll(Until::Time(deadline), &mut events);
            polled.map_err(|error| Error::Runtime(format!("cannot wait for responses: {error}")))?;
            match events.iter().find(|event| event.connection == connection).map(|event| event.outcome) {
                None => {}
                Some(Outcome::Failed(failure)) => {
                    let name = target.name(connection);
                    let what = "the server does not support snapshots or denies them to this client: give another server, \
                         or --user";
                    return Err(Error::Usage(format!("{name}: {failure}; {what}")));
                }
                Some(_) => break,
            }
        }
        client.cancel(stream);
    }
    Ok(())
}
