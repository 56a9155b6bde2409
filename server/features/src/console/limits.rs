//! The bounds of the requests of `gravenpb.Keys` and `gravenpb.Kubernetes`.

use std::time::Duration;

use net::front::grpc::{Code, Status};

pub(crate) const MAX_TEXT_BYTES: usize = 1024;
/// A search responds once its matches have this size.
pub(crate) const MAX_MATCHES_BYTES: usize = 256 << 10;
/// The prefix of a change is cut after this length.
pub(crate) const MAX_CHANGE_PREFIX_BYTES: usize = 1024;
/// Indentation can make an object's YAML a hundred times as long as its value.
pub(crate) const MAX_YAML_BYTES: usize = 8 << 20;

const DEFAULT_ROWS: u32 = 100;
const MAX_ROWS: u32 = 1000;
const DEFAULT_BUDGET_MS: u32 = 250;
/// A scan holds a view of the store for this long.
pub(crate) const MAX_BUDGET_MS: u32 = 2000;

pub(crate) fn rows(limit: u32) -> usize {
    (if limit == 0 { DEFAULT_ROWS } else { limit }) as usize
}

pub(crate) fn time(budget_ms: u32) -> Duration {
    Duration::from_millis(u64::from(if budget_ms == 0 { DEFAULT_BUDGET_MS } else { budget_ms }))
}

pub(crate) fn check_rows(limit: u32) -> Result<(), Status> {
    require(limit <= MAX_ROWS, format_args!("limit must be at most {MAX_ROWS}"))
}

pub(crate) fn check_time(budget_ms: u32) -> Result<(), Status> {
    require(budget_ms <= MAX_BUDGET_MS, format_args!("budget_ms must be at most {MAX_BUDGET_MS}"))
}

pub(crate) fn check_revision(name: &str, revision: i64) -> Result<(), Status> {
    require(revision >= 0, format_args!("{name} must not be negative"))
}

pub(crate) fn require(is_valid: bool, rule: std::fmt::Arguments<'_>) -> Result<(), Status> {
    if is_valid { Ok(()) } else { Err(Status::new(Code::InvalidArgument, format!("graven: {rule}"))) }
}
