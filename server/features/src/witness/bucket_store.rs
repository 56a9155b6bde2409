//! The record as an object in a bucket. It shares the backup's endpoints, credentials and TLS, but has short timeouts
//! and leaves retries to its caller.

use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::threads::lock;
use futures_util::future::{BoxFuture, Either, select};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt as _, PutMode, UpdateVersion};

use crate::backup::backoff::{RetryPolicy, Transient, causes};
use crate::backup::clock::Clock;
use crate::backup::location::{Backend, Cloud, Location};
use crate::backup::retrying_client::RetryingConnector;
use crate::backup::settings::{Settings, environment, error_code};
use crate::backup::transport::Transport;
use crate::witness::document::MAX_BYTES;
use crate::witness::problem::{Problem, printable};
use crate::witness::{Store, Stored};

const CA_FLAG: &str = "--witness-cacert";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The first request also connects, and may have to fetch credentials.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Some stores accept one write a second for each object, and reject more with status 429.
const THROTTLE_BACKOFF: Duration = Duration::from_secs(1);
/// S3 may reject all of several concurrent writes with status 409. Each waits a random part of this, which doubles.
const CONFLICT_BACKOFF: Duration = Duration::from_millis(250);
const MAX_WRITE_RETRIES: u32 = 4;
/// Enough for a response with credentials.
const MAX_RESPONSE_BYTES: u64 = 256 << 10;

/// The object that a bucket's [`Location`] names. Its calls need a tokio runtime.
pub(crate) struct BucketStore {
    location: Location,
    ca_file: Option<PathBuf>,
    variables: Vec<(String, String)>,
    clock: Arc<dyn Clock>,
    /// Replaces the network in tests.
    transport: Option<Arc<dyn HttpConnector>>,
    connection: Mutex<Option<Arc<Connection>>>,
}

struct Connection {
    store: Box<dyn ObjectStore>,
    cloud: Cloud,
    path: Path,
    settings: Settings,
    /// That of its [`Pools`], and the last one that has got a response.
    generation: Arc<AtomicU64>,
    served_generation: AtomicU64,
}

/// What a request has found or written.
enum Reply {
    Object { bytes: Vec<u8>, version: UpdateVersion },
    Nothing,
    TooLong,
    Throttled,
    Conflict,
}

impl BucketStore {
    /// Does no I/O.
    pub(crate) fn new(location: Location, ca_file: Option<PathBuf>) -> BucketStore {
        let (variables, clock) = (environment().collect(), crate::backup::clock::system());
        BucketStore { location, ca_file, variables, clock, transport: None, connection: Mutex::default() }
    }

    #[cfg(test)]
    pub(crate) fn simulated(
        self,
        variables: Vec<(String, String)>,
        clock: Arc<dyn Clock>,
        transport: Arc<dyn HttpConnector>,
    ) -> BucketStore {
        BucketStore { variables, clock, transport: Some(transport), ..self }
    }

    async fn send(
        &self,
        connection: &Connection,
        request: BoxFuture<'_, object_store::Result<Reply>>,
    ) -> Result<Reply, Problem> {
        let generation = connection.generation.load(Ordering::Relaxed);
        let is_connected = connection.served_generation.load(Ordering::Relaxed) == generation;
        let timeout = if is_connected { REQUEST_TIMEOUT } else { FIRST_REQUEST_TIMEOUT };
        let error = match select(request, self.clock.sleep(timeout)).await {
            Either::Left((Ok(reply), _)) => {
                connection.served_generation.store(generation, Ordering::Relaxed);
                return Ok(reply);
            }
            Either::Left((Err(error), _)) => {
                // The keys may have been rotated. S3 reports an expired token with status 400.
                if !causes(&error).any(|cause| cause.is::<Transient>()) {
                    *lock(&self.connection) = None;
                }
                let why =
                    printable(&connection.settings.describe(&error).replace("--backup-ca-file", CA_FLAG));
                match error {
                    object_store::Error::PermissionDenied { .. }
                    | object_store::Error::Unauthenticated { .. } => Problem::Denied(why),
                    _ if lacks_bucket(&error) => Problem::NoBucket(why),
                    _ => Problem::Unreachable(why),
                }
            }
            Either::Right(_) => Problem::Unreachable(format!("no response within {timeout:?}")),
        };
        // Other pooled connections may be dead too.
        connection.generation.fetch_add(1, Ordering::Relaxed);
        Err(error)
    }

    fn connection(&self) -> Result<Arc<Connection>, Problem> {
        let mut cached = lock(&self.connection);
        if let Some(connection) = &*cached {
            return Ok(Arc::clone(connection));
        }
        let Backend::Bucket { cloud, bucket, prefix } = &self.location.backend else {
            return Err(Problem::Invalid("a directory has no conditional writes".to_owned()));
        };
        let invalid = |error: crate::backup::Error| Problem::Invalid(printable(&error.to_string()));
        let settings =
            Settings::of(*cloud, self.variables.iter().cloned()).with_profile().map_err(invalid)?;
        let ca_file = settings.ca_file(CA_FLAG, self.ca_file.clone());
        let transport = self.transport.clone().unwrap_or_else(|| Arc::new(Transport { ca_file }));
        let (generation, served_generation) = (Arc::default(), AtomicU64::new(u64::MAX));
        let transport = Arc::new(Pools { transport, generation: Arc::clone(&generation) });
        let mut policy = RetryPolicy::new(Arc::clone(&self.clock), Duration::ZERO, |_| {});
        policy.max_response_bytes = MAX_RESPONSE_BYTES;
        let policy = Arc::new(policy);
        let store =
            settings.connect(*cloud, bucket, RetryingConnector { transport, policy }).map_err(invalid)?;
        let (cloud, path) = (*cloud, prefix.clone());
        let connection = Connection { store, cloud, path, settings, generation, served_generation };
        Ok(Arc::clone(cached.insert(Arc::new(connection))))
    }
}

#[async_trait::async_trait]
impl Store for BucketStore {
    async fn read(&self) -> Result<Option<Stored>, Problem> {
        let connection = self.connection()?;
        match self.send(&connection, Box::pin(connection.get())).await? {
            Reply::Object { bytes, version } => {
                Ok(Some(Stored { bytes, version: connection.version(version)? }))
            }
            Reply::TooLong => Err(Problem::Malformed("it is too long".to_owned())),
            Reply::Nothing | Reply::Throttled | Reply::Conflict => Ok(None),
        }
    }

    /// Only a write that the store has rejected as too frequent or as concurrent is repeated.
    async fn write(&self, bytes: &[u8], expected: Option<&Stored>) -> Result<Option<String>, Problem> {
        let connection = self.connection()?;
        let (expected, mut retries) = (expected.map(|stored| stored.version.as_str()), 0);
        loop {
            let (backoff, why) =
                match self.send(&connection, Box::pin(connection.put(bytes, expected))).await? {
                    Reply::Object { version, .. } => return connection.version(version).map(Some),
                    Reply::Throttled => (THROTTLE_BACKOFF, "too frequent (status 429)"),
                    Reply::Conflict => {
                        let jitter = u32::from(RandomState::new().hash_one(()) as u8);
                        (CONFLICT_BACKOFF * (jitter << retries) / 256, "conflicting (status 409)")
                    }
                    Reply::Nothing | Reply::TooLong => {
                        // MinIO closes the connection after a failed condition, and does not announce that.
                        connection.generation.fetch_add(1, Ordering::Relaxed);
                        return Ok(None);
                    }
                };
            if retries == MAX_WRITE_RETRIES {
                return Err(Problem::Unreachable(format!("the store rejects writes as {why}")));
            }
            retries += 1;
            self.clock.sleep(backoff).await;
        }
    }

    async fn delete(&self) -> Result<(), Problem> {
        let connection = self.connection()?;
        self.send(&connection, Box::pin(connection.delete())).await.map(drop)
    }
}

impl Connection {
    async fn get(&self) -> object_store::Result<Reply> {
        let found = match self.store.get(&self.path).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(Reply::Nothing),
            found => found?,
        };
        if found.meta.size > MAX_BYTES as u64 {
            return Ok(Reply::TooLong);
        }
        let version = UpdateVersion { e_tag: found.meta.e_tag.clone(), version: found.meta.version.clone() };
        Ok(Reply::Object { bytes: found.bytes().await?.to_vec(), version })
    }

    async fn put(&self, bytes: &[u8], expected: Option<&str>) -> object_store::Result<Reply> {
        // Each cloud reads only its own field.
        let mode = match expected.map(str::to_owned) {
            None => PutMode::Create,
            version => PutMode::Update(UpdateVersion { e_tag: version.clone(), version }),
        };
        match self.store.put_opts(&self.path, bytes.to_vec().into(), mode.into()).await {
            Ok(written) => Ok(Reply::Object { bytes: Vec::new(), version: written.into() }),
            // This is status 409, or wraps the failed condition of a creation. For that, Azure itself uses 409.
            Err(object_store::Error::AlreadyExists { source, .. })
                if expected.is_some() || (self.cloud == Cloud::S3 && !source.is::<object_store::Error>()) =>
            {
                Ok(Reply::Conflict)
            }
            Err(object_store::Error::Precondition { .. } | object_store::Error::AlreadyExists { .. }) => {
                Ok(Reply::Nothing)
            }
            Err(error) if is_throttled(&error) => Ok(Reply::Throttled),
            Err(error) => Err(error),
        }
    }

    async fn delete(&self) -> object_store::Result<Reply> {
        match self.store.delete(&self.path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(Reply::Nothing),
            Err(error) => Err(error),
        }
    }

    /// The name that this cloud's conditions use. It must fit into a header.
    fn version(&self, version: UpdateVersion) -> Result<String, Problem> {
        let name = if self.cloud == Cloud::Google { version.version } else { version.e_tag };
        let is_valid = |name: &String| !name.is_empty() && name.chars().all(|c| c.is_ascii_graphic());
        name.filter(is_valid).ok_or(Problem::IgnoresConditions("its objects have no ETag or generation"))
    }
}

/// The library quotes the store's error document.
fn lacks_bucket(error: &object_store::Error) -> bool {
    causes(error)
        .any(|cause| matches!(error_code(&cause.to_string()), Some("NoSuchBucket" | "ContainerNotFound")))
}

fn is_throttled(error: &object_store::Error) -> bool {
    let failure = causes(error).find_map(|cause| cause.downcast_ref::<Transient>());
    failure.is_some_and(|failure| failure.is_throttled)
}

/// Closes the connections of a store's client without replacing that client, which holds the fetched credentials.
#[derive(Clone, Debug)]
struct Pools {
    transport: Arc<dyn HttpConnector>,
    /// After this is raised, requests use new connections.
    generation: Arc<AtomicU64>,
}

#[derive(Debug)]
struct Pool {
    pools: Pools,
    options: ClientOptions,
    client: Mutex<(HttpClient, u64)>,
}

impl HttpConnector for Pools {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = Mutex::new((self.transport.connect(options)?, 0));
        Ok(HttpClient::new(Pool { pools: self.clone(), options: options.clone(), client }))
    }
}

#[async_trait::async_trait]
impl HttpService for Pool {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let generation = self.pools.generation.load(Ordering::Relaxed);
        let client = {
            let mut current = lock(&self.client);
            if current.1 != generation {
                let new = self.pools.transport.connect(&self.options);
                *current = (new.map_err(|why| HttpError::new(HttpErrorKind::Connect, why))?, generation);
            }
            current.0.clone()
        };
        client.execute(request).await
    }
}
