//! The model of `gravenctl limit`, and the steps of the features with limits.
//!
//! LIMITS.md allows some inexactness, so the model has two bounds: where a limit may reject a write, and where it must.
//! A slow machine only moves them further apart. A limit never rejects a read here, because the read can wait.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use api::etcdserverpb::{PutRequest, RangeRequest};
use bytes::Bytes;
use harness::test_support::eventually;
use server_base::admin_api::gravenpb::limit_bound::Measure;
use server_base::admin_api::gravenpb::limit_target::Scope;
use server_base::admin_api::gravenpb::limits_client::LimitsClient;
use server_base::admin_api::gravenpb::{LimitBound, LimitTarget, ListLimitsRequest, SetLimitRequest};
use tests::twin::{Request, Response};

use super::data::{self, LISTED, OBJECTS, TOUCHED};
use super::model::Model;
use super::requests::{delete_prefix, prefix, put, puts_of};
use super::run::{Run, block_on};

/// For each key of `TOUCHED`, whose value uses up minutes of it.
const WRITE_BYTES_PER_SECOND: usize = 100;
/// The member forgets a larger excess.
const MAX_EXCESS: Duration = Duration::from_secs(3600);
/// The first page of a list of `LISTED` exceeds it.
const READ_BYTES_PER_SECOND: usize = 150_000;
const PAGE_KEYS: i64 = 9;

#[derive(Default)]
pub(crate) struct Limits {
    sizes: Vec<SizeLimit>,
    /// The other members, whether they run or not.
    pub(crate) peers: usize,
    /// By key, if `TOUCHED` has a limit.
    write_rates: Option<BTreeMap<Bytes, Rate>>,
}

struct SizeLimit {
    prefix: &'static str,
    measure: Measure,
    max: usize,
    /// The result of `used` when the member last reported that size.
    measured: Option<(usize, i64)>,
    /// By key: the growth that a write may have reserved, and the revision before that write.
    reserved: BTreeMap<Bytes, (usize, i64)>,
}

struct Rate {
    /// The bytes of all writes, including those that failed.
    sent: usize,
    /// The successful writes have used up the rate until at least this time.
    used_until: Instant,
}

impl SizeLimit {
    fn size(&self, key: &[u8], value_bytes: usize) -> usize {
        if self.measure == Measure::Keys { 1 } else { key.len() + value_bytes }
    }

    /// The size, and the revision of the last change below the prefix.
    fn used(&self, model: &Model) -> (usize, i64) {
        let range = prefix(self.prefix);
        let kvs = model.keys(&range.key, &range.range_end);
        let changed = kvs.iter().map(|kv| kv.mod_revision).max().unwrap_or(0);
        (kvs.iter().map(|kv| self.size(&kv.key, kv.value.len())).sum(), changed)
    }

    /// Whether the limit may reject these puts, and whether it must. A request that is limited reserves nothing.
    fn judge(
        &mut self,
        puts: &BTreeMap<&Bytes, usize>,
        model: &Model,
        peers: usize,
        is_limited: bool,
    ) -> (bool, bool) {
        let reserved: usize = self.reserved.values().map(|(growth, _)| growth).sum();
        let mut total = 0;
        for (&key, &bytes) in puts.iter().filter(|(key, _)| key.starts_with(self.prefix.as_bytes())) {
            let stored = model.get(key).map_or(0, |kv| self.size(key, kv.value.len()));
            let growth = self.size(key, bytes).saturating_sub(stored);
            if !is_limited {
                let reservation = self.reserved.entry(key.clone()).or_default();
                *reservation = (reservation.0.max(growth), model.revision);
            }
            total += growth;
        }
        if total == 0 {
            return (false, false);
        }
        let free = self.max.saturating_sub(self.used(model).0);
        // A write without others in flight may take all of the free space.
        let share = if reserved > 0 { free / (peers + 1) } else { free };
        (reserved + total > share, total > free)
    }
}

impl Limits {
    /// A start forgets rates and reservations, and measures the sizes again.
    pub(crate) fn reset(&mut self) {
        for limit in &mut self.sizes {
            limit.measured = None;
            limit.reserved.clear();
        }
        self.write_rates.iter_mut().for_each(BTreeMap::clear);
    }

    /// Returns whether a limit has rejected the request. `model` does not have the request yet.
    pub(crate) fn check(
        &mut self,
        request: &Request,
        response: &Response,
        model: &Model,
        sent_at: Instant,
    ) -> Result<bool> {
        // Each key counts once, with its longest value. A put that keeps the value writes it again.
        let mut puts = BTreeMap::new();
        for put in puts_of(request) {
            let kept = model.get(&put.key).filter(|_| put.ignore_value);
            let bytes = puts.entry(&put.key).or_default();
            *bytes = kept.map_or(put.value.len(), |kv| kv.value.len()).max(*bytes);
        }
        let is_accepted = !matches!(response, Response::Rejected(..));
        let (is_limited, mut may_reject) = (is_limited(response), false);
        for limit in &mut self.sizes {
            let (may, must) = limit.judge(&puts, model, self.peers, is_limited);
            ensure!(!(must && is_accepted), "a write has passed the limit on the size of {}", limit.prefix);
            may_reject |= may;
        }
        for (&key, bytes) in puts.iter().filter(|(key, _)| key.starts_with(TOUCHED.as_bytes())) {
            let Some(rates) = &mut self.write_rates else { break };
            let rate = rates.entry(key.clone()).or_insert(Rate { sent: 0, used_until: sent_at });
            may_reject |= rate.sent >= WRITE_BYTES_PER_SECOND;
            rate.sent += key.len() + bytes;
            if is_accepted {
                let must = rate.used_until > Instant::now() + Duration::from_secs(1);
                ensure!(!must, "a write has passed the limit on the rate of {key:?}");
                let time = Duration::from_secs(((key.len() + bytes) / WRITE_BYTES_PER_SECOND) as u64);
                rate.used_until = (rate.used_until.max(sent_at) + time).min(sent_at + MAX_EXCESS);
            }
        }
        ensure!(may_reject || !is_limited, "no limit may reject this request: {response:?}");
        Ok(is_limited)
    }
}

fn is_limited(response: &Response) -> bool {
    let code = tonic::Code::ResourceExhausted as i32;
    matches!(response, Response::Rejected(found, text) if *found == code && text.contains("limit exceeded"))
}

/// A member measures sizes in the background after a start or a compaction, and until then a limit is not exact.
pub(crate) fn await_sizes(run: &mut Run, request: &Request) -> Result<()> {
    let puts = puts_of(request);
    let is_outdated = run.limits.sizes.iter().any(|limit| {
        puts.iter().any(|put| put.key.starts_with(limit.prefix.as_bytes()))
            && limit.measured != Some(limit.used(&run.model))
    });
    if is_outdated { compare_sizes(run) } else { Ok(()) }
}

/// Waits until the member reports the model's sizes.
pub(crate) fn compare_sizes(run: &mut Run) -> Result<()> {
    let mut client = LimitsClient::new(run.channel());
    for limit in &mut run.limits.sizes {
        limit.measured = Some(limit.used(&run.model));
        limit.reserved.retain(|key, (_, at)| run.model.get(key).is_none_or(|kv| kv.mod_revision <= *at));
    }
    block_on(eventually("the limits have the model's sizes", async || {
        let listed = client.list(ListLimitsRequest::default()).await?.into_inner().limits;
        for SizeLimit { prefix, measured, .. } in &run.limits.sizes {
            let status = listed.iter().find(|it| it.target.as_ref().is_some_and(|it| it.name == *prefix));
            let used = status.map(|status| status.usage[0].used as usize);
            ensure!(used == measured.map(|(size, _)| size), "{prefix} has {used:?}, not {measured:?}");
        }
        Ok(())
    }))
}

fn set(run: &Run, prefix: &'static str, scope: Scope, measure: Measure, max: usize) -> Result<()> {
    let target = LimitTarget { name: prefix.into(), scope: scope as i32, ..LimitTarget::default() };
    let bounds = vec![LimitBound { measure: measure as i32, max: max as u64 }];
    let request = SetLimitRequest { target: Some(target), bounds, ..SetLimitRequest::default() };
    block_on(LimitsClient::new(run.channel()).set(request))?;
    Ok(())
}

/// Leaves little room below prefixes that the random requests write to.
pub(crate) fn limit_sizes(run: &mut Run) -> Result<bool> {
    for (prefix, measure, room) in
        [("key/", Measure::Keys, 3), ("a", Measure::Bytes, 500), (OBJECTS, Measure::Bytes, 1000)]
    {
        let mut limit = SizeLimit { prefix, measure, max: 0, measured: None, reserved: BTreeMap::new() };
        limit.max = limit.used(&run.model).0 + room;
        set(run, prefix, Scope::Prefix, measure, limit.max)?;
        run.limits.sizes.push(limit);
    }
    Ok(false)
}

/// Adds objects until the limit rejects one, and deletes them again.
pub(crate) fn exceed_size(run: &mut Run) -> Result<bool> {
    let (added, mut number) = (format!("{OBJECTS}added/"), 0);
    let response = loop {
        number += 1;
        match run
            .send(&Request::Put(put(data::key(&added, number), data::text(number, data::OBJECT_BYTES))))?
        {
            Response::Put(_) => {}
            rejected => break rejected,
        }
    };
    run.send(&delete_prefix(&added))?;
    Ok(is_limited(&response))
}

pub(crate) fn limit_writes(run: &mut Run) -> Result<bool> {
    set(run, TOUCHED, Scope::EachKey, Measure::WriteBytes, WRITE_BYTES_PER_SECOND)?;
    run.limits.write_rates = Some(BTreeMap::new());
    Ok(false)
}

/// Writes a key twice, the first time perhaps without sending its value.
pub(crate) fn exceed_writes(run: &mut Run) -> Result<bool> {
    let key = data::key(TOUCHED, run.rng.below(data::TOUCHED_COUNT));
    let touch = Request::Put(PutRequest { ignore_value: true, ..put(key.clone(), "") });
    let write = Request::Put(put(key, data::text(0, data::OBJECT_BYTES)));
    let first = if run.rng.one_in(3) { &write } else { &touch };
    run.send(first)?;
    Ok(is_limited(&run.send(&touch)?))
}

pub(crate) fn limit_reads(run: &mut Run) -> Result<bool> {
    set(run, LISTED, Scope::Prefix, Measure::ReadBytes, READ_BYTES_PER_SECOND).map(|()| false)
}

/// Lists more than the rate allows at once. The list must end, and must have waited.
pub(crate) fn exceed_reads(run: &mut Run) -> Result<bool> {
    let started = Instant::now();
    let range = RangeRequest { limit: PAGE_KEYS, ..prefix(LISTED) };
    let Some(pages) = run.list(range.clone())? else {
        // After a compaction has ended a list, the next attempt does not wait.
        while run.list(range.clone())?.is_none() {}
        return Ok(false);
    };
    let before_last: usize = pages.iter().rev().skip(1).sum();
    let excess = before_last.saturating_sub(READ_BYTES_PER_SECOND);
    let wait = Duration::from_secs_f64(excess as f64 / READ_BYTES_PER_SECOND as f64);
    ensure!(started.elapsed() >= wait, "pages of {pages:?} bytes have not waited for their limit");
    Ok(excess > 0)
}
