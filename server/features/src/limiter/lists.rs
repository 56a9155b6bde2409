//! Recognizes the next page of a list that has begun.
//!
//! Any request can look like one. So a member that responds with a page records where the next page begins, and tells its
//! peers. A record is used once, and each lies further on than the last. So the pages that follow one first page read
//! their range at most once.

use std::collections::VecDeque;
use std::mem::take;
use std::time::{Duration, Instant};

use api::etcdserverpb::RangeRequest;
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use bytes::Bytes;
use engine::{Error, KeyRange, View};
use prost::Message;

/// Beyond this number the oldest records are dropped.
const MAX_RECORDS: usize = 1024;
const RECORD_TTL: Duration = Duration::from_secs(300);
/// With three such keys, a record still fits into a report.
const MAX_KEY_BYTES: usize = 2048;
/// A key takes more in a response.
const MIN_BYTES_PER_KEY: usize = 8;

/// A range in the order of its keys. Its next page has the same fixed bound, and the other bound moves.
pub(crate) struct Page {
    key: Bytes,
    range_end: Bytes,
    is_descending: bool,
    is_filtered: bool,
    limit: usize,
    /// 0 or less for the current one.
    pub(crate) revision: i64,
}

/// Where a list continues.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct NextPage {
    #[prost(bytes = "bytes", tag = "1")]
    fixed: Bytes,
    #[prost(bool, tag = "2")]
    is_descending: bool,
    /// The lowest moving bound. Empty for a list that a compaction has ended, and that will begin again.
    #[prost(bytes = "bytes", tag = "3")]
    lowest: Bytes,
    /// The highest moving bound. Empty if there is none.
    #[prost(bytes = "bytes", tag = "4")]
    highest: Bytes,
    /// The end of the client's time, in which the list does not wait.
    #[prost(uint64, tag = "5")]
    pub(crate) reserve_ms: u64,
    /// All pages so far were small reads, so the list has not had a turn among the large ones.
    #[prost(bool, tag = "6")]
    pub(crate) is_small: bool,
}

impl Page {
    pub(crate) fn of(range: &RangeRequest) -> Option<Page> {
        let is_page = !range.range_end.is_empty()
            && !range.count_only
            && range.sort_target == SortTarget::Key as i32
            && range.key.len().max(range.range_end.len()) <= MAX_KEY_BYTES;
        let filters = [
            range.min_mod_revision,
            range.max_mod_revision,
            range.min_create_revision,
            range.max_create_revision,
        ];
        is_page.then(|| Page {
            key: Bytes::copy_from_slice(&range.key),
            range_end: Bytes::copy_from_slice(&range.range_end),
            is_descending: range.sort_order == SortOrder::Descend as i32,
            is_filtered: filters != [0; 4],
            limit: usize::try_from(range.limit).unwrap_or(0),
            revision: range.revision,
        })
    }

    pub(crate) fn has_limit(&self) -> bool {
        self.limit > 0
    }

    fn fixed_and_moving(&self) -> (&Bytes, &Bytes) {
        if self.is_descending { (&self.key, &self.range_end) } else { (&self.range_end, &self.key) }
    }

    /// The record for a list that must begin again. It then does not wait, or the next compaction would end it too.
    pub(crate) fn restart(&self) -> NextPage {
        let (fixed, is_descending) = (self.fixed_and_moving().0.clone(), self.is_descending);
        NextPage { fixed, is_descending, reserve_ms: u64::MAX, ..NextPage::default() }
    }

    /// The record after a response of `bytes`, unless that is the last page. `current` is the revision in its header. It
    /// reads only heads that the response has just needed.
    pub(crate) fn next(&self, view: &View, current: i64, bytes: usize) -> Result<Option<NextPage>, Error> {
        let at = if self.revision > 0 { self.revision } else { current };
        if !self.has_limit() || self.limit > bytes / MIN_BYTES_PER_KEY || view.check(at).is_err() {
            return Ok(None);
        }
        let keys =
            view.range(&KeyRange::from_etcd(self.key.clone(), self.range_end.clone()), at).heads_only();
        let mut keys = if self.is_descending { keys.descending() } else { keys };
        for _ in 1..self.limit {
            keys.try_next()?;
        }
        let mut next_key = || keys.try_next().map(|item| item.map(|item| Bytes::copy_from_slice(item.key)));
        let (Some(last), Some(next)) = (next_key()?, next_key()?) else { return Ok(None) };
        if last.len().max(next.len()) > MAX_KEY_BYTES {
            return Ok(None);
        }
        let after = |key: &[u8]| Bytes::from([key, b"\0"].concat());
        // A filter skips keys, so its page may end further on. Some clients begin a page with the last key again.
        let (lowest, highest) = match (self.is_descending, self.is_filtered) {
            (false, false) => (last.max(after(&self.key)), next),
            (false, true) => (last.max(after(&self.key)), Bytes::new()),
            (true, false) => (after(&next), last),
            (true, true) => (after(&self.key), last),
        };
        Ok(Some(NextPage { lowest, highest, reserve_ms: 0, ..self.restart() }))
    }

    fn continues(&self, next: &NextPage) -> bool {
        let (fixed, moving) = self.fixed_and_moving();
        (next.is_descending, &next.fixed) == (self.is_descending, fixed)
            && !next.lowest.is_empty()
            && next.lowest <= moving
            && (next.highest.is_empty() || next.highest >= moving)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Here,
    Peer,
}

/// The records of all lists under limits.
#[derive(Default)]
pub(crate) struct Lists {
    /// Oldest first.
    records: VecDeque<(NextPage, Origin, Instant)>,
    /// For the next report: what this member has added and used.
    added: Vec<NextPage>,
    used: Vec<NextPage>,
}

impl Lists {
    pub(crate) fn insert(&mut self, next: NextPage, origin: Origin, now: Instant) {
        if self.records.len() == MAX_RECORDS {
            self.records.pop_front();
        }
        self.records.push_back((next, origin, now));
    }

    /// Takes the record that `page` continues.
    pub(crate) fn take_for(&mut self, page: &Page, origins: &[Origin], now: Instant) -> Option<NextPage> {
        self.expire(now);
        let at = self
            .records
            .iter()
            .rposition(|(next, origin, _)| origins.contains(origin) && page.continues(next))?;
        self.records.remove(at).map(|(next, ..)| next)
    }

    pub(crate) fn remove(&mut self, record: &NextPage) -> Option<NextPage> {
        let at = self.records.iter().rposition(|(next, ..)| next == record)?;
        self.records.remove(at).map(|(next, ..)| next)
    }

    /// Replaces a record that was taken with the next one, on the peers too.
    pub(crate) fn advance(&mut self, used: Option<NextPage>, next: Option<NextPage>, now: Instant) {
        if let Some(next) = &next {
            self.insert(next.clone(), Origin::Here, now);
        }
        // The peers need not hear of a record that is used before the next report.
        match self.added.iter().rposition(|added| Some(added) == used.as_ref()) {
            Some(at) => _ = self.added.swap_remove(at),
            None if self.used.len() < MAX_RECORDS => self.used.extend(used),
            None => {}
        }
        if self.added.len() < MAX_RECORDS {
            self.added.extend(next);
        }
    }

    pub(crate) fn take_added_and_used(&mut self) -> (Vec<NextPage>, Vec<NextPage>) {
        (take(&mut self.added), take(&mut self.used))
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        while self.records.pop_front_if(|(.., added_at)| now >= *added_at + RECORD_TTL).is_some() {}
    }
}

impl NextPage {
    pub(crate) fn of_list(self, reserve_ms: u64, is_small: bool) -> NextPage {
        NextPage { reserve_ms, is_small, ..self }
    }

    /// For a record from a peer.
    pub(crate) fn is_valid(&self) -> bool {
        [&self.fixed, &self.lowest, &self.highest].iter().all(|key| key.len() <= MAX_KEY_BYTES + 1)
    }
}
