//! Checks that a load does not write among the keys of an application, nor compact their history.
//!
//! Keys from earlier loads are recognized by their names, and those of YCSB also by their values, so
//! a load can be repeated on the same server.

use api::etcdserverpb::{RangeRequest, RangeResponse};
use api::mvccpb::KeyValue;
use server_base::prefix::end_of;

use super::job::values::Values;
use super::plan::{Kind, Plan};
use crate::calls::call_once;
use crate::client::{Client, Method, Target, call_unary};
use crate::error::{Error, Result};
use crate::measure::Stop;

/// etcd counts all remaining keys for each page, so pages are large.
const PAGE_KEYS: i64 = 50_000;
const PAGE_VALUES: i64 = 200;

/// Reads the names of all keys below the load's prefix, or between its first and last key if it has no prefix.
///
/// # Errors
/// [`Error::Usage`] if no load has written one of them, or if they cannot be read.
pub(super) fn check(plan: &Plan, stop: &Stop) -> Result<()> {
    let is_ours = &mut |key: &[u8]| plan.key_format.generates(key);
    let remedy = if matches!(plan.kind, Kind::Ycsb { .. }) { "--engine" } else { "other --keys" };
    match plan.key_format.prefix(plan.key_size) {
        "" => {
            let [first, last] = [0, plan.key_space - 1].map(|number| plan.keys().key(number));
            let place = format!("from {} to {}", first.escape_ascii(), last.escape_ascii());
            check_range(plan, (first, successor(&last)), &place, remedy, stop, is_ours)
        }
        prefix => check_prefix(plan, prefix, remedy, stop, is_ours),
    }
}

/// Like [`check`], for a load that names its keys itself. `remedy` names the flag that moves them.
pub(super) fn check_prefix(
    plan: &Plan,
    prefix: &str,
    remedy: &str,
    stop: &Stop,
    is_ours: &mut dyn FnMut(&[u8]) -> bool,
) -> Result<()> {
    check_range(
        plan,
        (prefix.into(), end_of(prefix.as_bytes())),
        &format!("below {prefix}"),
        remedy,
        stop,
        is_ours,
    )
}

/// For a load that compacts or defragments the whole store. Fails with [`Error::Usage`] if there is any key that does
/// not have the load's `prefix`, or if that cannot be read.
pub(crate) fn check_store(target: &Target, prefix: &str) -> Result<()> {
    const NO_BOUND: &[u8] = b"\0";
    let rejected = |why: String| {
        Error::Usage(format!(
            "the load would compact or defragment the whole store at {}, {why}; use an empty test cluster, or give \
             --allow-other-keys",
            target.name(0)
        ))
    };
    let mut client = Client::connect(target, 1)?;
    for (key, end) in [(NO_BOUND.to_vec(), prefix.as_bytes()), (end_of(prefix.as_bytes()), NO_BOUND)] {
        let (key, range_end) = (key.into(), end.to_vec().into());
        let request = RangeRequest { key, range_end, limit: 1, keys_only: true, ..RangeRequest::default() };
        let found: RangeResponse = call_unary(&mut client, 0, Method::Range, &request)
            .map_err(|failure| rejected(format!("whose keys cannot be read: {failure}")))?;
        if let Some(other) = found.kvs.first() {
            return Err(rejected(format!("which has the key \"{}\"", other.key.escape_ascii())));
        }
    }
    Ok(())
}

fn successor(key: &[u8]) -> Vec<u8> {
    [key, b"\0"].concat()
}

/// `place` describes the range.
fn check_range(
    plan: &Plan,
    (start, end): (Vec<u8>, Vec<u8>),
    place: &str,
    remedy: &str,
    stop: &Stop,
    is_ours: &mut dyn FnMut(&[u8]) -> bool,
) -> Result<()> {
    // An application may well have a key such as `user42`.
    let reads_values = matches!(plan.kind, Kind::Ycsb { .. });
    let (place, mut client) =
        (format!("{place} at {}", plan.target.name(0)), Client::connect(&plan.target, 1)?);
    let mut request = RangeRequest {
        key: start.into(),
        range_end: end.into(),
        limit: if reads_values { PAGE_VALUES } else { PAGE_KEYS },
        keys_only: !reads_values,
        ..RangeRequest::default()
    };
    loop {
        let page: RangeResponse = call_once(&mut client, stop, None, Method::Range, &request)?.map_err(|why| {
            Error::Usage(format!(
                "cannot check for an application's keys {place}: {why}; to write there without the check, give \
                 --allow-other-keys"
            ))
        })?;
        let has_our_value =
            |kv: &KeyValue| !kv.value.is_empty() && Values::OF_CLUSTERS.is_right(&kv.key, &kv.value);
        if let Some(other) =
            page.kvs.iter().find(|kv| !is_ours(&kv.key) || (reads_values && !has_our_value(kv)))
        {
            return Err(Error::Usage(format!(
                "the load would write {place}, where the key \"{}\" is not from graven-bench; use a test cluster or \
                 {remedy}, or give --allow-other-keys",
                other.key.escape_ascii()
            )));
        }
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
        request.key = successor(&last.key).into();
    }
}
