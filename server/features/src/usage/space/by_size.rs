//! The largest children of a prefix, in memory that does not depend on their number.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;

use engine::KeySizes;
use server_base::admin_api::gravenpb as pb;

use super::index::{Summary, Visitor};
use super::{DEFAULT_CHILDREN, add, to_message};
use crate::usage::limits::or_default;
use crate::usage::prefix::Grouping;

/// Longer names are cut, so that a response stays small.
const MAX_NAME_BYTES: usize = 8192;

/// Greater means earlier in the response.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Child {
    bytes: i64,
    name: Reverse<Vec<u8>>,
    sums: [i64; 3],
}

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
