//! The gRPC client of the load generator.
//!
//! The owning thread drives it. The caller submits calls with a `tag` of its choice, and [`Client::poll`] sends them,
//! waits, and returns the events. The client spawns nothing and shares nothing, so each thread needs its own.
//!
//! ```text
//! client.call(connection, Method::Put, &request, tag);
//! client.poll(soon, &mut events)?;
//! for event in events.iter() {
//!     match event.outcome {
//!         Outcome::Response(message) => ...        // a unary call succeeded
//!         Outcome::Failed(failure) => ...          // a call or stream failed
//!         Outcome::Message(message) => ...         // one message of a stream
//!         Outcome::Ended => ...                    // the server closed a stream with status 0
//!     }
//! }
//! ```
//!
//! The client checks that a response is valid gRPC: status 200, content type, exactly one message, grpc-status 0. The
//! caller checks its contents.

mod events;
mod lean;
mod login;
mod target;

pub(crate) use events::{Event, Events, Failure, Outcome, is_token_rejection};
pub(crate) use lean::Client;
#[cfg(feature = "testing")]
pub(crate) use lean::feed;
pub(crate) use login::{call_unary, find_leader, identify_cluster, log_in};
pub(crate) use target::{Credentials, Endpoint, Servers, Target, tls_config};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct StreamId {
    connection: usize,
    id: u32,
    /// The number of the token with which it was opened.
    token_number: u64,
}

/// The RPCs that the loads use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Method {
    Range,
    Put,
    DeleteRange,
    Txn,
    Compact,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseKeepAlive,
    Status,
    Defragment,
    Snapshot,
    MoveLeader,
    MemberList,
    MemberAdd,
    MemberRemove,
    Authenticate,
}

impl Method {
    const COUNT: usize = Method::Authenticate as usize + 1;

    pub(crate) const fn path(self) -> &'static str {
        match self {
            Method::Range => "/etcdserverpb.KV/Range",
            Method::Put => "/etcdserverpb.KV/Put",
            Method::DeleteRange => "/etcdserverpb.KV/DeleteRange",
            Method::Txn => "/etcdserverpb.KV/Txn",
            Method::Compact => "/etcdserverpb.KV/Compact",
            Method::Watch => "/etcdserverpb.Watch/Watch",
            Method::LeaseGrant => "/etcdserverpb.Lease/LeaseGrant",
            Method::LeaseRevoke => "/etcdserverpb.Lease/LeaseRevoke",
            Method::LeaseKeepAlive => "/etcdserverpb.Lease/LeaseKeepAlive",
            Method::Status => "/etcdserverpb.Maintenance/Status",
            Method::Defragment => "/etcdserverpb.Maintenance/Defragment",
            Method::Snapshot => "/etcdserverpb.Maintenance/Snapshot",
            Method::MoveLeader => "/etcdserverpb.Maintenance/MoveLeader",
            Method::MemberList => "/etcdserverpb.Cluster/MemberList",
            Method::MemberAdd => "/etcdserverpb.Cluster/MemberAdd",
            Method::MemberRemove => "/etcdserverpb.Cluster/MemberRemove",
            Method::Authenticate => "/etcdserverpb.Auth/Authenticate",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_match_the_api() {
        let all = [
            Method::Range,
            Method::Put,
            Method::DeleteRange,
            Method::Txn,
            Method::Compact,
            Method::Watch,
            Method::LeaseGrant,
            Method::LeaseRevoke,
            Method::LeaseKeepAlive,
            Method::Status,
            Method::Defragment,
            Method::Snapshot,
            Method::MoveLeader,
            Method::MemberList,
            Method::MemberAdd,
            Method::MemberRemove,
            Method::Authenticate,
        ];
        assert_eq!(all.len(), Method::COUNT);
        for (at, method) in all.into_iter().enumerate() {
            assert_eq!(method as usize, at);
            assert!(api::METHODS.iter().any(|rpc| rpc.path == method.path()), "{}", method.path());
        }
    }
}
