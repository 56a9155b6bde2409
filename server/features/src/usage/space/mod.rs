//! Keys and bytes by prefix. The sums are exact, and writes do nothing for them.
//!
//! The first request for a range reads its keys, and leaves a summary for every few hundred of them (`index.rs`). Later
//! requests add up the summaries that lie within one child, and read keys only where a child ends. Before each request,
//! and once a second for an hour after it, the summaries are brought up to date from the store's history (`worker.rs`).

mod children;
mod index;
#[cfg(test)]
mod tests;
mod worker;

use std::ops::ControlFlow;

pub use children::count_children;
use engine::{Error, KeyRange, KeySizes, View};
use index::{Pause, SpaceIndex, Visitor};
use server_base::admin_api::gravenpb::space_request::Order;
use server_base::admin_api::gravenpb::{self as pb};
pub use worker::SpaceWorker;

use crate::usage::Scope;

const DEFAULT_CHILDREN: usize = 100;

/// The response without its header. `None` if `pause` has ended the work.
fn report(
    index: &mut SpaceIndex,
    view: &View,
    (request, scope): (&pb::SpaceRequest, &Scope),
    pause: Pause<'_>,
) -> Result<Option<pb::SpaceResponse>, Error> {
    let mut is_canceled = false;
    let pause = &mut || {
        is_canceled |= pause().is_break();
        if is_canceled { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    if index.follow(view, pause)?.is_break() {
        return Ok(None);
    }
    let response = match request.order() {
        Order::Size => {
            let mut children = children::Largest::new(request);
            walk(index, view, scope.within(range_of(request)), &mut children, pause)?;
            children.into_response()
        }
        Order::Key => {
            let mut children = children::Page::new(request);
            walk(index, view, scope.within(range_of(request)), &mut children, pause)?;
            children.into_response()
        }
    };
    let compact_revision = view.compact_revision().max(0);
    Ok((!is_canceled).then_some(pb::SpaceResponse { compact_revision, ..response }))
}

fn walk(
    index: &mut SpaceIndex,
    view: &View,
    ranges: impl Iterator<Item = KeyRange>,
    visitor: &mut impl Visitor,
    pause: Pause<'_>,
) -> Result<(), Error> {
    for range in ranges {
        if index.walk(view, &range, visitor, pause)?.is_break() {
            break;
        }
    }
    Ok(())
}

/// The keys of the request's prefix, from its start on.
fn range_of(request: &pb::SpaceRequest) -> KeyRange {
    KeyRange { start: (&request.start).max(&request.prefix).clone(), ..KeyRange::prefix(&request.prefix) }
}

#[inline]
fn add(sum: &mut KeySizes, more: KeySizes) {
    sum.keys += more.keys;
    sum.live_bytes += more.live_bytes;
    sum.history_bytes += more.history_bytes;
}

fn to_message(sizes: KeySizes) -> Option<pb::SpaceSums> {
    let [keys, live_bytes, history_bytes] =
        [sizes.keys, sizes.live_bytes, sizes.history_bytes].map(i64::cast_unsigned);
    Some(pb::SpaceSums { keys, live_bytes, history_bytes })
}
