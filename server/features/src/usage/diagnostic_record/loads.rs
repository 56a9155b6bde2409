//! The busiest clients and prefixes of an interval.
//!
//! A prefix ends with a separator, so the record never has the last part of a key, which `defrag` could not erase.

use std::cmp::Reverse;
use std::collections::HashSet;

use bytes::Bytes;
use server_base::admin_api::gravenpb::{self as pb, RecordedLoad};

use super::shortened;
use crate::usage::grouping::DEFAULT_SEPARATOR;
use crate::usage::traffic::Sample;

const MAX_PREFIX_BYTES: usize = 96;
const MAX_USER_BYTES: usize = 64;

pub(super) fn loads_of_samples(samples: &[Sample]) -> Vec<RecordedLoad> {
    let load = |sample: &Sample| {
        let user = shortened(&sample.client.user, MAX_USER_BYTES);
        RecordedLoad {
            step: 0,
            prefix: Bytes::copy_from_slice(parent(&sample.key.bytes)),
            client: Some(pb::ClientName { address: sample.client.address.clone(), user }),
            sums: Some(sample.sums.to_message()),
        }
    };
    samples.iter().map(load).collect()
}

/// Leaves at most `max` loads with the same total, the busiest first. The smaller ones lose their client or the end of
/// their prefix, whichever varies more, until enough of them are equal.
pub(super) fn reduce_loads(loads: &mut Vec<RecordedLoad>, max: usize) {
    loop {
        merge_equal(loads);
        if loads.len() <= max.max(1) {
            return;
        }
        let small = &mut loads[max / 2..];
        let clients = small.iter().map(|load| &load.client).collect::<HashSet<_>>().len();
        let prefixes = small.iter().map(|load| &load.prefix[..]).collect::<HashSet<_>>().len();
        let depth = |load: &RecordedLoad| {
            let separators = load.prefix.iter().filter(|byte| **byte == DEFAULT_SEPARATOR).count();
            separators + usize::from(!load.prefix.is_empty())
        };
        let deepest = small.iter().map(depth).max().unwrap_or(0);
        for load in small {
            if clients > prefixes {
                load.client = None;
            } else if depth(load) == deepest {
                let len = parent(&load.prefix[..load.prefix.len().saturating_sub(1)]).len();
                load.prefix.truncate(len);
            }
        }
    }
}

fn merge_equal(loads: &mut Vec<RecordedLoad>) {
    fn identity(load: &RecordedLoad) -> (&[u8], Option<(&str, &str)>) {
        (&load.prefix[..], load.client.as_ref().map(|client| (&client.address[..], &client.user[..])))
    }
    loads.sort_by(|one, other| identity(one).cmp(&identity(other)));
    loads.dedup_by(|next, kept| {
        let is_same = identity(next) == identity(kept);
        if is_same {
            let (sums, more) = (kept.sums.get_or_insert_default(), next.sums.unwrap_or_default());
            sums.reads = sums.reads.saturating_add(more.reads);
            sums.writes = sums.writes.saturating_add(more.writes);
            sums.read_bytes = sums.read_bytes.saturating_add(more.read_bytes);
            sums.write_bytes = sums.write_bytes.saturating_add(more.write_bytes);
        }
        is_same
    });
    loads.sort_by_key(|load| Reverse(weight(load.sums.unwrap_or_default())));
}

/// 4 KiB weigh as much as one request.
fn weight(sums: pb::TrafficSums) -> u64 {
    let requests = sums.reads.saturating_add(sums.writes);
    requests.saturating_add(sums.read_bytes.saturating_add(sums.write_bytes) / 4096)
}

/// The part of `key` up to and including its last separator.
pub(super) fn parent(key: &[u8]) -> &[u8] {
    let key = &key[..key.len().min(MAX_PREFIX_BYTES)];
    &key[..key.iter().rposition(|byte| *byte == DEFAULT_SEPARATOR).map_or(0, |at| at + 1)]
}
