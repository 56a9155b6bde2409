//! Plain requests to peer URLs, and the thread on which everything between members runs.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use bytes::Bytes;
use http::{HeaderMap, Method, Response};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use crate::body::{self, Outgoing};
use crate::dial::{Connection, Dialer, Dialing};
use crate::url::Url;
use crate::{Error, headers, lock};

/// etcd closes a connection that was silent for 5 s; a request must not cross that.
pub(crate) const IDLE: Duration = Duration::from_secs(4);

/// Requests under way to one URL; further ones wait.
const REQUESTS_MAX: usize = 1024;

/// The largest answer is the list of a lease's keys.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// Of a refusal, for the log.
const TEXT_BYTES_MAX: usize = 256;

/// What to ask a peer.
#[derive(Clone, Debug)]
pub struct Request {
    method: Method,
    path: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
}

impl Request {
    /// `GET`, which in this protocol may have a body.
    pub fn get(path: impl Into<String>) -> Request {
        Request { method: Method::GET, path: path.into(), headers: Vec::new(), body: Bytes::new() }
    }

    /// `POST`.
    pub fn post(path: impl Into<String>) -> Request {
        Request { method: Method::POST, ..Request::get(path) }
    }

    /// With this header, in place of an earlier one of its name.
    pub fn header(mut self, name: &'static str, value: &str) -> Request {
        self.headers.retain(|(known, _)| !known.eq_ignore_ascii_case(name));
        self.headers.push((name, value.to_owned()));
        self
    }

    /// With this body.
    pub fn body(self, body: impl Into<Bytes>) -> Request {
        Request { body: body.into(), ..self }
    }

    pub(crate) fn to(self, url: &Url) -> Result<http::Request<Outgoing>, Error> {
        let head =
            http::Request::builder().method(self.method).uri(self.path).header("host", url.authority());
        let head = self.headers.into_iter().fold(head, |head, (name, value)| head.header(name, value));
        head.body(Either::Left(Full::new(self.body))).map_err(|error| Error::Invalid(error.to_string()))
    }
}

/// What a peer answered. Redirections are not followed.
#[derive(Clone, Debug)]
pub struct Answer {
    /// For example 200.
    pub status: u16,
    /// All of it.
    pub body: Bytes,
    headers: HeaderMap,
}

impl Answer {
    /// The first header of that name, whatever its case.
    pub fn header(&self, name: &str) -> Option<&str> {
        headers::text(&self.headers, name)
    }

    /// The cluster that the peer says it belongs to.
    pub fn cluster_id(&self) -> Option<u64> {
        headers::id(&self.headers, headers::CLUSTER)
    }

    pub(crate) async fn read(response: Response<Incoming>, patience: Duration) -> Result<Answer, Error> {
        let (head, body) = response.into_parts();
        let body = body::whole(body, ANSWER_BYTES_MAX, patience).await?;
        Ok(Answer { status: head.status.as_u16(), body, headers: head.headers })
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body[..self.body.len().min(TEXT_BYTES_MAX)]).trim().to_owned()
    }
}

/// Asks peers. Cheap to clone; its thread ends with the last clone.
#[derive(Clone)]
pub struct Client(Arc<Inner>);

struct Inner {
    runtime: Handle,
    dialer: Dialer,
    pools: Mutex<HashMap<Url, Arc<Pool>>>,
    _running: oneshot::Sender<()>,
}

/// The connections to one URL.
struct Pool {
    idle: Mutex<Vec<(Instant, Connection)>>,
    turns: Semaphore,
}

impl Pool {
    /// Closes those that can't be trusted to be open; whether any are left.
    fn weed(&self) -> bool {
        let mut idle = lock(&self.idle);
        idle.retain(|(since, connection)| since.elapsed() < IDLE && connection.requests.is_ready());
        !idle.is_empty()
    }
}

impl Client {
    /// Starts the thread.
    pub fn start(dialing: Dialing) -> io::Result<Client> {
        let runtime =
            Builder::new_current_thread().enable_io().enable_time().thread_name("graven-peer-io").build()?;
        let (handle, (_running, ended)) = (runtime.handle().clone(), oneshot::channel::<()>());
        thread::Builder::new().name("graven-peers".to_owned()).spawn(move || {
            let _ = runtime.block_on(ended);
            runtime.shutdown_background();
        })?;
        Ok(Client(Arc::new(Inner {
            runtime: handle,
            dialer: Dialer::new(dialing),
            pools: Mutex::default(),
            _running,
        })))
    }

    /// Asks once, from any runtime. `patience` is for all of it, dialing included.
    pub async fn ask(&self, url: &str, request: Request, patience: Duration) -> Result<Answer, Error> {
        self.ask_at(Url::parse(url)?, request, patience).await
    }

    pub(crate) async fn ask_at(
        &self,
        url: Url,
        request: Request,
        patience: Duration,
    ) -> Result<Answer, Error> {
        // In a set, so that it ends when its caller gives up.
        let mut asking = JoinSet::new();
        asking.spawn_on(self.clone().in_turn(url, request, patience), self.runtime());
        asking.join_next().await.and_then(Result::ok).ok_or(Error::Stopped)?
    }

    /// As [`Client::ask`], for a thread that may wait.
    pub fn ask_blocking(&self, url: &str, request: Request, patience: Duration) -> Result<Answer, Error> {
        self.wait_for(self.clone().in_turn(Url::parse(url)?, request, patience))?
    }

    /// Runs a task on the thread that carries raft's messages: it must never block.
    pub fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.runtime().spawn(task)
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    pub(crate) fn wait_for<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Error> {
        let (tell, told) = std::sync::mpsc::channel();
        self.spawn(async move { tell.send(task.await).is_ok() });
        told.recv().map_err(|_| Error::Stopped)
    }

    /// A connection that nobody else uses.
    pub(crate) async fn dial(&self, url: &Url) -> Result<Connection, Error> {
        self.0.dialer.dial(url).await
    }

    async fn in_turn(self, url: Url, request: Request, patience: Duration) -> Result<Answer, Error> {
        let pool = self.pool(&url);
        let asking = async {
            let _turn = pool.turns.acquire().await;
            self.at_once(&url, request, patience).await
        };
        timeout(patience, asking).await?
    }

    /// Asks without waiting for other requests.
    pub(crate) async fn at_once(
        &self,
        url: &Url,
        request: Request,
        patience: Duration,
    ) -> Result<Answer, Error> {
        let (request, pool) = (request.to(url)?, self.pool(url));
        let idle = lock(&pool.idle).pop();
        let asking = async {
            let mut connection = match idle {
                Some((_, connection)) => connection,
                None => self.dial(url).await?,
            };
            let answer = Answer::read(connection.requests.send_request(request).await?, patience).await?;
            if connection.requests.ready().await.is_ok() {
                lock(&pool.idle).push((Instant::now(), connection));
            }
            Ok(answer)
        };
        timeout(patience, asking).await?
    }

    fn pool(&self, url: &Url) -> Arc<Pool> {
        let mut pools = lock(&self.0.pools);
        pools.retain(|_, pool| pool.weed() || Arc::strong_count(pool) > 1);
        let new = || Arc::new(Pool { idle: Mutex::default(), turns: Semaphore::new(REQUESTS_MAX) });
        Arc::clone(pools.entry(url.clone()).or_insert_with(new))
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}
