//! One small object with conditional writes, for the record of a witness. It shares the backup's endpoints, credentials
//! and TLS, but has short timeouts and leaves retries to its caller.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, select};
use object_store::client::HttpConnector;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, PutMode, UpdateVersion};

use crate::backoff::{RetryPolicy, Transient, causes};
use crate::clock::Clock;
use crate::location::{Backend, Cloud, Location};
use crate::retrying_client::RetryingConnector;
use crate::settings::{Settings, error_code};
use crate::transport::Transport;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The first request also connects, and may have to fetch credentials.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Some stores accept one write a second for each object, and reject more with status 429.
const THROTTLE_BACKOFF: Duration = Duration::from_secs(1);
const MAX_THROTTLED_WRITES: usize = 3;
/// Enough for a response with credentials.
const MAX_RESPONSE_BYTES: u64 = 256 << 10;

/// The object that a bucket's [`Location`] names. Its calls need a tokio runtime.
pub struct ConditionalObject {
    location: Location,
    ca_flag: &'static str,
    ca_file: Option<PathBuf>,
    variables: Vec<(String, String)>,
    clock: Arc<dyn Clock>,
    /// Replaces the network in tests.
    transport: Option<Arc<dyn HttpConnector>>,
    connection: Mutex<Option<Arc<Connection>>>,
}

/// Why a request has failed. No text contains a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObjectError {
    /// A variable or a profile is invalid.
    Setting(String),
    /// The store rejects the credentials.
    Denied(String),
    /// The bucket or container does not exist.
    NoBucket(String),
    /// Any other failure. A write may have taken effect.
    Failed(String),
    /// The object is longer than the caller accepts.
    TooLong,
    /// The store did not name the object's version.
    NoVersion,
}

struct Connection {
    store: Box<dyn ObjectStore>,
    cloud: Cloud,
    path: Path,
    settings: Settings,
}

/// What a request has found or written.
enum Reply {
    Object { bytes: Vec<u8>, version: UpdateVersion },
    Nothing,
    TooLong,
    Throttled,
}

impl ConditionalObject {
    /// Does no I/O. `ca_flag` is the name of `ca_file` in messages.
    pub fn new(location: Location, ca_flag: &'static str, ca_file: Option<PathBuf>) -> ConditionalObject {
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let variables = std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect();
        let clock = crate::clock::system();
        let connection = Mutex::default();
        ConditionalObject { location, ca_flag, ca_file, variables, clock, transport: None, connection }
    }

    #[cfg(test)]
    pub(crate) fn simulated(
        self,
        variables: Vec<(String, String)>,
        clock: Arc<dyn Clock>,
        transport: Arc<dyn HttpConnector>,
    ) -> ConditionalObject {
        ConditionalObject { variables, clock, transport: Some(transport), ..self }
    }

    /// Returns the contents and the version, or `None` if there is no object.
    pub async fn read(&self, max_bytes: u64) -> Result<Option<(Vec<u8>, String)>, ObjectError> {
        let (connection, timeout) = self.connection()?;
        match self.send(&connection, timeout, Box::pin(connection.get(max_bytes))).await? {
            Reply::Object { bytes, version } => Ok(Some((bytes, connection.version(version)?))),
            Reply::TooLong => Err(ObjectError::TooLong),
            Reply::Nothing | Reply::Throttled => Ok(None),
        }
    }

    /// Writes if the object has the `expected` version, where `None` means that there is no object. Returns the new
    /// version, or `None` if the condition has failed.
    ///
    /// Only a write that the store has rejected as too frequent is repeated.
    pub async fn write(&self, bytes: &[u8], expected: Option<&str>) -> Result<Option<String>, ObjectError> {
        let (connection, timeout) = self.connection()?;
        for attempt in 0..MAX_THROTTLED_WRITES {
            if attempt > 0 {
                self.clock.sleep(THROTTLE_BACKOFF).await;
            }
            match self.send(&connection, timeout, Box::pin(connection.put(bytes, expected))).await? {
                Reply::Object { version, .. } => return connection.version(version).map(Some),
                Reply::Throttled => {}
                Reply::Nothing | Reply::TooLong => {
                    // MinIO closes the connection after a failed condition, and does not announce that.
                    *self.cached() = None;
                    return Ok(None);
                }
            }
        }
        Err(ObjectError::Failed("the store rejects writes as too frequent (status 429)".to_owned()))
    }

    /// Deletes the object, if there is one.
    pub async fn delete(&self) -> Result<(), ObjectError> {
        let (connection, timeout) = self.connection()?;
        self.send(&connection, timeout, Box::pin(connection.delete())).await.map(drop)
    }

    async fn send(
        &self,
        connection: &Connection,
        timeout: Duration,
        request: BoxFuture<'_, object_store::Result<Reply>>,
    ) -> Result<Reply, ObjectError> {
        let error = match select(request, self.clock.sleep(timeout)).await {
            Either::Left((Ok(reply), _)) => return Ok(reply),
            Either::Left((Err(error), _)) => {
                let why = connection.settings.describe(&error).replace("--backup-ca-file", self.ca_flag);
                match error {
                    object_store::Error::PermissionDenied { .. }
                    | object_store::Error::Unauthenticated { .. } => ObjectError::Denied(why),
                    _ if lacks_bucket(&error) => ObjectError::NoBucket(why),
                    _ => ObjectError::Failed(why),
                }
            }
            Either::Right(_) => ObjectError::Failed(format!("no response within {timeout:?}")),
        };
        // Other pooled connections may be dead too, and the keys or the CA may have been rotated.
        *self.cached() = None;
        Err(error)
    }

    /// Returns the client, and the timeout of a request with it.
    fn connection(&self) -> Result<(Arc<Connection>, Duration), ObjectError> {
        let mut cached = self.cached();
        if let Some(connection) = &*cached {
            return Ok((Arc::clone(connection), REQUEST_TIMEOUT));
        }
        let Backend::Bucket { cloud, bucket, prefix } = &self.location.backend else {
            return Err(ObjectError::Setting("a directory has no conditional writes".to_owned()));
        };
        let invalid = |error: crate::error::Error| ObjectError::Setting(error.to_string());
        let settings =
            Settings::of(*cloud, self.variables.iter().cloned()).with_profile().map_err(invalid)?;
        let by_variable = || settings.get("AWS_CA_BUNDLE").map(|file| ("AWS_CA_BUNDLE", PathBuf::from(file)));
        let ca_file = self.ca_file.clone().map(|file| (self.ca_flag, file)).or_else(by_variable);
        let transport = self.transport.clone().unwrap_or_else(|| Arc::new(Transport { ca_file }));
        let mut policy = RetryPolicy::new(Arc::clone(&self.clock), Duration::ZERO, |_| {});
        policy.max_response_bytes = MAX_RESPONSE_BYTES;
        let policy = Arc::new(policy);
        let store =
            settings.connect(*cloud, bucket, RetryingConnector { transport, policy }).map_err(invalid)?;
        let connection = Arc::new(Connection { store, cloud: *cloud, path: prefix.clone(), settings });
        *cached = Some(Arc::clone(&connection));
        Ok((connection, FIRST_REQUEST_TIMEOUT))
    }

    fn cached(&self) -> MutexGuard<'_, Option<Arc<Connection>>> {
        self.connection.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Connection {
    async fn get(&self, max_bytes: u64) -> object_store::Result<Reply> {
        let found = match self.store.get(&self.path).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(Reply::Nothing),
            found => found?,
        };
        if found.meta.size > max_bytes {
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
            // S3 reports a concurrent write with status 409, which the library calls `AlreadyExists`.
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
    fn version(&self, version: UpdateVersion) -> Result<String, ObjectError> {
        let name = if self.cloud == Cloud::Google { version.version } else { version.e_tag };
        let is_valid = |name: &String| !name.is_empty() && name.chars().all(|c| c.is_ascii_graphic());
        name.filter(is_valid).ok_or(ObjectError::NoVersion)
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
