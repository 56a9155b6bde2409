//! One page of the children of a prefix, in the order of keys.

use std::ops::ControlFlow;

use bytes::Bytes;
use engine::{Error, KeyRange, KeySizes, View};
use server_base::admin_api::gravenpb as pb;

use super::index::{Summary, Visitor};
use super::{DEFAULT_CHILDREN, add, range_of, to_message};
use crate::usage::limits::or_default;
use crate::usage::prefix::Grouping;
use crate::usage::scope::{Scope, end_of, only};

/// A page also ends when its names have this many bytes.
const MAX_PAGE_BYTES: usize = 1 << 20;

pub(super) struct Page {
    grouping: Grouping,
    limit: usize,
    children: Vec<(Bytes, KeySizes)>,
    name_bytes: usize,
    next: Bytes,
}

/// Responds to a request with `count_only`, without a header. This reads a few pages of the tree for each child.
pub fn count_children(
    view: &View,
    request: &pb::SpaceRequest,
    scope: &Scope,
) -> Result<pb::SpaceResponse, Error> {
    let (mut page, mut rest) = (Page::new(request), range_of(request));
    while let Some(key) = first_key(view, scope.within(rest.clone()))? {
        let name = page.grouping.child_or_key(&key);
        let child = if page.is_key(name) { only(name) } else { KeyRange::prefix(name) };
        let keys = scope.within(child.clone()).map(|part| view.count(&part, 0)).sum::<Result<u64, _>>()?;
        let flow = page.count(name, KeySizes { keys: keys.cast_signed(), ..KeySizes::default() });
        match end_of(&child) {
            Some(end) if flow.is_continue() => rest.start = end.clone(),
            _ => break,
        }
    }
    Ok(pb::SpaceResponse { compact_revision: view.compact_revision().max(0), ..page.into_response() })
}

fn first_key(view: &View, ranges: impl Iterator<Item = KeyRange>) -> Result<Option<Vec<u8>>, Error> {
    for range in ranges {
        if let Some(item) = view.range(&range, 0).heads_only().try_next()? {
            return Ok(Some(item.key.to_vec()));
        }
    }
    Ok(None)
}

impl Page {
    pub(super) fn new(request: &pb::SpaceRequest) -> Page {
        let grouping = Grouping::new(&request.prefix, &request.separator, 1);
        let limit = or_default(request.limit, DEFAULT_CHILDREN);
        Page { grouping, limit, children: Vec::new(), name_bytes: 0, next: Bytes::new() }
    }

    pub(super) fn into_response(self) -> pb::SpaceResponse {
        let child = |(name, sizes): &(Bytes, KeySizes)| pb::SpaceChild {
            name: name.clone(),
            is_key: self.is_key(name),
            sums: to_message(*sizes),
        };
        let children = self.children.iter().map(child).collect();
        pb::SpaceResponse { children, next: self.next, ..pb::SpaceResponse::default() }
    }

    fn is_key(&self, name: &[u8]) -> bool {
        !self.grouping.child_len(name).1
    }

    #[inline]
    fn count(&mut self, name: &[u8], sizes: KeySizes) -> ControlFlow<()> {
        let is_full = self.children.len() == self.limit || self.name_bytes >= MAX_PAGE_BYTES;
        match self.children.last_mut() {
            Some((last, sum)) if *last == name => add(sum, sizes),
            _ if is_full => {
                self.next = Bytes::copy_from_slice(name);
                return ControlFlow::Break(());
            }
            _ => {
                self.name_bytes += name.len();
                self.children.push((Bytes::copy_from_slice(name), sizes));
            }
        }
        ControlFlow::Continue(())
    }
}

impl Visitor for Page {
    #[inline]
    fn key(&mut self, key: &[u8], sizes: KeySizes) -> ControlFlow<()> {
        self.count(self.grouping.child_or_key(key), sizes)
    }

    fn summary(&mut self, summary: &Summary) -> Option<ControlFlow<()>> {
        let len = summary.child_len(&self.grouping).filter(|len| *len > self.grouping.prefix_len)?;
        Some(self.count(&summary.shared[..len], summary.sizes))
    }
}
