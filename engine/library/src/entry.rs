//! A key with its value and metadata.

use std::fmt;

use api::mvccpb::KeyValue;
use engine::KeyValueRef;

use crate::{LeaseId, Revision, ViewValue};

/// A key with its value and metadata, borrowed from an [`Event`](crate::Event). A view returns a [`ViewEntry`].
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry<'a, V = &'a [u8]> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: V,
    /// The revision at which the key was created. A put after a deletion creates it again.
    pub create_revision: Revision,
    /// The revision of the key's last put.
    pub mod_revision: Revision,
    /// The number of revisions with a put of the key since it was created, starting at 1.
    pub version: i64,
    /// The lease whose end deletes the key.
    pub lease: Option<LeaseId>,
}

/// An [`Entry`] that is borrowed from a [`View`](crate::View). It owns its value if that is stored compressed.
pub type ViewEntry<'a> = Entry<'a, ViewValue<'a>>;

impl<'a> ViewEntry<'a> {
    #[inline]
    pub(crate) fn from_stored(stored: KeyValueRef<'a>) -> ViewEntry<'a> {
        Entry { value: ViewValue(stored.value), ..Entry::without_value(stored.key, stored.head) }
    }

    #[inline]
    pub(crate) fn without_value(key: &'a [u8], head: engine::Head) -> ViewEntry<'a> {
        Entry {
            key,
            value: ViewValue::default(),
            create_revision: head.create,
            mod_revision: head.modified,
            version: head.version,
            lease: LeaseId::new(head.lease),
        }
    }
}

impl<'a> Entry<'a> {
    pub(crate) fn from_record(record: &'a KeyValue) -> Entry<'a> {
        Entry {
            key: &record.key,
            value: &record.value,
            create_revision: record.create_revision,
            mod_revision: record.mod_revision,
            version: record.version,
            lease: LeaseId::new(record.lease),
        }
    }
}

impl<V: AsRef<[u8]>> fmt::Debug for Entry<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("key", &format_args!("b\"{}\"", self.key.escape_ascii()))
            .field("value", &format_args!("b\"{}\"", self.value.as_ref().escape_ascii()))
            .field("create_revision", &self.create_revision)
            .field("mod_revision", &self.mod_revision)
            .field("version", &self.version)
            .field("lease", &self.lease)
            .finish()
    }
}
