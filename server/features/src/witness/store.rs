//! The interface to the place that holds the record, and its implementation for an object in a bucket.

use crate::backup::{ConditionalObject, ObjectError};
use crate::witness::credentials::Credentials;
use crate::witness::document::MAX_BYTES;
use crate::witness::problem::{Problem, printable};

/// A value as it was read or written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The value.
    pub bytes: Vec<u8>,
    /// The store's own name for this version: a mod revision, an ETag or a generation.
    pub version: String,
}

/// One value with linearizable reads and conditional writes. Every call ends within the store's own timeout.
#[async_trait::async_trait]
pub trait Store: Send + Sync {
    /// Returns `None` if there is no value.
    async fn read(&self) -> Result<Option<Stored>, Problem>;

    /// Writes if the store holds `expected`, where `None` means no value. Returns the new version, or `None` if the
    /// condition has failed. After an error the write may have taken effect, or may do so later.
    async fn write(&self, bytes: &[u8], expected: Option<&Stored>) -> Result<Option<String>, Problem>;

    /// Deletes the value, if there is one.
    async fn delete(&self) -> Result<(), Problem>;

    /// The ID of the cluster that has served the last request, if the store is a cluster.
    fn cluster_id(&self) -> Option<u64> {
        None
    }
}

pub(crate) struct ObjectStore(ConditionalObject);

impl ObjectStore {
    pub(crate) fn new(location: &crate::backup::Location, credentials: &Credentials) -> ObjectStore {
        ObjectStore(ConditionalObject::new(location.clone(), "--witness-cacert", credentials.cacert.clone()))
    }
}

#[async_trait::async_trait]
impl Store for ObjectStore {
    async fn read(&self) -> Result<Option<Stored>, Problem> {
        let found = self.0.read(MAX_BYTES as u64).await.map_err(problem)?;
        Ok(found.map(|(bytes, version)| Stored { bytes, version }))
    }

    async fn write(&self, bytes: &[u8], expected: Option<&Stored>) -> Result<Option<String>, Problem> {
        let version = expected.map(|stored| stored.version.as_str());
        self.0.write(bytes, version).await.map_err(problem)
    }

    async fn delete(&self) -> Result<(), Problem> {
        self.0.delete().await.map_err(problem)
    }
}

fn problem(error: ObjectError) -> Problem {
    match error {
        ObjectError::Setting(why) => Problem::Invalid(printable(&why)),
        ObjectError::Denied(why) => Problem::Denied(printable(&why)),
        ObjectError::Failed(why) => Problem::Unreachable(printable(&why)),
        ObjectError::NoBucket(why) => Problem::NoBucket(printable(&why)),
        ObjectError::TooLong => Problem::Malformed("it is too long".to_owned()),
        ObjectError::NoVersion => Problem::IgnoresConditions("its objects have no ETag or generation"),
    }
}
