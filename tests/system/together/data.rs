//! The keys that a run begins with. Their number follows the run's size.

use anyhow::Result;
use api::etcdserverpb::{LeaseGrantRequest, PutRequest};
use bytes::Bytes;
use tests::twin::Request;

use super::requests::put;
use super::run::Run;

/// The oldest keys. They would compress, but `--uncompressed-prefixes` names them.
pub(crate) const SECRETS: &str = "secret/";
/// Most of the data. Every third key has a lease, and every fourth an older version.
pub(crate) const OBJECTS: &str = "object/";
/// Keys for the limit on reads, as many at any size.
pub(crate) const LISTED: &str = "listed/";
/// Keys for the limit on writes, as many at any size.
pub(crate) const TOUCHED: &str = "touched/";

/// At size 1.
pub(crate) const OBJECT_COUNT: usize = 300;
pub(crate) const OBJECT_BYTES: usize = 9000;
pub(crate) const TOUCHED_COUNT: usize = 8;
const SECRET_COUNT: usize = 44;
const SECRET_BYTES: usize = 32 << 10;
const LISTED_COUNT: usize = 12;
/// Of the listed and the touched keys.
const LIMITED_BYTES: usize = 20_000;

/// The random requests do not know this lease.
const LEASE: i64 = 5000;
pub(crate) const LONG_TTL: i64 = 100_000;

pub(crate) fn key(prefix: &str, number: usize) -> Bytes {
    format!("{prefix}{number:06}").into()
}

/// A value that compresses well. The values of ascending numbers are not in order.
pub(crate) fn text(number: usize, bytes: usize) -> Bytes {
    let line = format!("{{\"rank\":{},\"number\":{number},\"phase\":\"Running\"}},", number * 37 % 101);
    Bytes::from(line.repeat(bytes / line.len() + 1)).slice(..bytes)
}

/// The keys that the random requests name.
pub(crate) fn hot_keys(size: usize) -> Vec<Bytes> {
    let objects = [0, 1, 3, 4, 150, 153, 298, 299].map(|number| key(OBJECTS, number * size));
    let others = [SECRETS, LISTED, TOUCHED].into_iter().flat_map(|prefix| [0, 3].map(|n| key(prefix, n)));
    objects.into_iter().chain(others).chain([OBJECTS.into()]).collect()
}

pub(crate) fn load(run: &mut Run) -> Result<()> {
    run.send(&Request::LeaseGrant(LeaseGrantRequest { id: LEASE, ttl: LONG_TTL }))?;
    let puts = |prefix, count, bytes| (0..count).map(move |n| put(key(prefix, n), text(n, bytes)));
    let object = |n: usize, version: usize| PutRequest {
        lease: if n.is_multiple_of(3) { LEASE } else { 0 },
        ..put(key(OBJECTS, n), text(n + version, OBJECT_BYTES))
    };
    let objects = OBJECT_COUNT * run.size;
    run.put_all(puts(SECRETS, SECRET_COUNT * run.size, SECRET_BYTES))?;
    run.put_all((0..objects).step_by(4).map(|n| object(n, 1)))?;
    // The order of the history is not that of the keys.
    run.put_all((0..objects).map(|n| object(n * 7919 % objects, 0)))?;
    run.put_all(puts(LISTED, LISTED_COUNT, LIMITED_BYTES))?;
    run.put_all(puts(TOUCHED, TOUCHED_COUNT, LIMITED_BYTES))
}
