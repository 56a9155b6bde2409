//! A client of one member. It reconnects automatically and never retries a request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::auth_client::AuthClient;
use api::etcdserverpb::cluster_client::ClusterClient;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::lease_client::LeaseClient;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use api::etcdserverpb::watch_client::WatchClient;
use api::etcdserverpb::{
    AuthenticateRequest, LeaseKeepAliveRequest, Member, MemberListRequest, PutRequest, RangeRequest,
    StatusRequest, StatusResponse,
};
use api::v3lockpb::lock_client::LockClient;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tonic::codegen::{InterceptedService, tokio_stream};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

/// Longer than a member's request timeout, so that the client receives the member's own error.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// The transport of all service clients.
pub type Connection = InterceptedService<Channel, Token>;

/// Adds the auth token, if any, to each request.
#[derive(Clone, Debug, Default)]
pub struct Token(Option<AsciiMetadataValue>);

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// One connection, opened at the first call and shared by clones. A call times out after 20 s.
#[derive(Clone, Debug)]
pub struct Client {
    channel: Channel,
    token: Token,
}

macro_rules! services {
    ($($name:ident: $client:ident),*) => {$(
        /// A client of this service.
        pub fn $name(&self) -> $client<Connection> {
            $client::with_interceptor(self.channel.clone(), self.token.clone()).max_decoding_message_size(usize::MAX)
        }
    )*};
}

impl Client {
    /// A plaintext client of the member or proxy at this address.
    pub fn at(address: SocketAddr) -> Self {
        Self::new(address, None)
    }

    /// Like [`at`](Self::at), with the flow control of Go's client: an unread response fills only the small window of
    /// its own stream, and never that of the connection.
    pub fn with_stream_windows(address: SocketAddr) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .expect("a socket address is a valid URL authority")
            .timeout(CALL_TIMEOUT)
            .initial_stream_window_size(1 << 16)
            .initial_connection_window_size(1 << 30);
        Self { channel: endpoint.connect_lazy(), token: Token::default() }
    }

    pub(crate) fn new(address: SocketAddr, tls: Option<Arc<ClientConfig>>) -> Self {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))
            .expect("a socket address is a valid URL authority")
            .timeout(CALL_TIMEOUT);
        let channel = match tls.map(TlsConnector::from) {
            None => endpoint.connect_lazy(),
            Some(tls) => endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
                let tls = tls.clone();
                async move {
                    let stream = TcpStream::connect(address).await?;
                    stream.set_nodelay(true)?;
                    tls.connect(address.ip().into(), stream).await.map(TokioIo::new)
                }
            })),
        };
        Self { channel, token: Token::default() }
    }

    services!(kv: KvClient, watch: WatchClient, lease: LeaseClient, lock: LockClient);
    services!(cluster: ClusterClient, maintenance: MaintenanceClient, auth: AuthClient);

    /// Authenticates, and returns a client on the same connection that calls as this user.
    pub async fn login(&self, name: &str, password: &str) -> anyhow::Result<Self> {
        let request = AuthenticateRequest { name: name.into(), password: password.into() };
        let token = AuthClient::new(self.channel.clone()).authenticate(request).await?.into_inner().token;
        Ok(Self { channel: self.channel.clone(), token: Token(Some(token.parse()?)) })
    }

    /// A client on the same connection that uses the token of `other`.
    #[must_use]
    pub fn as_user_of(&self, other: &Self) -> Self {
        Self { channel: self.channel.clone(), token: other.token.clone() }
    }

    /// The connection, for calls with pre-encoded requests.
    pub fn channel(&self) -> &Channel {
        &self.channel
    }

    /// The auth token, for such calls.
    pub fn token(&self) -> Option<&str> {
        self.token.0.as_ref()?.to_str().ok()
    }

    /// Puts a key and returns the revision.
    pub async fn put(&self, key: &str, value: &str) -> Result<i64, Status> {
        let request =
            PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
        Ok(self.kv().put(request).await?.into_inner().header.unwrap_or_default().revision)
    }

    /// The value of a key, by a linearizable read.
    pub async fn get(&self, key: &str) -> Result<Option<String>, Status> {
        self.value(RangeRequest { key: key.to_owned().into(), ..Default::default() }).await
    }

    /// The value of a key, by a serializable read.
    pub async fn get_local(&self, key: &str) -> Result<Option<String>, Status> {
        self.value(RangeRequest { key: key.to_owned().into(), serializable: true, ..Default::default() })
            .await
    }

    async fn value(&self, request: RangeRequest) -> Result<Option<String>, Status> {
        let found = self.kv().range(request).await?.into_inner().kvs;
        Ok(found.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()))
    }

    /// Sends one keep-alive. Returns the TTL, which is 0 or less if the lease does not exist.
    pub async fn keep_alive(&self, id: i64) -> Result<i64, Status> {
        let request = tokio_stream::once(LeaseKeepAliveRequest { id });
        let response = self.lease().lease_keep_alive(request).await?.into_inner().message().await?;
        response.map(|response| response.ttl).ok_or_else(|| Status::unavailable("the stream ended"))
    }

    /// Calls `Maintenance.Status`.
    pub async fn status(&self) -> Result<StatusResponse, Status> {
        Ok(self.maintenance().status(StatusRequest {}).await?.into_inner())
    }

    /// The members of the cluster, by a linearizable read.
    pub async fn members(&self) -> Result<Vec<Member>, Status> {
        Ok(self.cluster().member_list(MemberListRequest { linearizable: true }).await?.into_inner().members)
    }
}
