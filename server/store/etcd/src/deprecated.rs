//! Former names of public items.

use std::path::Path;

use bytes::Bytes;

use crate::{Cluster, Directory, Error, Member, TornTail};

#[doc(hidden)]
#[deprecated(note = "use `LogStart`")]
pub type Beginning = crate::LogStart;
#[doc(hidden)]
#[deprecated(note = "use `TornTail`")]
pub type Cut = crate::TornTail;
#[doc(hidden)]
#[deprecated(note = "use `LogWriter`")]
pub type NewLog = crate::LogWriter;
#[doc(hidden)]
#[deprecated(note = "use `decode_v2_store`")]
pub fn membership_in(json: &[u8]) -> Option<(Vec<Member>, Vec<u64>)> {
    crate::decode_v2_store(json)
}
#[doc(hidden)]
#[deprecated(note = "use `encode_v2_store`")]
pub fn store_of(members: &[Member], removed: &[u64], version: &str) -> Vec<u8> {
    crate::encode_v2_store(members, removed, version)
}
#[doc(hidden)]
#[deprecated(note = "use `single_member`")]
pub fn sole_member<'l>(
    id: u64,
    stored: impl Iterator<Item = Member>,
    changes: impl Iterator<Item = &'l Bytes>,
    cluster: Cluster,
    log: &Path,
) -> Result<Member, Error> {
    crate::single_member(id, stored, changes, cluster, log)
}

impl Directory {
    #[doc(hidden)]
    #[deprecated(note = "use `torn_tail`")]
    pub fn cut(&self) -> Option<&TornTail> {
        self.torn_tail()
    }
}
