//! The contents of pieces. A part of a checkpoint is a sequence of effects, a piece of the log a sequence of entries.
//! Numbers are big-endian, and `bytes` have their length before them as u32.
//!
//! ```text
//! entry   index u64 | term u64 | revision i64 | time i64 | source u8 | effects bytes
//! effect  0 put, 1 deletion | main i64 | sub i64 | KeyValue bytes
//!         2 set | bucket u8 | key bytes | value bytes          3 remove | bucket u8 | key bytes
//!         4 clear all buckets                                  5 compact | revision i64
//! ```

use bytes::{Buf as _, BufMut as _};
use engine::{ChangeKind, EtcdRecord, Revision, SystemBucket, View};

use crate::{Mark, Time};

/// What is backed up beside the keys, by its number in the format. Who belonged to the cluster stays behind.
pub(crate) const BUCKETS: [SystemBucket; 5] = [
    SystemBucket::Lease,
    SystemBucket::Alarm,
    SystemBucket::Auth,
    SystemBucket::AuthUsers,
    SystemBucket::AuthRoles,
];

/// One change of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect<'a> {
    Record(EtcdRecord<'a>),
    System(SystemBucket, &'a [u8], Option<&'a [u8]>),
    Clear,
    Compact(i64),
}

/// How an entry came into the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// As it happened.
    Live = 0,
    /// A starting member applied it again: it happened at some time before its mark's.
    Replayed = 1,
    /// Stands for all entries since the beginning of its piece: their records, and the buckets at the end.
    Recalled = 2,
}

/// An entry of the log by its effects.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    pub(crate) mark: Mark,
    pub(crate) source: Source,
    pub(crate) effects: &'a [u8],
}

impl<'a> Effect<'a> {
    pub(crate) fn change(revision: Revision, kind: ChangeKind, stored: &'a [u8]) -> Self {
        Effect::Record(EtcdRecord { revision, tombstone: kind == ChangeKind::Delete, stored })
    }

    /// Adds nothing for a bucket that is not backed up.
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

    /// The first of `rest`; none if that is empty or garbled.
    pub(crate) fn take(rest: &mut &'a [u8]) -> Option<Self> {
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
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.put_u64(self.mark.index);
        out.put_u64(self.mark.term);
        out.put_i64(self.mark.revision);
        out.put_i64(self.mark.time.0);
        out.put_u8(self.source as u8);
        put_bytes(out, self.effects);
    }

    /// The first of `rest`; none if that is empty or garbled.
    pub(crate) fn take(rest: &mut &'a [u8]) -> Option<Self> {
        let (index, term) = (rest.try_get_u64().ok()?, rest.try_get_u64().ok()?);
        let mark = Mark { index, term, revision: take_revision(rest)?, time: Time(rest.try_get_i64().ok()?) };
        let source =
            *[Source::Live, Source::Replayed, Source::Recalled].get(usize::from(rest.try_get_u8().ok()?))?;
        Some(Entry { mark, source, effects: take_bytes(rest)? })
    }
}

/// The effects that give a store all that a view has but its records.
pub(crate) fn beside_records<E: From<engine::Error>>(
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
