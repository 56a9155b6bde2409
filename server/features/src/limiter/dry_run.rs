//! Estimates whom a limit would have rejected or delayed, from the sums of past requests.

use std::array::from_fn;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use engine::{Error, View};
use server_base::admin_api::gravenpb::limit_bound::Measure;
use server_base::admin_api::gravenpb::{LimitBound, LimitUsage, LoadFacts};

use crate::limiter::limit::Limit;
use crate::limiter::measure::scan;
use crate::limiter::read::{MAX_WAIT, PROBE_KEYS, max_small_read_bytes};
use crate::limiter::space::size_bounds;
use crate::limiter::target::Target;

const LARGEST_CHILDREN: usize = 100;
/// With more rows than this, the keys with few requests are summed up under the target.
const MAX_SEPARATE_ROWS: usize = 20;
const MIN_KEY_REQUESTS: u64 = 5;
/// A busy member counts some requests one step late. So a step may use what the previous one has left, up to this share.
const LATE_SHARE: f64 = 0.25;
/// The requests of a limited client are summed up to this many slashes, as in `/registry/pods/NAMESPACE/`.
const CLIENT_DEPTH: usize = 4;
/// The indexes of a child's rates.
const WRITES: usize = 0;
const WRITE_BYTES: usize = 1;
const SMALL_READS: usize = 2;
const LARGE_READS: usize = 3;

/// The small reads, the large reads or the writes of one client in one place.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Affected {
    /// A child of the target, or else a prefix or key one level below it.
    pub prefix: Bytes,
    /// As in [`LoadFacts`].
    pub client: String,
    /// False for writes.
    pub is_read: bool,
    /// See [`max_small_read_bytes`].
    pub is_small_read: bool,
    /// A read waits this long for each one ahead of it, if its deadline allows that. `None`: the requests are rejected.
    pub turn: Option<Duration>,
    /// All requests.
    pub requests: u64,
    /// Those that the limit would have rejected or delayed.
    pub affected: u64,
}

/// The clients whose requests exceed `limit`, most affected first. `steps` are the sums of consecutive periods, oldest
/// first. Of sizes, this checks only those of single keys.
///
/// A rate cannot tell its clients apart, so all requests of a step have the same chance to be rejected.
///
/// The sums hide bursts within a step, and have no deadlines. They give only the average size of a client's reads of a
/// range, and do not tell small pages from other small reads. So gets that would pass beside such a list count as affected.
pub fn dry_run(limit: &Limit, steps: &[Vec<LoadFacts>], step_seconds: u64) -> Vec<Affected> {
    let target = &limit.target;
    let mut rates = BTreeMap::<&[u8], [Rate; 4]>::new();
    let mut sums = BTreeMap::<(&[u8], &str, usize), Sum>::new();
    let small_bytes = max_small_read_bytes(limit.max(Measure::ReadBytes).unwrap_or(0));
    let allowance = |measure| limit.max(measure).map(|max| max as f64 * step_seconds as f64);
    for (step, loads) in steps.iter().enumerate() {
        let mut children = BTreeMap::<&[u8], Vec<&LoadFacts>>::new();
        for load in loads.iter().filter(|load| target.covers(user_of(load), &load.prefix)) {
            children.entry(target.child(&load.prefix)).or_default().push(load);
        }
        for (child, loads) in children {
            let rates = rates.entry(child).or_default();
            let demands = [WRITES, WRITE_BYTES, SMALL_READS, LARGE_READS].map(|rate| {
                let each = loads.iter().map(|load| demand(load, rate, small_bytes));
                each.fold((0.0, 0.0), |sum, one| (sum.0 + one.0 as f64, sum.1 + one.1 as f64))
            });
            // Small and large reads each get what the others leave, and at least half.
            let rest = |taken: f64| allowance(Measure::ReadBytes).map(|all| (all - taken).max(all / 2.0));
            let small = rest(demands[LARGE_READS].1 + rates[LARGE_READS].debt.max(0.0));
            let large = rest(demands[SMALL_READS].1);
            let allowances = [allowance(Measure::Writes), allowance(Measure::WriteBytes), small, large];
            let excess: [f64; 4] =
                from_fn(|at| allowances[at].map_or(0.0, |max| rates[at].excess(max, step, demands[at])));
            for load in loads {
                let rejected =
                    if is_too_large(limit, load) { 1.0 } else { excess[WRITES].max(excess[WRITE_BYTES]) };
                for rate in [WRITES, SMALL_READS, LARGE_READS] {
                    let requests = demand(load, rate, small_bytes).0;
                    let affected = requests as f64 * if rate == WRITES { rejected } else { excess[rate] };
                    let sum =
                        sums.entry((place(target, &load.prefix), load.client.as_str(), rate)).or_default();
                    add(sum, (requests, affected, affected * rates[rate].turn_steps * step_seconds as f64));
                }
            }
        }
    }
    if sums.values().filter(|(_, affected, _)| *affected > 0.0).count() > MAX_SEPARATE_ROWS {
        let rest: &[u8] = if target.client().is_some() { &[] } else { &target.name };
        for ((prefix, client, rate), sum) in std::mem::take(&mut sums) {
            let is_rare_key = sum.0 < MIN_KEY_REQUESTS && !prefix.ends_with(b"/");
            add(sums.entry((if is_rare_key { rest } else { prefix }, client, rate)).or_default(), sum);
        }
    }
    let affected = sums.into_iter().filter(|(_, (_, affected, _))| *affected > 0.0);
    let mut affected: Vec<_> = affected
        .map(|((prefix, client, rate), (requests, affected, turn_seconds))| Affected {
            prefix: Bytes::copy_from_slice(prefix),
            client: client.to_owned(),
            is_read: rate != WRITES,
            is_small_read: rate == SMALL_READS,
            turn: Duration::try_from_secs_f64(turn_seconds / affected)
                .ok()
                .filter(|turn| rate != WRITES && turn_seconds > 0.0 && *turn <= MAX_WAIT),
            requests,
            affected: (affected.round() as u64).max(1),
        })
        .collect();
    affected.sort_by_key(|one| Reverse(one.affected));
    affected
}

/// For each bound on a size, the target or its largest children. `None` if `pause` has ended the scan.
pub fn largest_sizes(
    limit: &Limit,
    view: &View,
    pause: impl FnMut() -> ControlFlow<()>,
) -> Result<Option<Vec<LimitUsage>>, Error> {
    if !limit.bounds_size() {
        return Ok(Some(Vec::new()));
    }
    let Some(sums) = scan(limit, view, pause)? else { return Ok(None) };
    let (mut sums, mut largest) = (Vec::from_iter(sums), Vec::new());
    for (measure, max) in size_bounds(limit) {
        sums.sort_by(|one, other| (other.1.get(measure), &one.0).cmp(&(one.1.get(measure), &other.0)));
        largest.extend(sums.iter().take(LARGEST_CHILDREN).map(|(child, size)| LimitUsage {
            bound: Some(LimitBound { measure: measure.into(), max: max.cast_unsigned() }),
            used: size.get(measure).max(0).cast_unsigned(),
            child: Bytes::copy_from_slice(child),
            ..LimitUsage::default()
        }));
    }
    Ok(Some(largest))
}

/// All requests, the affected ones, and the seconds of their turns.
type Sum = (u64, f64, f64);

fn add(sum: &mut Sum, more: Sum) {
    *sum = (sum.0.saturating_add(more.0), sum.1 + more.1, sum.2 + more.2);
}

/// A `Bucket` in whole steps.
#[derive(Default)]
struct Rate {
    /// What the last admitted request took beyond the allowance. Negative if some was left.
    debt: f64,
    next_step: usize,
    /// The steps that pay for the last admitted request. 0 if there was none.
    turn_steps: f64,
}

impl Rate {
    /// The share of a step's requests that find nothing left.
    fn excess(&mut self, allowance: f64, step: usize, (requests, amount): (f64, f64)) -> f64 {
        if step > self.next_step {
            self.debt = (self.debt - allowance * (step - self.next_step) as f64).max(0.0);
        }
        let left = allowance - self.debt;
        let each = amount / requests.max(1.0);
        let admitted = if left > 0.0 { (left / each).ceil().min(requests) } else { 0.0 };
        self.debt = (admitted * each - left).max(-allowance * LATE_SHARE);
        self.next_step = step + 1;
        self.turn_steps = if admitted > 0.0 { each / allowance } else { self.turn_steps };
        (requests - admitted) / requests.max(1.0)
    }
}

/// The requests that count under a rate, and their amount.
fn demand(load: &LoadFacts, rate: usize, small_bytes: u64) -> (u64, u64) {
    let is_small = load.read_bytes / load.reads.max(1) <= small_bytes;
    match rate {
        WRITES => (load.writes, load.writes),
        WRITE_BYTES => (load.writes, load.write_bytes),
        _ if is_small != (rate == SMALL_READS) || PROBE_KEYS.contains(&&load.prefix[..]) => (0, 0),
        _ => (load.reads, load.read_bytes),
    }
}

fn is_too_large(limit: &Limit, load: &LoadFacts) -> bool {
    let is_alone = limit.target.is_key() || limit.target.group(&load.prefix).is_none();
    is_alone && limit.max(Measure::Bytes).is_some_and(|max| load.write_bytes / load.writes.max(1) > max)
}

fn user_of(load: &LoadFacts) -> &str {
    let client = load.client.split(" for field manager ").next().unwrap_or_default();
    client.rsplit_once(" at ").map_or("", |(user, _)| user)
}

fn place<'k>(target: &Target, key: &'k [u8]) -> &'k [u8] {
    if target.has_children() {
        return target.child(key);
    }
    let (start, depth) = if target.client().is_some() { (0, CLIENT_DEPTH) } else { (target.name.len(), 1) };
    let separators = (start..key.len()).filter(|at| key[*at] == b'/');
    separators.take(depth).last().map_or(key, |at| &key[..=at])
}
