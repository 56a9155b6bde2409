//! A limit: a target, and the maximum of some measures.

use std::time::Duration;

use server_base::admin_api::gravenpb::limit_bound::Measure;
use server_base::admin_api::gravenpb::limit_target::Scope;
use server_base::admin_api::gravenpb::{LimitBound, LimitTarget};
use server_base::grpc::Status;

use super::target::{Target, invalid};

/// In the order of their numbers, which index arrays. The rates are first.
pub(crate) const MEASURES: [Measure; 5] =
    [Measure::Writes, Measure::WriteBytes, Measure::ReadBytes, Measure::Bytes, Measure::Keys];
pub(crate) const RATES: usize = 3;

/// Exact as an `f64`.
const MAX_BOUND: u64 = 1 << 53;
const MAX_EXPIRY_SECONDS: u64 = 365 * 24 * 3600;

/// The name of a measure in roles and metrics.
pub fn measure_name(measure: Measure) -> &'static str {
    ["writes", "write-bytes", "read-bytes", "bytes", "keys"][measure as usize]
}

/// A valid limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limit {
    /// A target has at most one limit.
    pub target: Target,
    max: [Option<u64>; MEASURES.len()],
    /// Seconds since 1970, for all bounds of a temporary limit and for none of a permanent one. Only the limit of a
    /// `Rule` may have both kinds.
    pub(crate) expires_at: [Option<u64>; MEASURES.len()],
}

impl Limit {
    /// Validates the limit of a request.
    pub fn new(target: Option<&LimitTarget>, bounds: &[LimitBound]) -> Result<Limit, Status> {
        let mut limit =
            Limit { target: Target::new(target)?, max: Default::default(), expires_at: Default::default() };
        for bound in bounds {
            let Ok(measure) = Measure::try_from(bound.measure) else {
                return invalid("a measure is unknown");
            };
            let name = measure_name(measure);
            if bound.max > MAX_BOUND {
                return invalid(format_args!("{name} is at most {MAX_BOUND}"));
            }
            if limit.max[measure as usize].replace(bound.max).is_some() {
                return invalid(format_args!("it has two bounds on {name}"));
            }
        }
        match limit.target.scope {
            _ if bounds.is_empty() => invalid("it has no bound"),
            Scope::Client if limit.bounds_size() => invalid(
                "keys have no owner, so limit the bytes and keys of the prefix that the client writes",
            ),
            Scope::Key | Scope::EachKey if limit.max(Measure::Keys).is_some() => {
                invalid("a single key has no number of keys")
            }
            _ => Ok(limit),
        }
    }

    /// Makes all bounds expire `seconds` after `unix_time`, rounded up to a whole second.
    pub fn expiring(self, seconds: u64, unix_time: Duration) -> Result<Limit, Status> {
        if !(1..=MAX_EXPIRY_SECONDS).contains(&seconds) {
            return invalid("its duration is from 1 second to 365 days");
        }
        let end = unix_time.as_secs() + u64::from(unix_time.subsec_nanos() > 0) + seconds;
        Ok(Limit { expires_at: self.max.map(|max| max.and(Some(end))), ..self })
    }

    /// Adds the bounds that only `previous` has.
    pub(crate) fn or(self, previous: &Limit) -> Limit {
        let source = |measure| if self.max(measure).is_some() { &self } else { previous };
        let max = MEASURES.map(|measure| source(measure).max(measure));
        let expires_at = MEASURES.map(|measure| source(measure).expires_at[measure as usize]);
        Limit { max, expires_at, ..self }
    }

    /// The bounds on some measures. `None` if there are none.
    pub(crate) fn only(&self, keep: impl Fn(Measure) -> bool) -> Option<Limit> {
        let kept = |all: [Option<u64>; MEASURES.len()]| {
            MEASURES.map(|measure| all[measure as usize].filter(|_| keep(measure)))
        };
        let limit =
            Limit { target: self.target.clone(), max: kept(self.max), expires_at: kept(self.expires_at) };
        limit.max.iter().any(Option::is_some).then_some(limit)
    }

    /// The bounds that have not expired. `None` if there are none.
    pub(crate) fn in_force(&self, unix_time: Duration) -> Option<Limit> {
        self.only(|measure| self.expires_at[measure as usize].is_none_or(|end| unix_time.as_secs() < end))
    }

    pub(crate) fn first_expiry(&self) -> Option<u64> {
        self.expires_at.into_iter().flatten().min()
    }

    pub(crate) fn is_temporary(&self) -> bool {
        self.first_expiry().is_some()
    }

    /// The bound on a measure.
    pub fn max(&self, measure: Measure) -> Option<u64> {
        self.max[measure as usize]
    }

    pub(crate) fn bounds(&self) -> impl Iterator<Item = (Measure, u64)> {
        MEASURES.into_iter().filter_map(|measure| Some((measure, self.max(measure)?)))
    }

    pub(crate) fn bounds_bytes(&self) -> bool {
        self.max(Measure::Bytes).is_some()
    }

    pub(crate) fn bounds_size(&self) -> bool {
        self.max[RATES..].iter().any(Option::is_some)
    }
}
