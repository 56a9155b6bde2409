//! The folder or object store, for a thread that may wait.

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

use crate::location::Place;
use crate::settings::Settings;
use crate::{Error, Key, Location, piece};

/// Before the second and the third attempt. Each ends after the library's 30 s.
const PAUSES: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(500)];

/// Seals what it writes and verifies what it reads.
pub(crate) struct Remote {
    pub(crate) location: Location,
    key: Option<Key>,
    settings: Settings,
    store: Arc<dyn ObjectStore>,
    runtime: Runtime,
}

impl Remote {
    /// Touches neither the folder nor the network.
    pub(crate) fn new(location: Location, key: Option<Key>) -> Result<Remote, Error> {
        let (settings, store, prefix) = match &location.place {
            Place::Folder(folder) => {
                let store: Box<dyn ObjectStore> = Box::new(LocalFileSystem::new().with_fsync(true));
                let prefix =
                    Path::from_absolute_path(folder).map_err(|error| Error::Setting(error.to_string()))?;
                (Settings::default(), store, prefix)
            }
            Place::Bucket { cloud, bucket, prefix } => {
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

    /// Makes a folder, for its owner alone. Buckets are the operator's to make.
    pub(crate) fn make_folder(&self) -> Result<(), Error> {
        let make = |folder| std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder);
        self.location.folder().map_or(Ok(()), make).map_err(|error| self.failed("make", "", &error))
    }

    /// Returns the bytes that it takes there.
    pub(crate) fn put(&self, name: &str, contents: &[u8]) -> Result<u64, Error> {
        let sealed = Bytes::from(piece::seal(name, contents, self.key.as_ref())?);
        self.ask("write", name, async || self.store.put(&name.into(), sealed.clone().into()).await)?;
        Ok(sealed.len() as u64)
    }

    pub(crate) fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let sealed = self.runtime.block_on(self.fetch(name))?;
        sealed.map(|sealed| piece::open(name, &sealed, self.key.as_ref())).transpose()
    }

    pub(crate) fn has_key(&self) -> bool {
        self.key.is_some()
    }

    /// Whether a piece is there and was written with another key, where none counts as one.
    pub(crate) fn is_of_other_key(&self, name: &str) -> Result<bool, Error> {
        let id = self.runtime.block_on(self.fetch(name))?.and_then(|sealed| piece::key_id(&sealed));
        Ok(id.is_some_and(|id| id != self.key.as_ref().map_or(0, Key::id)))
    }

    /// Fetches all at once, and opens one after the other.
    pub(crate) fn get_all(&self, names: &[String]) -> impl Iterator<Item = Result<Vec<u8>, Error>> {
        let fetched = self.runtime.block_on(future::join_all(names.iter().map(|name| self.fetch(name))));
        names.iter().zip(fetched).map(|(name, sealed)| {
            piece::open(name, &sealed?.ok_or_else(|| Error::piece(name, "is missing"))?, self.key.as_ref())
        })
    }

    /// What is right below the location.
    pub(crate) fn folders(&self) -> Result<Vec<String>, Error> {
        let listed = self.ask("list", "", async || self.store.list_with_delimiter(None).await)?;
        Ok(listed.common_prefixes.into_iter().map(String::from).collect())
    }

    /// What `read` makes of the names and sizes of all that is below a folder.
    pub(crate) fn list<T>(
        &self,
        folder: &str,
        read: impl Fn(&str, u64) -> Option<T>,
    ) -> Result<Vec<T>, Error> {
        self.ask("list", folder, async || {
            let objects = self.store.list(Some(&folder.into()));
            objects
                .try_filter_map(|object| future::ok(read(object.location.as_ref(), object.size)))
                .try_collect()
                .await
        })
    }

    pub(crate) fn delete(&self, names: &[String]) -> Result<(), Error> {
        let Some(first) = names.first() else { return Ok(()) };
        self.ask("delete", first, async || {
            let paths: Vec<_> = names.iter().map(|name| Ok(Path::from(name.as_str()))).collect();
            let mut deleted = self.store.delete_stream(stream::iter(paths).boxed());
            while let Some(result) = deleted.next().await {
                if_found(result)?;
            }
            Ok(())
        })
    }

    async fn fetch(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let request = async || match if_found(self.store.get(&name.into()).await)? {
            None => Ok(Ok(None)),
            Some(found) if found.meta.size > piece::MOST_BYTES => {
                Ok(Err(Error::piece(name, "is longer than any piece")))
            }
            Some(found) => Ok(Ok(Some(found.bytes().await?))),
        };
        self.attempts("read", name, request).await?
    }

    fn ask<T>(
        &self,
        action: &'static str,
        name: &str,
        request: impl AsyncFn() -> object_store::Result<T>,
    ) -> Result<T, Error> {
        self.runtime.block_on(self.attempts(action, name, request))
    }

    async fn attempts<T>(
        &self,
        action: &'static str,
        name: &str,
        request: impl AsyncFn() -> object_store::Result<T>,
    ) -> Result<T, Error> {
        let mut pauses = PAUSES.into_iter();
        loop {
            // The library would make the folder of a volume that is no longer mounted, on the disk below it.
            if let Some(Err(error)) = self.location.folder().map(std::fs::read_dir) {
                return Err(self.failed("open", "", &error));
            }
            match (request().await, pauses.next()) {
                (Ok(answer), _) => return Ok(answer),
                (Err(_), Some(pause)) => tokio::time::sleep(pause).await,
                (Err(error), None) => return Err(self.failed(action, name, &error)),
            }
        }
    }

    fn failed(&self, action: &'static str, name: &str, error: &dyn std::error::Error) -> Error {
        Error::Remote {
            action,
            name: format!("{}/{name}", self.location),
            reason: self.settings.describe(error),
        }
    }
}

fn if_found<T>(result: object_store::Result<T>) -> object_store::Result<Option<T>> {
    match result {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        other => other.map(Some),
    }
}
