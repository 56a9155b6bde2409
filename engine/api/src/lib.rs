//! Generated types of etcd's v3 API and of Graven's internal messages.
//!
//! There is one module per protobuf package. Every `bytes` field is a [`bytes::Bytes`], so a decoded value shares the
//! request's buffer. The feature `client` adds the tonic clients, such as `etcdserverpb::kv_client::KvClient`. There
//! are no server stubs, because the server has its own gRPC front end.
//!
//! The code in `generated/` is checked in, so that a build needs no compiler for `.proto` files. `tests/generated.rs`
//! writes it.

mod fields;
mod flat;
mod rejection;
pub mod schema;
pub mod varint;

pub use fields::{Fields, begin_field, bytes_len, field_of_key, fields, type_of_key};
pub use flat::DecodeFlat;
pub use rejection::Rejection;

/// One method of one service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rpc {
    /// As in the HTTP/2 `:path`, for example `/etcdserverpb.KV/Range`.
    pub path: &'static str,
    /// The client may send more than one message.
    pub client_streaming: bool,
    /// The server may send more than one message.
    pub server_streaming: bool,
}

/// Every method of every service, taken from the `.proto` files.
pub const METHODS: &[Rpc] = include!("../generated/methods.rs");

/// The generated code of one package as a module.
macro_rules! package {
    ($(#[$doc:meta])* $module:ident, $package:literal) => {
        $(#[$doc])*
        #[allow(
            missing_docs,
            unreachable_pub,
            rust_2018_idioms,
            clippy::all,
            clippy::allow_attributes_without_reason,
            reason = "generated; the .proto files hold the comments"
        )]
        pub mod $module {
            include!(concat!("../generated/", $package, ".rs"));
        }
    };
}

package!(
    /// The services KV, Watch, Lease, Cluster, Maintenance and Auth, and the requests in the raft log.
    etcdserverpb,
    "etcdserverpb"
);
package!(
    /// Key-value records and events.
    mvccpb,
    "mvccpb"
);
package!(
    /// Users, roles and permissions.
    authpb,
    "authpb"
);
package!(
    /// Membership requests in the log.
    membershippb,
    "membershippb"
);
package!(
    /// Stored leases.
    leasepb,
    "leasepb"
);
package!(
    /// The lock service.
    v3lockpb,
    "v3lockpb"
);
package!(
    /// The election service.
    v3electionpb,
    "v3electionpb"
);
package!(
    /// gRPC's health service, `grpc.health.v1`.
    health,
    "grpc.health.v1"
);
package!(
    /// Graven's own messages: raft transport and stored records.
    graven,
    "graven"
);

/// For each minor version of etcd, the first release that applies entries as Graven does.
pub const FIRST_MATCHING_ETCD: [(u32, u32, u32); 3] = [(3, 5, 36), (3, 6, 14), (3, 7, 1)];
