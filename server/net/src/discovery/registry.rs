//! etcd's discovery protocol, version 3.
//!
//! ```text
//! /_etcd/registry/TOKEN/_config/size    3                 put by the operator
//! /_etcd/registry/TOKEN/members/ID      name=url,...      put by each member
//! ```
//!
//! The first `size` members by create revision form the cluster. A repeated put keeps the create revision, so a member
//! can retry from the start after any failure.

use std::time::Duration;

use api::mvccpb::KeyValue;
use tonic::{Code, Status};
use tracing::{info, warn};

use crate::discovery::Error;
use crate::discovery::service::{Service, Session};

const INITIAL_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(256);
const CANCEL_INTERVAL: Duration = Duration::from_millis(100);

/// Registers a member as `name=url,...` and waits for the others without a timeout. Returns all members in the format
/// of `--initial-cluster`, or `None` soon after `is_wanted` has become false.
pub fn register_while(
    service: &Service,
    member_id: u64,
    member: &str,
    is_wanted: &dyn Fn() -> bool,
) -> Result<Option<String>, Error> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Error::Unusable(error.to_string()))?;
    let mut registration = std::pin::pin!(async {
        let channels =
            service.endpoints.iter().map(|endpoint| service.channel_with_flags("discovery", endpoint));
        let channels = channels.collect::<Result<Vec<_>, Error>>()?;
        let mut backoff = INITIAL_BACKOFF;
        loop {
            for (endpoint, channel) in service.endpoints.iter().zip(&channels) {
                let attempt = async {
                    let session = Session::open(channel.clone(), service.login.clone()).await?;
                    register_and_wait(&session, &service.token, member_id, member).await
                };
                match attempt.await {
                    Ok(members) => return Ok(members),
                    Err(Failure::Permanent(error)) => return Err(error),
                    Err(Failure::Transient(error)) => {
                        warn!(endpoint, error, "failed to query discovery service")
                    }
                }
            }
            warn!(?backoff, "retry connecting to discovery service");
            tokio::time::sleep(backoff).await;
            backoff = MAX_BACKOFF.min(2 * backoff);
        }
    });
    runtime.block_on(async {
        while is_wanted() {
            if let Ok(result) = tokio::time::timeout(CANCEL_INTERVAL, &mut registration).await {
                return result.map(Some);
            }
        }
        Ok(None)
    })
}

enum Failure {
    Permanent(Error),
    Transient(String),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Permanent(error)
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        let cause = std::iter::successors(std::error::Error::source(&status), |error| error.source()).last();
        let why = cause.map_or_else(|| status.message().to_owned(), ToString::to_string);
        let is_rejection = matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied);
        match is_rejection && why != "etcdserver: revision of auth store is old" {
            true => Failure::Permanent(Error::Unusable(why)),
            false => Failure::Transient(why),
        }
    }
}

async fn register_and_wait(
    session: &Session,
    token: &str,
    member_id: u64,
    member: &str,
) -> Result<String, Failure> {
    let root = format!("/_etcd/registry/{}", token.trim_matches('/'));
    let size = size(&session.range(&format!("{root}/_config/size"), "").await?.kvs)?;
    let (first, end) = (format!("{root}/members/"), format!("{root}/members0"));
    let own = format!("{first}{member_id:x}");
    let mut is_registered = false;
    loop {
        let found = session.range(&first, &end).await?;
        let members = earliest(found.kvs, size, &own)?;
        if !is_registered {
            session.put(&own, member).await?;
            info!(member_key = own, member_info = member, "register member itself successfully");
            is_registered = true;
        } else if members.len() == size {
            info!(cluster_size = size, "found all needed peers from discovery service");
            return Ok(members.join(","));
        } else {
            info!(
                cluster_size = size,
                found_peers = members.len(),
                "waiting for peers from discovery service"
            );
            session.wait_for_change(&first, &end, found.header.map_or(0, |header| header.revision)).await?;
        }
    }
}

fn size(found: &[KeyValue]) -> Result<usize, Error> {
    let text = String::from_utf8_lossy(&found.first().ok_or(Error::NoSize)?.value);
    text.trim().parse().ok().filter(|size| *size > 0).ok_or(Error::BadSize)
}

/// Returns the first `size` registered members. Fails if the cluster is full without the member whose key is `own`.
fn earliest(mut found: Vec<KeyValue>, size: usize, own: &str) -> Result<Vec<String>, Error> {
    found.retain(|member| member.value.contains(&b'='));
    found.sort_by_key(|member| member.create_revision);
    found.truncate(size);
    if found.len() == size && found.iter().all(|member| member.key != own.as_bytes()) {
        return Err(Error::Full);
    }
    Ok(found.iter().map(|member| String::from_utf8_lossy(&member.value).trim().to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(key: &'static str, value: &'static str, create_revision: i64) -> KeyValue {
        KeyValue { key: key.into(), value: value.into(), create_revision, ..KeyValue::default() }
    }

    #[test]
    fn the_first_members_to_register_form_the_cluster() {
        let found = || {
            vec![
                stored("a", "a=1", 9),
                stored("b", "b=2\n", 5),
                stored("c", "c=3", 4),
                stored("d", "noise", 2),
            ]
        };
        assert_eq!(earliest(found(), 2, "b").unwrap(), ["c=3", "b=2"]);
        assert_eq!(earliest(found(), 2, "a"), Err(Error::Full));
        assert_eq!(earliest(found(), 3, "e"), Err(Error::Full));
        assert_eq!(earliest(found(), 4, "e").unwrap().len(), 3);
    }

    #[test]
    fn a_size_is_a_number_above_zero() {
        assert_eq!(size(&[stored("", "3\r\n", 1)]), Ok(3));
        assert_eq!(size(&[]), Err(Error::NoSize));
        for bad in ["", "0", "-1", "three", "99999999999999999999"] {
            assert_eq!(size(&[stored("", bad, 1)]), Err(Error::BadSize), "{bad}");
        }
    }
}
