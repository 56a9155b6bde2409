//! A paged list, and the load that consists of such lists alone. Each page starts after the last key of the previous
//! one, at the revision of the first page.

use bytes::Bytes;

use super::resource::{self, end_of};
use crate::client::{Client, Method};
use crate::load::driver::{Log, OpResult, Reply, Scenario, Step, Turn};
use crate::load::plan::Plan;
use crate::load::wire::{self, Violation, check_read};

const INCONSISTENT_PAGE: Violation =
    "wrong response: the keys, count and `more` of a list page contradict each other";
const WRONG_KEYS: Violation = "wrong response: a list returned keys that are out of range or out of order";
pub(super) const WRONG_COUNT: Violation =
    "wrong response: a list or count found more or fewer objects than existed at its revision";

#[derive(Clone, Debug)]
pub(super) struct List {
    prefix: String,
    limit: i64,
    /// The start key of the next page.
    from: Bytes,
    /// The revision of the first page, or 0 before it arrives.
    revision: i64,
    /// The number of objects still expected.
    left: i64,
    count: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageResult {
    /// Another page follows.
    More,
    /// The list is complete, with `count` objects at `revision`.
    End { revision: i64, count: i64 },
}

impl List {
    pub(super) fn new(prefix: String, limit: i64) -> List {
        let from = Bytes::copy_from_slice(prefix.as_bytes());
        List { prefix, limit, from, revision: 0, left: 0, count: 0 }
    }

    pub(super) fn request(&self) -> Vec<u8> {
        resource::page(self.from.clone(), end_of(&self.prefix), self.limit, self.revision)
    }

    /// Checks a page. `max_revision` is the highest revision that was received before its request was sent.
    pub(super) fn page(&mut self, response: &[u8], max_revision: i64) -> Result<PageResult, Violation> {
        let page = wire::range(response)?;
        check_read(page.revision, max_revision)?;
        if self.revision == 0 {
            (self.revision, self.left, self.count) = (page.revision, page.count, page.count);
        }
        let kvs = page.kvs.cast_signed();
        if page.count != self.left || kvs != self.left.min(self.limit) || page.more != (kvs < self.left) {
            return Err(INCONSISTENT_PAGE);
        }
        let is_within = |key: &[u8]| key >= &self.from[..] && key.starts_with(self.prefix.as_bytes());
        if kvs > 0 && !(page.is_sorted && is_within(page.first.key) && is_within(page.last)) {
            return Err(WRONG_KEYS);
        }
        if !page.more {
            return Ok(PageResult::End { revision: self.revision, count: self.count });
        }
        self.left -= kvs;
        self.from = [page.last, &[0]].concat().into();
        Ok(PageResult::More)
    }
}

/// Lists alone: each client reads all keys of the key space page by page, again and again. An operation is one page.
pub(crate) struct Listing {
    /// A list before its first page.
    fresh: List,
    /// The list of each client.
    lists: Vec<List>,
    key_space: u64,
}

impl Listing {
    pub(crate) fn new(plan: &Plan, page: u32, clients: usize) -> Listing {
        let fresh = List::new(plan.key_format.prefix(plan.key_size).to_owned(), page.into());
        Listing { lists: vec![fresh.clone(); clients], fresh, key_space: plan.key_space }
    }
}

impl Scenario for Listing {
    fn kinds(&self) -> &'static [&'static str] {
        &["list page"]
    }

    fn begin(&mut self, grpc: &mut Client, turn: Turn) {
        grpc.call(turn.connection, Method::Range, &self.lists[turn.client].request(), turn.client as u64);
    }

    fn on_reply(&mut self, _: &mut Client, reply: Reply<'_>, _: &mut Log) -> OpResult {
        let mut list = std::mem::replace(&mut self.lists[reply.client], self.fresh.clone());
        match list.page(reply.response?, 0)? {
            PageResult::More => self.lists[reply.client] = list,
            PageResult::End { count, .. } if count.cast_unsigned() == self.key_space => {}
            PageResult::End { .. } => return Err(WRONG_COUNT.into()),
        }
        Ok(Step::Success(0))
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::{RangeResponse, ResponseHeader};
    use api::mvccpb::KeyValue;
    use prost::Message;

    use super::*;
    use crate::load::wire::{MALFORMED, NO_REVISION, STALE_REVISION};

    fn page(revision: i64, keys: &[&'static str], count: i64, more: bool) -> Vec<u8> {
        let kvs = keys.iter().map(|key| KeyValue { key: (*key).into(), ..KeyValue::default() }).collect();
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        RangeResponse { header, kvs, more, count }.encode_to_vec()
    }

    #[test]
    fn pages_add_up_to_the_first_count() {
        let mut list = List::new("/p/".to_owned(), 2);
        assert_eq!(list.page(&page(9, &["/p/a", "/p/b"], 3, true), 0), Ok(PageResult::More));
        assert_eq!((&list.from[..], list.revision), (&b"/p/b\0"[..], 9));
        assert_eq!(
            list.page(&page(12, &["/p/c"], 1, false), 12),
            Ok(PageResult::End { revision: 9, count: 3 })
        );
        let empty = List::new("/p/".to_owned(), 2).page(&page(9, &[], 0, false), 0);
        assert_eq!(empty, Ok(PageResult::End { revision: 9, count: 0 }));
    }

    #[test]
    fn detects_every_violation() {
        let mut begun = List::new("/p/".to_owned(), 2);
        assert_eq!(begun.page(&page(9, &["/p/b", "/p/c"], 4, true), 0), Ok(PageResult::More));
        let violations = [
            (page(9, &["/p/d", "/p/e"], 3, true), INCONSISTENT_PAGE),
            (page(9, &["/p/d"], 2, true), INCONSISTENT_PAGE),
            (page(9, &["/p/d", "/p/e"], 2, true), INCONSISTENT_PAGE),
            (page(8, &["/p/d", "/p/e"], 2, false), STALE_REVISION),
            (page(9, &["/p/c", "/p/e"], 2, false), WRONG_KEYS),
            (page(9, &["/p/e", "/p/d"], 2, false), WRONG_KEYS),
            (page(9, &["/p/d", "/q/e"], 2, false), WRONG_KEYS),
            (page(0, &["/p/d", "/p/e"], 2, false), NO_REVISION),
            (vec![0xff], MALFORMED),
        ];
        for (violation, why) in violations {
            assert_eq!(begun.clone().page(&violation, 9), Err(why));
        }
    }
}
