//! Blocking access to the directory or object store.

use std::os::unix::fs::DirBuilderExt as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, future, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt as _};
use tokio::runtime::{Builder, Runtime};

use crate::error::{Error, Result};
use crate::key::Key;
use crate::location::{Backend, Location};
use crate::object;
use crate::settings::Settings;

/// Backoff before the second and third attempt. Each attempt has the library's 30 s timeout.
const RETRY_BACKOFFS: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(500)];

/// Seals the objects that it writes, and verifies those that it reads.
pub(crate) struct Remote {
    pub(crate) location: Location,
    key: Option<Key>,
    settings: Settings,
    store: Arc<dyn ObjectStore>,
    runtime: Runtime,
}

impl Remote {
    /// Does no I/O on the location.
    pub(crate) fn new(location: Location, key: Option<Key>) -> Result<Remote> {
        let (settings, store, prefix) = match &location.backend {
            Backend::Directory(directory) => {
                let store: Box<dyn ObjectStore> = Box::new(LocalFileSystem::new().with_fsync(true));
                let prefix =
                    Path::from_absolute_path(directory).map_err(|error| Error::Setting(error.to_string()))?;
                (Settings::default(), store, prefix)
            }
            Backend::Bucket { cloud, bucket, prefix } => {
                let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
                let settings =
                    Settings::of(*cloud, std::env::vars_os().map(|(name, value)| (text(name), text(value))));
                let store = settings.connect(*cloud, bucket)?;
                (settings, store, prefix.clone())
            }
        };
        let runtime = Builder::new_current_thread().thread_name("graven-backup-io").enable_all().build()?;
        Ok(Remote { location, key, settings, store: Arc::new(PrefixStore::new(store, prefix)), runtime })
    }

    /// Creates the directory with owner-only permissions. The operator must create buckets.
    pub(crate) fn create_directory(&self) -> Result<()> {
        let make = |directory| std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory);
        self.location.directory().map_or(Ok(()), make).map_err(|error| self.failed("make", "", &error))
    }

    /// Returns the stored size.
    pub(crate) fn put(&self, name: &str, contents: &[u8]) -> Result<u64> {
        let sealed = Bytes::from(object::seal(name, contents, self.key.as_ref())?);
        self.request("write", name, async || self.store.put(&name.into(), sealed.clone().into()).await)?;
        Ok(sealed.len() as u64)
    }

    pub(crate) fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let sealed = self.runtime.block_on(self.fetch(name))?;
        sealed.map(|sealed| object::open(name, &sealed, self.key.as_ref())).transpose()
    }

    pub(crate) fn has_key(&self) -> bool {
        self.key.is_some()
    }

    /// Whether the object exists and was written with a different key. Having no key counts as a key.
    pub(crate) fn is_of_other_key(&self, name: &str) -> Result<bool> {
        let id = self.runtime.block_on(self.fetch(name))?.and_then(|sealed| object::key_id(&sealed));
        Ok(id.is_some_and(|id| id != self.key.as_ref().map_or(0, Key::id)))
    }

    /// Fetches concurrently, and decodes one object at a time.
    pub(crate) fn get_all(&self, names: &[String]) -> impl Iterator<Item = Result<Vec<u8>>> {
        let fetched = self.runtime.block_on(future::join_all(names.iter().map(|name| self.fetch(name))));
        names.iter().zip(fetched).map(|(name, sealed)| {
            object::open(name, &sealed?.ok_or_else(|| Error::object(name, "is missing"))?, self.key.as_ref())
        })
    }

    pub(crate) fn directories(&self) -> Result<Vec<String>> {
        let listed = self.request("list", "", async || self.store.list_with_delimiter(None).await)?;
        Ok(listed.common_prefixes.into_iter().map(String::from).collect())
    }

    /// Maps the name and size of every object under `directory` through `read`.
    pub(crate) fn list<T>(&self, directory: &str, read: impl Fn(&str, u64) -> Option<T>) -> Result<Vec<T>> {
        self.request("list", directory, async || {
            let objects = self.store.list(Some(&directory.into()));
            objects
                .try_filter_map(|object| future::ok(read(object.location.as_ref(), object.size)))
                .try_collect()
                .await
        })
    }

    pub(crate) fn delete(&self, names: &[String]) -> Result<()> {
        let Some(first) = names.first() else { return Ok(()) };
        self.request("delete", first, async || {
            let paths: Vec<_> = names.iter().map(|name| Ok(Path::from(name.as_str()))).collect();
            let mut deleted = self.store.delete_stream(stream::iter(paths).boxed());
            while let Some(result) = deleted.next().await {
                if_found(result)?;
            }
            Ok(())
        })
    }

    async fn fetch(&self, name: &str) -> Result<Option<Bytes>> {
        let request = async || match if_found(self.store.get(&name.into()).await)? {
            None => Ok(Ok(None)),
            Some(found) if found.meta.size > object::MAX_OBJECT_BYTES => {
                Ok(Err(Error::object(name, "is larger than any backup object")))
            }
            Some(found) => Ok(Ok(Some(found.bytes().await?))),
        };
        self.with_retries("read", name, request).await?
    }

    fn request<T>(
        &self,
        action: &'static str,
        name: &str,
        request: impl AsyncFn() -> object_store::Result<T>,
    ) -> Result<T> {
        self.runtime.block_on(self.with_retries(action, name, request))
    }

    async fn with_retries<T>(
        &self,
        action: &'static str,
        name: &str,
        request: impl AsyncFn() -> object_store::Result<T>,
    ) -> Result<T> {
        let mut backoffs = RETRY_BACKOFFS.into_iter();
        loop {
            // If the volume is unmounted, the library would recreate the directory on the underlying disk.
            if let Some(Err(error)) = self.location.directory().map(std::fs::read_dir) {
                return Err(self.failed("open", "", &error));
            }
            match (request().await, backoffs.next()) {
                (Ok(response), _) => return Ok(response),
                (Err(_), Some(backoff)) => tokio::time::sleep(backoff).await,
                (Err(error), None) => return Err(self.failed(action, name, &error)),
            }
        }
    }

    fn failed(&self, action: &'static str, name: &str, error: &dyn std::error::Error) -> Error {
        let name = format!("{}/{name}", self.location);
        Error::Remote { action, name, reason: self.settings.describe(error) }
    }
}

fn if_found<T>(result: object_store::Result<T>) -> object_store::Result<Option<T>> {
    match result {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        other => other.map(Some),
    }
}
