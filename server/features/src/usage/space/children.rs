//! The children of a prefix, in the order of their keys or of their sizes.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;

use bytes::Bytes;
use engine::{Error, KeyRange, KeySizes, View};
use server_base::admin_api::gravenpb as pb;

use super::index::{Summary, Visitor};
use super::{DEFAULT_CHILDREN, add, range_of, to_message};
use crate::usage::grouping::Grouping;
use crate::usage::limits::or_default;
use crate::usage::{Scope, end_of, only};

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

/// Longer names are cut, so that a response stays small.
const MAX_NAME_BYTES: usize = 8192;

/// Greater means earlier in the response.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Child {
    bytes: i64,
    name: Reverse<Vec<u8>>,
    sums: [i64; 3],
}

/// The largest children of a prefix, in memory that does not depend on their number.
pub(super) struct Largest {
    grouping: Grouping,
    limit: usize,
    /// The children that may get more keys, each with the length of its name. Each name extends the previous one.
    open: Vec<(usize, KeySizes)>,
    /// The name of the last of them.
    name: Vec<u8>,
    /// That child has the full depth, so every key that starts with its name belongs to it.
    is_full_depth: bool,
    largest: BinaryHeap<Reverse<Child>>,
    direct: KeySizes,
    others: KeySizes,
    other_children: u64,
}

impl Largest {
    pub(super) fn new(request: &pb::SpaceRequest) -> Largest {
        Largest {
            grouping: Grouping::new(&request.prefix, &request.separator, request.depth),
            limit: or_default(request.limit, DEFAULT_CHILDREN),
            open: Vec::new(),
            name: Vec::new(),
            is_full_depth: false,
            largest: BinaryHeap::new(),
            direct: KeySizes::default(),
            others: KeySizes::default(),
            other_children: 0,
        }
    }

    pub(super) fn into_response(mut self) -> pb::SpaceResponse {
        self.close_all_but(&[]);
        let mut total = self.direct;
        add(&mut total, self.others);
        let children = self.largest.into_sorted_vec().into_iter().map(|Reverse(child)| {
            add(&mut total, child.sizes());
            pb::SpaceChild { sums: to_message(child.sizes()), name: child.name.0.into(), is_key: false }
        });
        pb::SpaceResponse {
            children: children.collect(),
            total: to_message(total),
            direct: to_message(self.direct),
            others: to_message(self.others),
            other_children: self.other_children,
            ..pb::SpaceResponse::default()
        }
    }

    #[inline]
    fn count(&mut self, child: &[u8], sizes: KeySizes) {
        if child.len() == self.grouping.prefix_len {
            return add(&mut self.direct, sizes);
        }
        self.close_all_but(child);
        match self.open.last_mut() {
            Some((len, sum)) if *len == child.len() => add(sum, sizes),
            _ => {
                self.open.push((child.len(), sizes));
                child.clone_into(&mut self.name);
            }
        }
    }

    /// Closes the children whose names are no prefix of `child`.
    fn close_all_but(&mut self, child: &[u8]) {
        while let Some((len, sizes)) = self.open.pop_if(|(len, _)| !child.starts_with(&self.name[..*len])) {
            self.is_full_depth = false;
            let bytes = sizes.live_bytes + sizes.history_bytes;
            if self.largest.len() == self.limit {
                self.other_children += 1;
                if self.largest.peek().is_some_and(|Reverse(smallest)| smallest.bytes >= bytes) {
                    add(&mut self.others, sizes);
                    continue;
                }
                let Reverse(smallest) = self.largest.pop().expect("the limit is positive");
                add(&mut self.others, smallest.sizes());
            }
            let name = Reverse(self.name[..len.min(MAX_NAME_BYTES)].to_vec());
            let sums = [sizes.keys, sizes.live_bytes, sizes.history_bytes];
            self.largest.push(Reverse(Child { bytes, name, sums }));
        }
    }
}

impl Child {
    fn sizes(&self) -> KeySizes {
        let [keys, live_bytes, history_bytes] = self.sums;
        KeySizes { keys, live_bytes, history_bytes }
    }
}

impl Visitor for Largest {
    #[inline]
    fn key(&mut self, key: &[u8], sizes: KeySizes) -> ControlFlow<()> {
        match self.open.last_mut() {
            Some((_, sum)) if self.is_full_depth && key.starts_with(&self.name) => add(sum, sizes),
            _ => {
                let (len, is_full_depth) = self.grouping.child_len(key);
                self.count(&key[..len], sizes);
                self.is_full_depth = is_full_depth;
            }
        }
        ControlFlow::Continue(())
    }

    fn summary(&mut self, summary: &Summary) -> Option<ControlFlow<()>> {
        let len = summary.child_len(&self.grouping)?;
        self.count(&summary.shared[..len], summary.sizes);
        self.is_full_depth = false;
        Some(ControlFlow::Continue(()))
    }
}
