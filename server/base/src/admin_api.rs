//! Generated types of the gRPC services that Graven has in addition to etcd's.
//!
//! Each file in `proto/` is one service of the package `gravenpb`. All methods are unary, and their fields have only the
//! types of [`api::schema::Kind`], so that the JSON gateway can convert them. The feature `client` adds the tonic
//! clients, such as `gravenpb::usage_client::UsageClient`. A member of etcd responds with `Unimplemented`.
//!
//! The code in `generated/` is checked in. The test `generated` of `graven-api` writes it.

use api::schema::Call;

/// The messages and clients of all services.
#[allow(
    missing_docs,
    unreachable_pub,
    rust_2018_idioms,
    clippy::all,
    clippy::allow_attributes_without_reason,
    reason = "generated; the .proto files hold the comments"
)]
pub mod gravenpb {
    include!("../generated/gravenpb.rs");
}

#[allow(unreachable_pub, reason = "generated")]
mod schema {
    use api::schema::*;

    include!("../generated/schema.rs");
}

/// Every method, with the descriptors of its messages.
pub fn calls() -> &'static [Call] {
    schema::CALLS
}

/// The method with exactly this path, for example `/gravenpb.Usage/Space`.
pub fn find(path: &[u8]) -> Option<&'static Call> {
    calls().iter().find(|call| call.path.as_bytes() == path)
}

/// Takes the place of etcd's `DefragmentResponse`, which never has its header. etcd's clients skip Graven's field.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Defragmented {
    /// The paths of the member's old copies of its data, which are not erased.
    #[prost(string, repeated, tag = "201")]
    pub old_copies: Vec<String>,
}

#[cfg(feature = "client")]
impl Defragmented {
    /// Calls Defragment.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn call(
        client: &mut tonic::client::Grpc<tonic::transport::Channel>,
        request: tonic::Request<api::etcdserverpb::DefragmentRequest>,
    ) -> Result<tonic::Response<Defragmented>, tonic::Status> {
        let not_ready = |error| tonic::Status::unknown(format!("Service was not ready: {error}"));
        client.ready().await.map_err(not_ready)?;
        let path =
            tonic::codegen::http::uri::PathAndQuery::from_static("/etcdserverpb.Maintenance/Defragment");
        client.unary(request, path, tonic_prost::ProstCodec::default()).await
    }
}
