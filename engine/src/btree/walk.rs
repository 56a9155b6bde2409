//! Walks over all buckets that run in slices. A walk resumes at a key, so the tree may change between two slices.

use super::page::Page;
use crate::schema::{BUCKETS, Bucket};

/// Where a walk resumes. Positions are ordered like the walk, and the default is its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WalkPosition {
    /// The number of the bucket, or [`BUCKETS`] at the end.
    bucket: u8,
    key: Vec<u8>,
}

impl WalkPosition {
    pub(super) fn is_at_end(&self) -> bool {
        usize::from(self.bucket) == BUCKETS
    }

    pub(super) fn bucket(&self) -> Bucket {
        Bucket(self.bucket)
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.key
    }

    /// Whether the walk reaches this position only after `key` of `bucket`.
    pub(super) fn is_after(&self, bucket: Bucket, key: &[u8]) -> bool {
        (self.bucket(), self.key()) > (bucket, key)
    }

    /// Moves to `key` in the same bucket, or to the start of the next bucket if there is no key.
    pub(super) fn resume_at(&mut self, key: Option<Vec<u8>>) {
        match key {
            Some(key) => self.key = key,
            None => {
                self.bucket += 1;
                self.key = Vec::new();
            }
        }
    }
}

impl Page<'_> {
    /// The index of the first cell that a walk visits. `from` is the key at which it resumes, if the page covers that.
    /// So the walk passes `from` on only to the child at this index.
    pub(super) fn resume_index(self, from: Option<&[u8]>) -> usize {
        match from {
            None => 0,
            Some(key) if self.is_leaf() => self.lower_bound(key),
            Some(key) => self.child_for(key),
        }
    }
}
