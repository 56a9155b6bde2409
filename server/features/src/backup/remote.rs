//! Blocking access to the directory or object store.

use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use base::files;
use base::threads::lock;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, future, stream};
use object_store::client::HttpConnector;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt as _};
use tokio::runtime::{Builder, Runtime};

use crate::backup::backoff::{RetryPolicy, Transient, causes};
use crate::backup::location::{Backend, Location};
use crate::backup::object::{self, Key};
use crate::backup::point::Time;
use crate::backup::retrying_client::RetryingConnector;
use crate::backup::settings::{Settings, environment};
use crate::backup::transport::Transport;
use crate::backup::{Error, Result};

/// Backoff before the second and third attempt in a directory. Buckets have theirs in `backoff.rs`.
const DIRECTORY_BACKOFFS: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(500)];
/// The most that S3 deletes in one request.
const DELETE_BATCH: usize = 1000;
/// How often a request that may be abandoned checks for that.
const ABANDON_CHECK_INTERVAL: Duration = Duration::from_millis(100);

type Condition = Arc<dyn Fn() -> bool + Send + Sync>;

/// Finishes the objects that it writes, and verifies those that it reads.
pub(crate) struct Remote {
    pub(crate) location: Location,
    /// The keys with these prefixes are not compressed.
    pub(crate) secret_prefixes: Vec<Vec<u8>>,
    key: Option<Key>,
    settings: Settings,
    policy: Arc<RetryPolicy>,
    /// Replaces the network in tests.
    transport: Option<Arc<dyn HttpConnector>>,
    connection: Mutex<Option<Arc<Connection>>>,
    /// The name of the last write, if it failed. The object may exist nevertheless.
    failed_write: Mutex<Option<String>>,
    runtime: Runtime,
    /// Files are accessed on the calling thread, which the library does outside of a runtime.
    is_inline: bool,
    abandons_if: Mutex<Option<Condition>>,
}

/// An entry of a listing.
pub(crate) struct StoredObject {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    /// By the store's clock.
    pub(crate) modified: Time,
}

struct Connection {
    store: Box<dyn ObjectStore>,
    /// Including those from a profile.
    settings: Settings,
}

impl Remote {
    /// Does no I/O on the location.
    pub(crate) fn new(location: Location, key: Option<Key>, policy: RetryPolicy) -> Result<Remote> {
        Remote::with_environment(location, key, policy, environment(), None)
    }

    pub(crate) fn with_environment(
        location: Location,
        key: Option<Key>,
        policy: RetryPolicy,
        variables: impl Iterator<Item = (String, String)>,
        transport: Option<Arc<dyn HttpConnector>>,
    ) -> Result<Remote> {
        let settings = match &location.backend {
            Backend::Directory(_) => Settings::default(),
            Backend::Bucket { cloud, .. } => Settings::of(*cloud, variables),
        };
        let remote = Remote {
            location,
            secret_prefixes: Vec::new(),
            key,
            settings,
            policy: Arc::new(policy),
            transport,
            connection: Mutex::default(),
            failed_write: Mutex::default(),
            is_inline: false,
            abandons_if: Mutex::default(),
            runtime: Builder::new_current_thread()
                .thread_name(base::threads::Kind::Backup.name())
                .enable_all()
                .build()?,
        };
        // A profile's files may appear later, so their errors belong to the requests.
        if !remote.settings.selects_profile() {
            remote.connection()?;
        }
        Ok(remote)
    }

    /// For a member: the runtime would abort the process if it could not start a thread for a file.
    pub(crate) fn without_threads(self) -> Remote {
        Remote { is_inline: self.location.directory().is_some(), ..self }
    }

    /// The requests of `work` fail as soon as `condition` holds, also those that are in progress.
    pub(crate) fn abandoning_if<T>(
        &self,
        condition: impl Fn() -> bool + Send + Sync + 'static,
        work: impl FnOnce() -> T,
    ) -> T {
        *lock(&self.abandons_if) = Some(Arc::new(condition));
        let result = work();
        *lock(&self.abandons_if) = None;
        result
    }

    /// Like [`Remote::abandoning_if`], for all later requests.
    pub(crate) fn abandoned_if(self, condition: impl Fn() -> bool + Send + Sync + 'static) -> Remote {
        *lock(&self.abandons_if) = Some(Arc::new(condition));
        self
    }

    fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let mut output = None;
        self.run(pin!(async { output = Some(future.await) }));
        output.expect("the future has ended")
    }

    /// It is not generic, so that the runtime's scheduler is compiled once.
    fn run(&self, mut future: Pin<&mut (dyn Future<Output = ()> + '_)>) {
        if !self.is_inline {
            return self.runtime.block_on(future);
        }
        // It waits for nothing, but may yield.
        while future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {}
    }

    async fn unless_abandoned<T>(&self, request: impl Future<Output = T>) -> Option<T> {
        let (mut request, condition) = (pin!(request), lock(&self.abandons_if).clone());
        let mut timer =
            (condition.is_some() && !self.is_inline).then(|| tokio::time::interval(ABANDON_CHECK_INTERVAL));
        future::poll_fn(|context| {
            while timer.as_mut().is_some_and(|timer| timer.poll_tick(context).is_ready()) {}
            match &condition {
                Some(holds) if holds() => Poll::Ready(None),
                _ => request.as_mut().poll(context).map(Some),
            }
        })
        .await
    }

    /// Creates the directory with owner-only permissions. The operator must create buckets.
    pub(crate) fn create_directory(&self) -> Result<()> {
        let make = |directory| files::create_dirs_on(&files::OsDisk, directory);
        self.location.directory().map_or(Ok(()), make).map_err(|error| self.failed("make", "", &error))
    }

    /// Returns the stored size. A retry does not write an object that an earlier attempt has stored.
    /// The `secrets`, which ascend, are the parts of `contents` that must not be compressed.
    pub(crate) fn put(&self, name: &str, contents: &[u8], secrets: &[Range<usize>]) -> Result<u64> {
        let stored = Bytes::from(object::finish(name, contents, secrets, self.key.as_ref())?);
        let attempt = async |store: &dyn ObjectStore| {
            let is_retry = lock(&self.failed_write).replace(name.to_owned()).is_some_and(|last| last == name);
            if is_retry && if_found(store.get(&name.into()).await)?.is_some() {
                return Ok(());
            }
            match self.location.directory() {
                Some(directory) => write_private(&directory.join(name), &stored).map_err(|error| {
                    object_store::Error::Generic { store: "directory", source: error.into() }
                }),
                None => store.put(&name.into(), stored.clone().into()).await.map(drop),
            }
        };
        self.request("write", name, async |store| {
            let mut backoff = self.policy.backoff();
            loop {
                let Err(error) = attempt(store).await else { return Ok(()) };
                let failure = causes(&error).find_map(|cause| cause.downcast_ref::<Transient>()).cloned();
                let Some(failure) = failure else { return Err(error) };
                if !backoff.wait(&failure, self.policy.period).await {
                    return Err(error);
                }
            }
        })?;
        *lock(&self.failed_write) = None;
        Ok(stored.len() as u64)
    }

    pub(crate) fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let stored = self.block_on(self.fetch(name))?;
        stored.map(|stored| object::open(name, &stored, self.key.as_ref())).transpose()
    }

    pub(crate) fn get_existing(&self, name: &str) -> Result<Vec<u8>> {
        self.get(name)?.ok_or_else(|| Error::object(name, "is missing"))
    }

    pub(crate) fn has_key(&self) -> bool {
        self.key.is_some()
    }

    /// Whether the object exists and was written with a different key. Having no key counts as a key.
    pub(crate) fn is_of_other_key(&self, name: &str) -> Result<bool> {
        let id = self.block_on(self.fetch(name))?.and_then(|stored| object::key_id(&stored));
        Ok(id.is_some_and(|id| id != self.key.as_ref().map_or(0, Key::id)))
    }

    /// Fetches concurrently, and decodes one object at a time.
    pub(crate) fn get_all(&self, names: &[String]) -> impl Iterator<Item = Result<Vec<u8>>> {
        let fetched = self.block_on(future::join_all(names.iter().map(|name| self.fetch(name))));
        names.iter().zip(fetched).map(|(name, stored)| {
            object::open(name, &stored?.ok_or_else(|| Error::object(name, "is missing"))?, self.key.as_ref())
        })
    }

    pub(crate) fn directories(&self) -> Result<Vec<String>> {
        let listed = self.request("list", "", async |store| store.list_with_delimiter(None).await)?;
        Ok(listed.common_prefixes.into_iter().map(String::from).collect())
    }

    /// The objects under `directory` in any order. Those up to the name `after` may be left out.
    pub(crate) fn list(&self, directory: &str, after: Option<&str>) -> Result<Vec<StoredObject>> {
        self.request("list", directory, async |store| {
            let objects = match after {
                Some(after) => store.list_with_offset(Some(&directory.into()), &after.into()),
                None => store.list(Some(&directory.into())),
            };
            objects.map_ok(StoredObject::from).try_collect().await
        })
    }

    /// Returns the number of deleted objects, and the first error. Continues after a batch that was rejected in part.
    pub(crate) fn delete(&self, names: &[String]) -> (usize, Result<()>) {
        let (mut deleted, mut result) = (0, Ok(()));
        for batch in names.chunks(DELETE_BATCH) {
            let in_batch = std::cell::Cell::new(0);
            result = result.and(self.request("delete", &batch[0], async |store| {
                let paths: Vec<_> = batch.iter().map(|name| Ok(Path::from(name.as_str()))).collect();
                let results: Vec<_> =
                    store.delete_stream(stream::iter(paths).boxed()).map(if_found).collect().await;
                in_batch.set(results.iter().flatten().count());
                results.into_iter().try_for_each(|result| result.map(drop))
            }));
            deleted += in_batch.get();
            if result.is_err() && in_batch.get() == 0 {
                break;
            }
        }
        (deleted, result)
    }

    async fn fetch(&self, name: &str) -> Result<Option<Bytes>> {
        let request = async |store: &dyn ObjectStore| match if_found(store.get(&name.into()).await)? {
            None => Ok(Ok(None)),
            Some(found) if found.meta.size > object::MAX_OBJECT_BYTES => {
                Ok(Err(Error::object(name, "is larger than any backup object")))
            }
            Some(found) => Ok(Ok(Some(found.bytes().await?))),
        };
        self.send("read", name, request).await?
    }

    fn request<T>(
        &self,
        action: &'static str,
        name: &str,
        request: impl AsyncFn(&dyn ObjectStore) -> object_store::Result<T>,
    ) -> Result<T> {
        self.block_on(self.send(action, name, request))
    }

    async fn send<T>(
        &self,
        action: &'static str,
        name: &str,
        request: impl AsyncFn(&dyn ObjectStore) -> object_store::Result<T>,
    ) -> Result<T> {
        let (connection, directory) = (self.connection()?, self.location.directory());
        let mut backoffs = DIRECTORY_BACKOFFS.into_iter().filter(|_| directory.is_some());
        loop {
            // If the volume is unmounted, the library would recreate the directory on the underlying disk.
            if let Some(Err(error)) = directory.map(std::fs::read_dir) {
                return Err(self.failed("open", "", &error));
            }
            let Some(result) = self.unless_abandoned(request(&*connection.store)).await else {
                let error = std::io::Error::other("abandoned for a defragmentation");
                return Err(self.failed(action, name, &error));
            };
            match (result, backoffs.next()) {
                (Ok(response), _) => return Ok(response),
                (Err(_), Some(backoff)) => self.sleep(backoff).await,
                (Err(error), None) => {
                    // The keys or the CA may have been rotated, so read their files again.
                    if self.settings.selects_profile() || self.ca_file(&connection.settings).is_some() {
                        *lock(&self.connection) = None;
                    }
                    let name = format!("{}/{name}", self.location);
                    return Err(Error::Remote { action, name, reason: connection.settings.describe(&error) });
                }
            }
        }
    }

    async fn sleep(&self, duration: Duration) {
        // A timer must be created within the runtime.
        let sleep = async { self.policy.clock.sleep(duration).await };
        if self.is_inline { self.runtime.block_on(sleep) } else { sleep.await }
    }

    fn connection(&self) -> Result<Arc<Connection>> {
        let mut cached = lock(&self.connection);
        if let Some(connection) = &*cached {
            return Ok(Arc::clone(connection));
        }
        let settings = self.settings.with_profile()?;
        let store: Box<dyn ObjectStore> = match &self.location.backend {
            Backend::Directory(directory) => {
                let prefix =
                    Path::from_absolute_path(directory).map_err(|error| Error::Setting(error.to_string()))?;
                Box::new(PrefixStore::new(LocalFileSystem::new().with_fsync(true), prefix))
            }
            Backend::Bucket { cloud, bucket, prefix } => {
                let network = || Arc::new(Transport { ca_file: self.ca_file(&settings) }) as _;
                let (transport, policy) =
                    (self.transport.clone().unwrap_or_else(network), Arc::clone(&self.policy));
                let store = settings.connect(*cloud, bucket, RetryingConnector { transport, policy })?;
                Box::new(PrefixStore::new(store, prefix.clone()))
            }
        };
        Ok(Arc::clone(cached.insert(Arc::new(Connection { store, settings }))))
    }

    fn ca_file(&self, settings: &Settings) -> Option<(&'static str, PathBuf)> {
        settings.ca_file("--backup-ca-file", self.location.ca_file.clone())
    }

    fn failed(&self, action: &'static str, name: &str, error: &dyn std::error::Error) -> Error {
        let name = format!("{}/{name}", self.location);
        Error::Remote { action, name, reason: self.settings.describe(error) }
    }
}

impl Location {
    /// Lists the backup's histories with the credentials of the environment, and changes nothing. Returns false if a
    /// bucket has not responded within `timeout`.
    pub fn check_access(&self, timeout: Duration) -> Result<bool> {
        let policy = RetryPolicy::new(crate::backup::clock::system(), timeout / 4, |_| {});
        let remote = Remote::new(self.clone(), None, policy)?.without_threads();
        if remote.is_inline {
            return remote.directories().map(|_| true);
        }
        let list = remote.send("list", "", async |store| store.list_with_delimiter(None).await);
        match remote.block_on(async { tokio::time::timeout(timeout, list).await }) {
            Ok(listed) => listed.map(|_| true),
            Err(_) => Ok(false),
        }
    }
}

impl From<ObjectMeta> for StoredObject {
    fn from(object: ObjectMeta) -> StoredObject {
        let modified = Time(object.last_modified.timestamp_micros());
        StoredObject { name: object.location.into(), bytes: object.size, modified }
    }
}

/// Writes an object as `LocalFileSystem` does, which cannot set the modes of its files and directories.
fn write_private(path: &std::path::Path, contents: &[u8]) -> std::io::Result<()> {
    if let Some(missing) = path.parent().filter(|parent| !parent.is_dir()) {
        files::create_dirs_on(&files::OsDisk, missing)?;
    }
    // Listings leave out such names. Another member may write the same object at the same time.
    let temporary = PathBuf::from(format!("{}#{}", path.display(), RandomState::new().hash_one(path)));
    files::create_synced(&temporary, contents)
        .and_then(|()| files::rename_synced(&temporary, path))
        .inspect_err(|_| _ = std::fs::remove_file(&temporary))
}

fn if_found<T>(result: object_store::Result<T>) -> object_store::Result<Option<T>> {
    match result {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        other => other.map(Some),
    }
}
