//! Calls to a discovery service, which is any cluster that speaks etcd's API.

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

use crate::{Address, Error, Place, Stream};

/// grpc-go pings no more often, and servers refuse clients that do.
const KEEPALIVE_FLOOR: Duration = Duration::from_secs(10);

/// Where members meet, and how it is spoken to: the `--discovery-*` flags of the same names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// Sets this cluster apart from others that meet there.
    pub token: String,
    /// Tried in turn.
    pub endpoints: Vec<String>,
    /// For a connection to be made.
    pub dial_timeout: Duration,
    /// For an answer.
    pub request_timeout: Duration,
    /// Between two pings.
    pub keepalive_time: Duration,
    /// For the answer to a ping.
    pub keepalive_timeout: Duration,
    /// Endpoints without a scheme are spoken to in the clear, unless another setting asks for TLS.
    pub insecure_transport: bool,
    /// Any server is trusted.
    pub skip_verify: bool,
    /// Authorities to trust; the system's without it.
    pub cacert: Option<PathBuf>,
    /// A certificate to show.
    pub cert: Option<PathBuf>,
    /// Its key.
    pub key: Option<PathBuf>,
    /// Who asks.
    pub login: Option<Login>,
}

/// A user of the service.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// The name.
    pub user: String,
    /// Never shown.
    pub password: String,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Service {
    /// A channel that connects with its first call.
    pub(crate) fn channel(&self, endpoint: &str) -> Result<Channel, Error> {
        let unusable = |why: String| Error::Unusable(format!("--discovery-endpoints {endpoint}: {why}"));
        let address = Address::parse(endpoint).map_err(unusable)?;
        let tls = self.tls(&address)?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let uri = match &address.place {
            Place::Host(authority) => format!("{scheme}://{authority}"),
            Place::Socket(_) => format!("{scheme}://localhost"),
        };
        let connect = move |_| connect(address.clone(), tls.clone());
        Ok(Endpoint::from_shared(uri)
            .map_err(|error| unusable(error.to_string()))?
            .connect_timeout(self.dial_timeout)
            .timeout(self.request_timeout)
            .http2_keep_alive_interval(self.keepalive_time.max(KEEPALIVE_FLOOR))
            .keep_alive_timeout(self.keepalive_timeout)
            .connect_with_connector_lazy(tower::service_fn(connect)))
    }

    fn tls(&self, address: &Address) -> Result<Option<TlsConnector>, Error> {
        let Service { cacert, cert, key, skip_verify, insecure_transport, .. } = self.clone();
        let is_wanted =
            !insecure_transport || skip_verify || [&cacert, &cert, &key].iter().any(|file| file.is_some());
        if !address.is_secure.unwrap_or(is_wanted) {
            return Ok(None);
        }
        let config = tls::Settings { cacert, cert, key, skip_verify, trusts_nobody: false }
            .config()
            .map_err(|error| {
                let flag = error.flag.trim_start_matches('-');
                Error::Unusable(format!("--discovery-{flag} {}: {error}", error.path.display()))
            })?;
        Ok(Some(Arc::new(config).into()))
    }
}

async fn connect(address: Address, tls: Option<TlsConnector>) -> io::Result<TokioIo<Box<dyn Stream>>> {
    let mut stream = address.place.connect().await?;
    if let Some(tls) = tls {
        stream = Box::new(tls.connect(tls::server_name(address.server_name()), stream).await?);
    }
    Ok(TokioIo::new(stream))
}

/// Calls to one endpoint as one user.
pub(crate) struct Session {
    channel: Channel,
    token: Option<AsciiMetadataValue>,
}

impl Session {
    pub(crate) async fn open(channel: Channel, login: Option<Login>) -> Result<Session, Status> {
        let Some(Login { user: name, password }) = login else { return Ok(Session { channel, token: None }) };
        let mut auth = pb::auth_client::AuthClient::new(channel.clone());
        let token = match auth.authenticate(pb::AuthenticateRequest { name, password }).await {
            Ok(answer) => answer.into_inner().token.parse().ok(),
            Err(status) if status.message() == "etcdserver: authentication is not enabled" => None,
            Err(status) => return Err(status),
        };
        Ok(Session { channel, token })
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

    /// Waits for any change of these keys after a revision.
    pub(crate) async fn changed(&self, key: &str, end: &str, after: i64) -> Result<(), Status> {
        let create = pb::WatchCreateRequest {
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
            start_revision: after.saturating_add(1),
            ..Default::default()
        };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut request = self.request(tokio_stream::once(create).chain(tokio_stream::pending()));
        // A member that is cut off from its cluster would keep the watch open and say nothing.
        request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        let mut answers =
            pb::watch_client::WatchClient::new(self.channel.clone()).watch(request).await?.into_inner();
        while let Some(answer) = answers.message().await?.filter(|answer| !answer.canceled) {
            if !answer.events.is_empty() {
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
