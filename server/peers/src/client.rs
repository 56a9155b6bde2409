//! The HTTP client for peer URLs, and the thread that runs all peer I/O.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{io, thread};

use base::threads;
use bytes::Bytes;
use http::{HeaderMap, Method};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time;

use crate::body::{self, Outgoing};
use crate::dial::{Connection, DialOptions, Dialer, Url, dial_error, is_closed_or_silent};
use crate::error::{Error, Result};
use crate::options::Options;
use crate::{headers, lock};

/// etcd closes a connection that is idle for 5 s, and a request must not race with that.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// Requests in flight to one URL. Further ones wait.
const MAX_REQUESTS_IN_FLIGHT: usize = 1024;

/// The largest response is the list of a lease's keys.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// Bytes of an error response that are logged.
const MAX_ERROR_TEXT_BYTES: usize = 256;

/// A request to a peer.
#[derive(Clone, Debug)]
pub struct Request {
    method: Method,
    path: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
}

impl Request {
    /// A `GET`, which may have a body in this protocol.
    pub fn get(path: impl Into<String>) -> Request {
        Request { method: Method::GET, path: path.into(), headers: Vec::new(), body: Bytes::new() }
    }

    /// A `POST`.
    pub fn post(path: impl Into<String>) -> Request {
        Request { method: Method::POST, ..Request::get(path) }
    }

    /// A `PATCH`.
    pub fn patch(path: impl Into<String>) -> Request {
        Request { method: Method::PATCH, ..Request::get(path) }
    }

    /// Sets a header, replacing any earlier one of that name.
    pub fn header(mut self, name: &'static str, value: &str) -> Request {
        self.headers.retain(|(known, _)| !known.eq_ignore_ascii_case(name));
        self.headers.push((name, value.to_owned()));
        self
    }

    /// Sets the body.
    pub fn body(self, body: impl Into<Bytes>) -> Request {
        Request { body: body.into(), ..self }
    }

    /// The method, the path and the body.
    pub fn into_parts(self) -> (Method, String, Bytes) {
        (self.method, self.path, self.body)
    }

    /// Adds the headers that identify this member and its cluster.
    pub(crate) fn with_identity(self, options: &Options) -> Request {
        self.header(headers::FROM, &headers::hex(options.member_id))
            .header(headers::VERSION, &options.version)
            .header(headers::MIN_VERSION, headers::OLDEST_VERSION)
            .header(headers::CLUSTER, &headers::hex(options.cluster_id))
            .header(headers::URLS, &options.peer_urls.join(","))
            .header(headers::WITNESS, headers::WITNESS_VERSION)
    }

    pub(crate) fn to(self, url: &Url) -> Result<http::Request<Outgoing>> {
        let head =
            http::Request::builder().method(self.method).uri(self.path).header("host", url.authority());
        let head = self.headers.into_iter().fold(head, |head, (name, value)| head.header(name, value));
        head.body(Either::Left(Full::new(self.body))).map_err(|error| Error::Invalid(error.to_string()))
    }
}

/// A peer's response. Redirects are not followed.
#[derive(Clone, Debug)]
pub struct Response {
    /// The HTTP status code.
    pub status: u16,
    /// The whole body.
    pub body: Bytes,
    pub(crate) headers: HeaderMap,
}

impl From<http::Response<Bytes>> for Response {
    fn from(response: http::Response<Bytes>) -> Response {
        let (head, body) = response.into_parts();
        Response { status: head.status.as_u16(), body, headers: head.headers }
    }
}

impl Response {
    /// The first header of that name, case-insensitive.
    pub fn header(&self, name: &str) -> Option<&str> {
        headers::text(&self.headers, name)
    }

    /// The cluster ID that the peer reports.
    pub fn cluster_id(&self) -> Option<u64> {
        headers::id(&self.headers, headers::CLUSTER)
    }

    pub(crate) async fn read(response: http::Response<Incoming>, timeout: Duration) -> Result<Response> {
        let (head, body) = response.into_parts();
        let body = body::read_all(body, MAX_RESPONSE_BYTES, timeout).await?;
        Ok(http::Response::from_parts(head, body).into())
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body[..self.body.len().min(MAX_ERROR_TEXT_BYTES)]).trim().to_owned()
    }
}

/// Sends requests to peers. Cheap to clone; its thread stops when the last clone is dropped.
#[derive(Clone)]
pub struct Client(Arc<ClientState>);

struct ClientState {
    runtime: Handle,
    dialer: Dialer,
    pools: Mutex<HashMap<Url, Arc<Pool>>>,
    /// A message stops the thread, and so does dropping the sender.
    thread: Mutex<Option<(oneshot::Sender<()>, thread::JoinHandle<()>)>>,
}

struct Pool {
    idle: Mutex<Vec<(Instant, Connection)>>,
    permits: Semaphore,
}

impl Pool {
    /// Closes connections that may no longer be open. Returns whether any remain.
    fn prune(&self) -> bool {
        let mut idle = lock(&self.idle);
        idle.retain(|(since, connection)| since.elapsed() < IDLE_TIMEOUT && connection.requests.is_ready());
        !idle.is_empty()
    }
}

impl Client {
    /// Starts the thread.
    pub fn start(options: DialOptions) -> io::Result<Client> {
        let runtime = Builder::new_current_thread().enable_io().enable_time().build()?;
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel::<()>());
        let thread = threads::spawn(threads::Kind::Peers, move || _ = runtime.block_on(stopped))?;
        let (dialer, thread) = (Dialer::new(options), Mutex::new(Some((stop, thread))));
        if let Some(task) = dialer.tls.close_untrusted_connections() {
            handle.spawn(task);
        }
        Ok(Client(Arc::new(ClientState { runtime: handle, dialer, pools: Mutex::default(), thread })))
    }

    /// Cancels the tasks of all clones, and joins the thread. Later requests fail. Do not call it from such a task.
    pub fn stop(&self) {
        let Some((stop, thread)) = lock(&self.0.thread).take() else { return };
        // Both fail only if the thread has panicked, which it has reported.
        let _ = stop.send(());
        let _ = thread.join();
    }

    /// Sends one request, from any runtime, without retries. `timeout` includes dialing.
    pub async fn request(&self, url: &str, request: Request, timeout: Duration) -> Result<Response> {
        self.request_at(Url::parse(url)?, request, timeout).await
    }

    pub(crate) async fn request_at(&self, url: Url, request: Request, timeout: Duration) -> Result<Response> {
        // The set aborts the task if the caller drops this future.
        let mut task = JoinSet::new();
        task.spawn_on(self.clone().send_limited(url, request, timeout), self.runtime());
        task.join_next().await.and_then(|joined| joined.ok()).ok_or(Error::Stopped)?
    }

    /// The blocking form of [`Client::request`].
    pub fn request_blocking(&self, url: &str, request: Request, timeout: Duration) -> Result<Response> {
        self.wait_for(self.clone().send_limited(Url::parse(url)?, request, timeout))?
    }

    /// Runs a task on the thread that carries raft messages. The task must never block.
    pub fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.runtime().spawn(task)
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    pub(crate) fn wait_for<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Result<T> {
        let (sender, receiver) = std::sync::mpsc::channel();
        self.spawn(async move { sender.send(task.await).is_ok() });
        receiver.recv().map_err(|_| Error::Stopped)
    }

    /// For connections outside the pool.
    pub(crate) fn dialer(&self) -> &Dialer {
        &self.0.dialer
    }

    async fn send_limited(self, url: Url, request: Request, timeout: Duration) -> Result<Response> {
        let pool = self.pool(&url);
        let task = async {
            let _permit = pool.permits.acquire().await;
            self.send_unlimited(&url, request, timeout).await
        };
        time::timeout(timeout, task).await?
    }

    /// Sends a request regardless of the limit on requests in flight.
    pub(crate) async fn send_unlimited(
        &self,
        url: &Url,
        request: Request,
        timeout: Duration,
    ) -> Result<Response> {
        let (request, pool) = (request.to(url)?, self.pool(url));
        let idle = lock(&pool.idle).pop();
        let task = async {
            let mut connection = match idle {
                Some((_, connection)) => connection,
                None => self.0.dialer.dial(url).await?,
            };
            let response = Response::read(connection.requests.send_request(request).await?, timeout).await?;
            if connection.requests.ready().await.is_ok() {
                lock(&pool.idle).push((Instant::now(), connection));
            }
            Ok(response)
        };
        time::timeout(timeout, task).await?
    }

    fn pool(&self, url: &Url) -> Arc<Pool> {
        let mut pools = lock(&self.0.pools);
        pools.retain(|_, pool| pool.prune() || Arc::strong_count(pool) > 1);
        let new =
            || Arc::new(Pool { idle: Mutex::default(), permits: Semaphore::new(MAX_REQUESTS_IN_FLIGHT) });
        Arc::clone(pools.entry(url.clone()).or_insert_with(new))
    }
}

/// Finds out whether anything runs at a URL. Unlike an ordinary request, it tells silence from an error.
///
/// The result of [`Client::contact`].
#[derive(Debug)]
pub enum Contact {
    /// The name has no address. Nothing was sent.
    UnknownHost(Error),
    /// The lookup has failed or timed out, so the name may have an address. Nothing was sent.
    LookupFailed(Error),
    /// The port is closed, or the other side has sent nothing.
    Silent(Error),
    /// The other side has sent something that is no response, or this machine could not send the request.
    Failed(Error),
    /// With any status.
    Response(Response),
}

impl Client {
    /// Sends one request on a new connection. Call it in a task of [`Client::spawn`].
    pub async fn contact(&self, url: &str, request: Request, timeout: Duration) -> Contact {
        // What a timeout means at the current step.
        let mut on_timeout: fn(Error) -> Contact = Contact::LookupFailed;
        let exchange = async {
            let url = Url::parse(url)?;
            if !url.unix
                && let Err(error) = net::dial::lookup_host(&url.address).await
            {
                let contact = if net::dial::is_unknown_host(&error) {
                    Contact::UnknownHost
                } else {
                    Contact::LookupFailed
                };
                return Ok(contact(dial_error(&url, &error)));
            }

            on_timeout = Contact::Silent;
            let socket = match self.0.dialer.open_socket(&url).await {
                Ok(socket) => socket,
                Err(error) if is_closed_or_silent(&error) => {
                    return Ok(Contact::Silent(dial_error(&url, &error)));
                }
                Err(error) => return Err(dial_error(&url, &error)),
            };
            // The kernel accepts connections for a frozen process too, but only a running one completes a handshake.
            let stream = self.0.dialer.secure(&url, socket).await?;
            if url.secure {
                on_timeout = Contact::Failed;
            }

            let mut connection = Connection::over(stream).await?;
            let head = connection.requests.send_request(request.to(&url)?).await?;
            on_timeout = Contact::Failed;
            Response::read(head, timeout).await.map(Contact::Response)
        };
        let result: Option<Result<Contact>> = time::timeout(timeout, exchange).await.ok();
        match result {
            Some(result) => result.unwrap_or_else(Contact::Failed),
            None => on_timeout(Error::Timeout),
        }
    }
}
