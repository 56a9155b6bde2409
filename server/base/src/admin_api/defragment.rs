//! Graven's addition to the response of etcd's Defragment. etcd's clients skip the field.

/// Takes the place of etcd's `DefragmentResponse`, which never has its header.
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
