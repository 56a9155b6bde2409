//! Former names of public items.

use std::fs::File;
use std::io::Read;
use std::ops::Range;

use api::graven::MemberRecord;
use bolt::{Reader, Source};
use bytes::Bytes;
use engine::{Store, View};

use crate::{Compacted, Error, Membership, SnapshotMeta, SnapshotWriter};

#[doc(hidden)]
#[deprecated(note = "use `InitialLog`")]
pub type Beginning = crate::InitialLog;
#[doc(hidden)]
#[deprecated(note = "use `SnapshotMeta`")]
pub type Claims = crate::SnapshotMeta;
#[doc(hidden)]
#[deprecated(note = "use `SnapshotWriter`")]
pub type Saving = crate::SnapshotWriter;
#[doc(hidden)]
#[deprecated(note = "use `checkpoint_if_needed`")]
pub fn keep_if_many(store: &mut Store) -> Result<(), Error> {
    crate::checkpoint_if_needed(store)
}
#[doc(hidden)]
#[deprecated(note = "use `decode_member`")]
pub fn member_in(context: &[u8]) -> Option<MemberRecord> {
    crate::decode_member(context)
}
#[doc(hidden)]
#[deprecated(note = "use `encode_member`")]
pub fn context_of(member: &MemberRecord) -> Bytes {
    crate::encode_member(member)
}
#[doc(hidden)]
#[deprecated(note = "use `restore`")]
pub fn take<S: Source>(snapshot: &Reader<S>, store: &mut Store, compacted: Compacted) -> Result<(), Error> {
    crate::restore(snapshot, store, compacted)
}
#[doc(hidden)]
#[deprecated(note = "use `restore_stream`")]
pub fn take_arriving(
    stream: impl Read,
    history: Range<u64>,
    spool: File,
    store: &mut Store,
) -> Result<Membership, Error> {
    crate::restore_stream(stream, history, spool, store)
}

impl SnapshotWriter {
    #[doc(hidden)]
    #[deprecated(note = "use `with_meta`")]
    pub fn claiming(view: View, meta: SnapshotMeta) -> Result<Self, Error> {
        Self::with_meta(view, meta)
    }
}
