//! Limits as a table or as JSON, for `limit` and `top`. All text in a row is escaped.

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use server_base::admin_api::gravenpb::limit_bound::Measure;
use server_base::admin_api::gravenpb::{LimitExpiry, LimitStatus};

use super::amount;
use crate::cli::printable;
use crate::cli::table::{align, count};

/// One bound of a limit.
#[derive(Serialize)]
pub(crate) struct Row {
    id: String,
    target: String,
    scope: String,
    name: String,
    name_base64: String,
    #[serde(skip)]
    kind: Measure,
    measure: &'static str,
    max: u64,
    used: u64,
    /// The child that `used` is about.
    child: String,
    rejected: u64,
    /// Seconds since 1970. Like the next two, it is null for a permanent bound.
    expires_at: Option<u64>,
    remaining_seconds: Option<u64>,
    /// The bound that holds after the expiry, if there is one.
    permanent_max: Option<u64>,
}

impl Row {
    /// Higher for a bound that has rejected requests, and then for one that is nearly used up.
    pub(crate) fn rank(&self) -> f64 {
        f64::from(self.rejected > 0) + (self.used as f64 / self.max.max(1) as f64).min(1.0)
    }

    fn expiry(&self) -> String {
        let Some(seconds) = self.remaining_seconds else { return "never".to_owned() };
        let then = self.permanent_max.map(|max| format!(", then {}", amount::show(self.kind, max)));
        format!(
            "in {}{}",
            features::diagnosis::duration(seconds.saturating_mul(1_000_000)),
            then.unwrap_or_default()
        )
    }
}

pub(crate) fn rows(limits: &[LimitStatus], expiries: &[LimitExpiry]) -> Vec<Row> {
    let expiries: HashMap<_, _> = expiries
        .iter()
        .map(|expiry| ((&expiry.id, expiry.bound.unwrap_or_default().measure), expiry))
        .collect();
    let mut rows = Vec::new();
    for limit in limits {
        let target = limit.target.clone().unwrap_or_default();
        for usage in &limit.usage {
            let bound = usage.bound.unwrap_or_default();
            let expiry = expiries.get(&(&limit.id, bound.measure));
            rows.push(Row {
                id: printable(&limit.id),
                target: printable(&limit.description),
                scope: target.scope().as_str_name().to_lowercase(),
                name: printable(&target.name),
                name_base64: STANDARD.encode(&target.name),
                kind: bound.measure(),
                measure: amount::flag(bound.measure()),
                max: bound.max,
                used: usage.used,
                child: printable(&usage.child),
                rejected: usage.rejected,
                expires_at: expiry.map(|expiry| expiry.expires_at),
                remaining_seconds: expiry.map(|expiry| expiry.remaining_seconds),
                permanent_max: expiry.and_then(|expiry| expiry.permanent).map(|bound| bound.max),
            });
        }
    }
    rows
}

pub(crate) fn table(rows: &[Row]) -> Vec<String> {
    let cells = |row: &Row| {
        let child = if row.child.is_empty() { String::new() } else { format!(", most by {}", row.child) };
        let [max, used] = [row.max, row.used].map(|amount| amount::show(row.kind, amount));
        vec![
            max,
            used,
            count(row.rejected),
            row.measure.to_owned(),
            row.id.clone(),
            row.expiry(),
            format!("{}{child}", row.target),
        ]
    };
    align(
        &["LIMIT", "USED", "REJECTED", "MEASURE", "ID", "EXPIRES", "TARGET"],
        3,
        rows.iter().map(cells).collect(),
    )
}
