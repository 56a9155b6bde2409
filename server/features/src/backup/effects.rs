//! The contents of objects. A checkpoint part is a sequence of effects, and a log object is a sequence of entries.
//! Numbers are big-endian, and `bytes` have a u32 length prefix.
//!
//! ```text
//! entry   index u64 | term u64 | revision i64 | time i64 | source u8 | effects bytes
//! effect  0 put, 1 deletion | main i64 | sub i64 | KeyValue bytes
//!         2 set | bucket u8 | key bytes | value bytes          3 remove | bucket u8 | key bytes
//!         4 clear all buckets                                  5 compact | revision i64
//! ```
//!
//! A put without bytes raises the revision, as a recovery does.

use bytes::{Buf as _, BufMut as _};
use engine::{ChangeKind, EtcdRecord, Revision, SystemBucket, View};

use crate::backup::Result;
use crate::backup::point::{Point, Time};

/// The buckets backed up besides the keys, indexed by their number in the format. The membership is left out.
pub(crate) const BUCKETS: [SystemBucket; 5] = [
    SystemBucket::Lease,
    SystemBucket::Alarm,
    SystemBucket::Auth,
    SystemBucket::AuthUsers,
    SystemBucket::AuthRoles,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect<'a> {
    Record(EtcdRecord<'a>),
    System(SystemBucket, &'a [u8], Option<&'a [u8]>),
    Clear,
    Compact(i64),
}

/// How an entry got into the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// Recorded when it was first applied.
    Live = 0,
    /// Recorded during replay at startup, so it happened at some time before its recorded time.
    Replayed = 1,
    /// Summarizes all entries since the start of its object: their records, and the final buckets.
    Reconstructed = 2,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    pub(crate) point: Point,
    pub(crate) source: Source,
    pub(crate) effects: &'a [u8],
}

impl<'a> Effect<'a> {
    pub(crate) fn change(revision: Revision, kind: ChangeKind, stored: &'a [u8]) -> Self {
        Effect::Record(EtcdRecord { revision, tombstone: kind == ChangeKind::Delete, stored })
    }

    /// Writes nothing for a bucket that is not backed up.
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        match self {
            Effect::Record(EtcdRecord { revision, tombstone, stored }) => {
                out.put_u8(tombstone.into());
                out.put_i64(revision.main);
                out.put_i64(revision.sub);
                put_bytes(out, stored);
            }
            Effect::System(bucket, key, value) => {
                let Some(number) = BUCKETS.iter().position(|known| *known == bucket) else { return };
                out.put_slice(&[if value.is_some() { 2 } else { 3 }, number as u8]);
                std::iter::once(key).chain(value).for_each(|bytes| put_bytes(out, bytes));
            }
            Effect::Clear => out.put_u8(4),
            Effect::Compact(revision) => {
                out.put_u8(5);
                out.put_i64(revision);
            }
        }
    }

    /// Decodes and consumes the first effect. `None` if `rest` is empty or malformed.
    pub(crate) fn decode(rest: &mut &'a [u8]) -> Option<Self> {
        Some(match rest.try_get_u8().ok()? {
            tag @ (0 | 1) => {
                let revision = Revision::new(take_revision(rest)?, take_revision(rest)?);
                Effect::Record(EtcdRecord { revision, tombstone: tag == 1, stored: take_bytes(rest)? })
            }
            tag @ (2 | 3) => {
                let (bucket, key) = (*BUCKETS.get(usize::from(rest.try_get_u8().ok()?))?, take_bytes(rest)?);
                Effect::System(bucket, key, if tag == 2 { Some(take_bytes(rest)?) } else { None })
            }
            4 => Effect::Clear,
            5 => Effect::Compact(take_revision(rest)?),
            _ => return None,
        })
    }
}

impl<'a> Entry<'a> {
    pub(crate) fn reconstructed(point: Point, effects: &'a [u8]) -> Self {
        Entry { point, source: Source::Reconstructed, effects }
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.put_u64(self.point.index);
        out.put_u64(self.point.term);
        out.put_i64(self.point.revision);
        out.put_i64(self.point.time.0);
        out.put_u8(self.source as u8);
        put_bytes(out, self.effects);
    }

    /// Decodes and consumes the first entry. `None` if `rest` is empty or malformed.
    pub(crate) fn decode(rest: &mut &'a [u8]) -> Option<Self> {
        let (index, term) = (rest.try_get_u64().ok()?, rest.try_get_u64().ok()?);
        let point =
            Point { index, term, revision: take_revision(rest)?, time: Time(rest.try_get_i64().ok()?) };
        let source = *[Source::Live, Source::Replayed, Source::Reconstructed]
            .get(usize::from(rest.try_get_u8().ok()?))?;
        Some(Entry { point, source, effects: take_bytes(rest)? })
    }
}

/// Emits the effects that recreate everything in a view except its records.
pub(crate) fn non_record_effects<E: From<engine::Error>>(
    view: &View,
    mut each: impl FnMut(Effect<'_>) -> Result<(), E>,
) -> Result<(), E> {
    each(Effect::Clear)?;
    for bucket in BUCKETS {
        view.system_entries(bucket, |key, value| each(Effect::System(bucket, key, Some(value))))?;
    }
    match view.compact_revision() {
        ..0 => Ok(()),
        revision => each(Effect::Compact(revision)),
    }
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32(u32::try_from(bytes.len()).expect("records and the buffer are shorter than 4 GiB"));
    out.put_slice(bytes);
}

fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = rest.try_get_u32().ok()? as usize;
    rest.split_off(..length)
}

fn take_revision(rest: &mut &[u8]) -> Option<i64> {
    rest.try_get_i64().ok().filter(|revision| (0..i64::MAX).contains(revision))
}
