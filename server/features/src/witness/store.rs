//! The interface to the place that holds the record.

use crate::witness::problem::Problem;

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
