//! The options that a store remembers: its retention, its compression and the mode of its files.
//!
//! An opening lays the options that it names over the stored ones, and stores the result before its first write. A store
//! without the record is new, or a server or an earlier release has written it.

use bytes::Bytes;
use engine::{Contents, SystemBucket};
use prost::Message;
use state::compression::Compression;
use state::library_records::{self, COMPRESSION_OFF as OFF, LibraryRecord, OPTIONS_KEY as KEY};
use state::snapshot::VERSION_KEY;
use std::time::Duration;

use super::propose::Proposals;
use super::request::{Origin, Request};
use super::{Error, Retention, Settings};

// The values of `StoredOptions::retention`.
const NEVER_NAMED: u32 = 0;
const ALL: u32 = 1;
const BYTES: u32 = 2;
const REVISIONS: u32 = 3;
const PERIOD: u32 = 4;
const NONE: u32 = 5;

/// The value of `StoredOptions::compression` besides `NEVER_NAMED` and `OFF`.
const ON: u32 = 1;

/// The record, of which a server reads [`library_records::FileOptions`]. A field that was never named is 0.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct StoredOptions {
    #[prost(uint32, tag = "1")]
    retention: u32,
    /// Bytes, revisions or nanoseconds.
    #[prost(uint64, tag = "2")]
    retention_amount: u64,
    #[prost(uint32, tag = "3")]
    compression: u32,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    uncompressed_prefixes: Vec<Bytes>,
    #[prost(uint32, tag = "5")]
    file_mode: u32,
    /// See [`Settings::earlier_revision`].
    #[prost(int64, tag = "6")]
    earlier_revision: i64,
}

/// Whether a store's data is a server's, if the store does not show that itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Provenance {
    Server,
    /// A tool has restored it, and nothing has opened it since.
    RestoringTool,
    Unknown,
}

impl StoredOptions {
    pub(super) fn load(contents: Contents<'_>) -> Result<Option<StoredOptions>, engine::Error> {
        // Only a forged snapshot has a malformed record. It must not cost any history.
        let keeps_all = |_| StoredOptions { retention: ALL, ..StoredOptions::default() };
        let stored = contents.system_get(SystemBucket::Meta, KEY)?;
        Ok(stored.map(|stored| StoredOptions::decode(stored).unwrap_or_else(keeps_all)))
    }

    /// The options of a store that is opened with `named`.
    pub(crate) fn resolve(
        contents: Contents<'_>,
        named: &Settings,
        provenance: Provenance,
    ) -> Result<StoredOptions, engine::Error> {
        let stored = StoredOptions::load(contents)?;
        let is_servers = provenance == Provenance::Server
            || (provenance == Provenance::RestoringTool && stored.is_none())
            || contents.system_get(SystemBucket::Cluster, VERSION_KEY)?.is_some();
        let of_earlier_release =
            || StoredOptions { earlier_revision: contents.revision(), ..Default::default() };
        let mut options = stored.unwrap_or_else(of_earlier_release);

        // A server compacts only on request, and its clients may rely on that.
        let of_server = (is_servers && options.retention == NEVER_NAMED).then_some(Retention::All);
        if let Some(retention) = named.retention.or(of_server) {
            (options.retention, options.retention_amount) = encode_retention(retention);
        }
        if options.retention != NEVER_NAMED || options.earlier_revision <= contents.compact_revision().max(1)
        {
            options.earlier_revision = 0;
        }

        if !named.compression.waits_for_large_store() {
            options.compression = if named.compression.is_enabled() { ON } else { OFF };
        }
        // A program that names its own secrets must not expose those of another.
        for prefix in named.compression.uncompressed_prefixes() {
            if !options.compression().is_secret(prefix) {
                options.uncompressed_prefixes.push(Bytes::copy_from_slice(prefix));
            }
        }
        options.file_mode = named.file_mode.unwrap_or(options.file_mode);
        Ok(options)
    }

    /// `named` with these options. Its retention is `None` only if the default applies.
    pub(super) fn settings(&self, named: &Settings) -> Settings {
        Settings {
            retention: self.retention(),
            earlier_revision: self.earlier_revision,
            compression: self.compression(),
            file_mode: self.file_mode(),
            ..named.clone()
        }
    }

    fn retention(&self) -> Option<Retention> {
        let amount = self.retention_amount;
        Some(match self.retention {
            NEVER_NAMED => return None,
            BYTES => Retention::Bytes(amount),
            REVISIONS => Retention::Revisions(amount),
            PERIOD => Retention::Period(Duration::from_nanos(amount)),
            NONE => Retention::None,
            _ => Retention::All,
        })
    }

    pub(super) fn compression(&self) -> Compression {
        let compression = match self.compression {
            NEVER_NAMED => Compression::default().only_in_large_store(),
            value => Compression::default().enabled(value == ON),
        };
        let prefixes = self.uncompressed_prefixes.iter().map(|prefix| prefix.to_vec());
        prefixes.fold(compression, Compression::with_uncompressed_prefix)
    }

    pub(super) fn file_mode(&self) -> Option<u32> {
        library_records::file_mode(self.file_mode)
    }

    /// Adds the record to a store that is being restored.
    pub(crate) fn put(&self, store: &mut engine::Store) -> Result<(), engine::Error> {
        store.system_put(SystemBucket::Meta, KEY, &self.encode_to_vec())
    }

    pub(super) fn store(&self, proposals: &Proposals, origin: Origin) -> Result<(), Error> {
        store_record(proposals, KEY, self, origin)
    }
}

/// Sets a record through the log. That is accepted on a full disk.
pub(super) fn store_record(
    proposals: &Proposals,
    key: &'static [u8],
    value: &impl Message,
    origin: Origin,
) -> Result<(), Error> {
    let request = LibraryRecord { key: key.into(), value: value.encode_to_vec().into() }.encode_to_vec();
    proposals.propose(Request::encoded(LibraryRecord::OPERATION, &request).with_origin(origin)).map(drop)
}

fn encode_retention(retention: Retention) -> (u32, u64) {
    match retention {
        Retention::All => (ALL, 0),
        Retention::Bytes(bytes) => (BYTES, bytes),
        Retention::Revisions(revisions) => (REVISIONS, revisions),
        Retention::Period(period) => (PERIOD, u64::try_from(period.as_nanos()).unwrap_or(u64::MAX)),
        Retention::None => (NONE, 0),
    }
}
