//! A limit: a target, and the maximum of some measures.

use admin_api::gravenpb::limit_bound::Measure;
use admin_api::gravenpb::limit_target::Scope;
use admin_api::gravenpb::{LimitBound, LimitTarget};
use grpc::Status;

use crate::target::{Target, invalid};

/// In the order of their numbers, which index arrays. The rates are first.
pub(crate) const MEASURES: [Measure; 5] =
    [Measure::Writes, Measure::WriteBytes, Measure::ReadBytes, Measure::Bytes, Measure::Keys];
pub(crate) const RATES: usize = 3;

/// Exact as an `f64`.
const MAX_BOUND: u64 = 1 << 53;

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
}

impl Limit {
    /// Validates the limit of a request.
    pub fn new(target: Option<&LimitTarget>, bounds: &[LimitBound]) -> Result<Limit, Status> {
        let mut limit = Limit { target: Target::new(target)?, max: Default::default() };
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

    /// Adds the bounds that only `previous` has.
    pub(crate) fn or(self, previous: &Limit) -> Limit {
        Limit { max: MEASURES.map(|measure| self.max(measure).or(previous.max(measure))), ..self }
    }

    pub(crate) fn max(&self, measure: Measure) -> Option<u64> {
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
