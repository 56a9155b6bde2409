//! The client of a discovery service, which is any cluster that serves etcd's API.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use api::etcdserverpb as pb;
use hyper_util::rt::TokioIo;
use pb::watch_request::RequestUnion;
use tokio_rustls::TlsConnector;
use tokio_stream::StreamExt as _;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use crate::discovery::{Address, Error, Stream, Target};

/// grpc-go's minimum. Servers disconnect clients that ping more often.
const MIN_KEEPALIVE_TIME: Duration = Duration::from_secs(10);

/// The configuration of a discovery service: the `--discovery-*` flags of the same names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// Distinguishes this cluster from others that use the service.
    pub token: String,
    /// Tried in order.
    pub endpoints: Vec<String>,
    /// The timeout for connecting.
    pub dial_timeout: Duration,
    /// The timeout for a request.
    pub request_timeout: Duration,
    /// The interval between pings.
    pub keepalive_time: Duration,
    /// The timeout for a ping.
    pub keepalive_timeout: Duration,
    /// Endpoints without a scheme use plaintext, unless another setting requires TLS.
    pub insecure_transport: bool,
    /// Do not verify the server's certificate.
    pub skip_verify: bool,
    /// The trusted CAs. `None` selects the system's roots.
    pub cacert: Option<PathBuf>,
    /// The client certificate.
    pub cert: Option<PathBuf>,
    /// The client's private key.
    pub key: Option<PathBuf>,
    /// The user to authenticate as.
    pub login: Option<Credentials>,
}

/// A user name and password.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The user name.
    pub user: String,
    /// The password, which `Debug` omits.
    pub password: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Service {
    /// Creates a channel that connects on its first call. It reads the files for TLS. The flags start with `--PREFIX-`.
    pub fn channel_with_flags(&self, prefix: &str, endpoint: &str) -> Result<Channel, Error> {
        let unusable = |why: String| Error::Unusable(format!("--{prefix}-endpoints {endpoint}: {why}"));
        let address = Address::parse(endpoint).map_err(unusable)?;
        let tls = self.tls(prefix, &address)?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let uri = match &address.place {
            Target::Host(authority) => format!("{scheme}://{authority}"),
            Target::Socket(_) => format!("{scheme}://localhost"),
        };
        let connect = move |_| connect(address.clone(), tls.clone());
        Ok(Endpoint::from_shared(uri)
            .map_err(|error| unusable(error.to_string()))?
            .connect_timeout(self.dial_timeout)
            .timeout(self.request_timeout)
            .http2_keep_alive_interval(self.keepalive_time.max(MIN_KEEPALIVE_TIME))
            .keep_alive_timeout(self.keepalive_timeout)
            .connect_with_connector_lazy(tower::service_fn(connect)))
    }

    fn tls(&self, prefix: &str, address: &Address) -> Result<Option<TlsConnector>, Error> {
        let Service { cacert, cert, key, skip_verify, insecure_transport, .. } = self.clone();
        let is_wanted =
            !insecure_transport || skip_verify || [&cacert, &cert, &key].iter().any(|file| file.is_some());
        if !address.is_secure.unwrap_or(is_wanted) {
            return Ok(None);
        }
        let config = crate::tls::Settings { cacert, cert, key, skip_verify, trusts_nobody: false }
            .config()
            .map_err(|error| {
            let flag = error.flag.trim_start_matches('-');
            Error::Unusable(format!("--{prefix}-{flag} {}: {error}", error.path.display()))
        })?;
        Ok(Some(Arc::new(config).into()))
    }
}

async fn connect(address: Address, tls: Option<TlsConnector>) -> io::Result<TokioIo<Box<dyn Stream>>> {
    address.connect(tls.as_ref()).await.map(TokioIo::new)
}

/// A channel, and the token of a login.
#[derive(Clone)]
pub struct Session {
    channel: Channel,
    token: Option<AsciiMetadataValue>,
}

impl Session {
    /// Logs in, unless there are no credentials or the server has authentication off.
    pub async fn open(channel: Channel, login: Option<Credentials>) -> Result<Session, Status> {
        let Some(Credentials { user: name, password }) = login else {
            return Ok(Session { channel, token: None });
        };
        let mut auth = pb::auth_client::AuthClient::new(channel.clone());
        let token = match auth.authenticate(pb::AuthenticateRequest { name, password }).await {
            Ok(response) => response.into_inner().token.parse().ok(),
            Err(status) if status.message() == "etcdserver: authentication is not enabled" => None,
            Err(status) => return Err(status),
        };
        Ok(Session { channel, token })
    }

    /// Keeps the token for another channel to the same cluster.
    pub fn with_channel(self, channel: Channel) -> Session {
        Session { channel, ..self }
    }

    /// Sends the transaction once.
    pub async fn txn(&self, txn: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        Ok(pb::kv_client::KvClient::new(self.channel.clone()).txn(self.request(txn)).await?.into_inner())
    }

    pub(crate) async fn range(&self, key: &str, end: &str) -> Result<pb::RangeResponse, Status> {
        let range = pb::RangeRequest {
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
            ..Default::default()
        };
        Ok(pb::kv_client::KvClient::new(self.channel.clone()).range(self.request(range)).await?.into_inner())
    }

    pub(crate) async fn put(&self, key: &str, value: &str) -> Result<(), Status> {
        let put = pb::PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..Default::default()
        };
        pb::kv_client::KvClient::new(self.channel.clone()).put(self.request(put)).await.map(drop)
    }

    pub(crate) async fn wait_for_change(&self, key: &str, end: &str, after: i64) -> Result<(), Status> {
        let create = pb::WatchCreateRequest {
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
            start_revision: after.saturating_add(1),
            ..Default::default()
        };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut request = self.request(tokio_stream::once(create).chain(tokio_stream::pending()));
        // Without this, a partitioned member would keep the watch open and send nothing.
        request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        let mut responses =
            pb::watch_client::WatchClient::new(self.channel.clone()).watch(request).await?.into_inner();
        while let Some(response) = responses.message().await?.filter(|response| !response.canceled) {
            if !response.events.is_empty() {
                return Ok(());
            }
        }
        Err(Status::unavailable("the watch has ended"))
    }

    fn request<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }
}
