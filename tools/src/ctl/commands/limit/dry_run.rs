//! `limit set --dry-run`: who would be affected by a limit, from the recent requests of all members.

use std::collections::{BTreeMap, BTreeSet};

use base::text;
use base::text::count;
use features::limiter::{self, Affected, Limit};
use futures_util::future::join_all;
use serde_json::json;
use server_base::admin_api::gravenpb as pb;
use server_base::admin_api::gravenpb::limit_bound::Measure;
use server_base::admin_api::gravenpb::limits_client::LimitsClient;

use super::{explain, rows};
use crate::cli::{Exit, align, printable, write_line};
use crate::ctl::client::{CallError, Retry};
use crate::ctl::commands::member;
use crate::ctl::session::Session;

const MAX_ROWS: usize = 20;

struct Report {
    /// The requests are from this many seconds.
    seconds: u64,
    /// The requests that the target covers.
    requests: u64,
    affected: Vec<Affected>,
    oversized: Vec<String>,
    has_rate: bool,
    small_bytes: u64,
    /// The recent writes that the target covers.
    writes: Vec<pb::LoadFacts>,
    sizes: Vec<pb::LimitUsage>,
    risk: String,
    /// The name of each member whose requests are unknown, and the reason.
    missing: Vec<(String, String)>,
}

pub(super) fn run(session: &Session, request: pb::SetLimitRequest, is_json: bool) -> Result<(), Exit> {
    let limit = Limit::new(request.target.as_ref(), &request.bounds)
        .map_err(|status| Exit::bad_args(printable(status.message.trim_start_matches("graven: "))))?;
    let request = pb::DryRunLimitRequest { target: request.target, bounds: request.bounds, with_sizes: true };
    let first = session.unary(Retry::Yes, LimitsClient::dry_run, &request).map_err(explain)?;
    let request = pb::DryRunLimitRequest { with_sizes: false, ..request };
    let Responses { received, missing } = ask_all(session, &request)?;
    let steps = merge(received.into_values().collect());
    let requests = steps.iter().flatten().map(|load| load.reads.saturating_add(load.writes));
    let report = Report {
        seconds: first.step_seconds.saturating_mul(steps.len().saturating_sub(1).max(1) as u64),
        requests: requests.fold(0, u64::saturating_add),
        affected: limiter::dry_run(&limit, &steps, first.step_seconds),
        oversized: request.bounds.iter().filter_map(|bound| oversized_line(bound, &steps)).collect(),
        small_bytes: limit.max(Measure::ReadBytes).map_or(0, limiter::max_small_read_bytes),
        has_rate: request
            .bounds
            .iter()
            .any(|bound| !matches!(bound.measure(), Measure::Bytes | Measure::Keys)),
        writes: steps.iter().flatten().filter(|load| load.writes > 0).cloned().collect(),
        sizes: first.sizes,
        risk: printable(first.risk.trim_start_matches("graven: ")),
        missing,
    };
    write_line(if is_json { report.json().to_string() } else { report.lines().join("\n") });
    Ok(())
}

struct Responses {
    /// By member ID.
    received: BTreeMap<u64, Vec<pb::LimitStep>>,
    /// The escaped name of each other member, and the reason.
    missing: Vec<(String, String)>,
}

/// Asks the given endpoints, and then the remaining members at their first client URL, which may be unreachable from
/// here.
fn ask_all(session: &Session, request: &pb::DryRunLimitRequest) -> Result<Responses, Exit> {
    let ask_each = |endpoints: Vec<&String>| {
        let deadline = session.deadline();
        let ask = async |endpoint: &String| {
            let client = session.client.to_endpoint(endpoint);
            let response = client.unary(Retry::Yes, deadline, LimitsClient::dry_run, request).await?;
            Ok::<_, CallError>((response.header.unwrap_or_default().member_id, response.steps))
        };
        session.run(join_all(endpoints.into_iter().map(ask)))
    };
    let members =
        member::fetch_list(session, false).map_err(|failure| Exit::error(printable(failure.to_string())))?;
    let mut received: BTreeMap<_, _> =
        ask_each(session.client.endpoints().iter().collect()).into_iter().flatten().collect();
    // A member without a client URL has never served a request.
    let others = members.members.iter().filter(|member| !received.contains_key(&member.id));
    let (others, urls): (Vec<_>, Vec<_>) =
        others.filter_map(|member| Some((member, member.client_urls.first()?))).unzip();
    let mut missing = Vec::new();
    for (member, response) in others.into_iter().zip(ask_each(urls)) {
        let reason = match response {
            Ok((id, steps)) if id == member.id => {
                received.insert(id, steps);
                continue;
            }
            Ok(_) => "its client URL leads to another member".to_owned(),
            Err(failure) if failure.has_code(tonic::Code::Unimplemented) => "it is etcd".to_owned(),
            Err(failure) => printable(failure.to_string()),
        };
        missing.push((printable(&member.name), reason));
    }
    Ok(Responses { received, missing })
}

/// The steps of all members end now, but a member that has just started has fewer.
fn merge(members: Vec<Vec<pb::LimitStep>>) -> Vec<Vec<pb::LoadFacts>> {
    let mut merged = vec![Vec::new(); members.iter().map(Vec::len).max().unwrap_or(0)];
    for steps in members {
        merged.iter_mut().rev().zip(steps.into_iter().rev()).for_each(|(all, step)| all.extend(step.loads));
    }
    merged
}

impl Report {
    fn lines(&self) -> Vec<String> {
        let recent = format!(
            "the {} requests that the limit covers in the last {} s",
            count(self.requests),
            self.seconds
        );
        let mut lines = Vec::new();
        if self.affected.is_empty() {
            let is_within = self.has_rate && self.oversized.is_empty();
            lines.extend(is_within.then(|| format!("None of {recent} would have exceeded a rate.")));
        } else {
            let total = self.affected.iter().map(|one| one.affected).fold(0, u64::saturating_add);
            lines.push(format!("Of {recent}, about {} would have been affected:", count(total)));
            let cells = |one: &Affected| {
                let effect = match one.turn {
                    Some(_) => "reads delayed or rejected",
                    None if one.is_read => "reads rejected",
                    None => "writes rejected",
                };
                let (client, prefix) = (printable(&one.client), printable(&one.prefix));
                vec![count(one.affected), count(one.requests), effect.to_owned(), client, prefix]
            };
            let rows = self.affected.iter().take(MAX_ROWS).map(cells).collect();
            lines.extend(align(&["AFFECTED", "OF", "EFFECT", "CLIENT", "KEYS"], 2, rows));
            if self.affected.len() > MAX_ROWS {
                lines.push(format!("and {} more; -w json has them all", self.affected.len() - MAX_ROWS));
            }
        }
        lines.extend_from_slice(&self.oversized);
        for (is_small, size) in [(false, "large"), (true, "small")] {
            let reads = self.affected.iter().filter(|one| one.is_small_read == is_small);
            lines.extend(reads.filter_map(|one| one.turn).max().map(|turn| {
                format!("A {size} read would wait {turn:.1?} for each one ahead of it, or be rejected if its deadline is sooner.")
            }));
        }
        if self.small_bytes > 0 && !self.affected.iter().any(|one| one.is_small_read) {
            lines.push(format!("Reads of up to {} would not wait.", text::byte_size(self.small_bytes)));
        }
        for sizes in self.sizes.chunk_by(|one, other| one.bound == other.bound) {
            let full = sizes.iter().filter(|size| is_full(size)).count();
            lines.extend(
                sizes.iter().take(full.clamp(1, MAX_ROWS)).map(|size| size_line(size, &self.writers(size))),
            );
            if full > MAX_ROWS {
                lines.push(format!("At least {} more children could not grow.", full - MAX_ROWS));
            }
        }
        lines.extend(
            self.missing
                .iter()
                .map(|(name, reason)| format!("The requests of member {name} are not included: {reason}.")),
        );
        if !self.risk.is_empty() {
            lines.push(format!("It needs --yes, because {}.", self.risk));
        }
        lines.push("Nothing was changed.".to_owned());
        lines
    }

    /// The clients that have recently written to a child, escaped.
    fn writers(&self, size: &pb::LimitUsage) -> Vec<String> {
        let writes = self.writes.iter().filter(|load| load.prefix.starts_with(&size.child));
        BTreeSet::from_iter(writes.map(|load| &load.client))
            .into_iter()
            .take(MAX_ROWS)
            .map(printable)
            .collect()
    }

    fn json(&self) -> serde_json::Value {
        let affected = self.affected.iter().map(|one| {
            let effect = if one.turn.is_some() { "delayed" } else { "rejected" };
            let (client, prefix) = (printable(&one.client), printable(&one.prefix));
            json!({"effect": effect, "client": client, "prefix": prefix, "requests": one.requests, "affected": one.affected,
                "is_read": one.is_read, "turn_seconds": one.turn.map(|turn| turn.as_secs_f64())})
        });
        let sizes = self.sizes.iter().map(|size| {
            let bound = size.bound.unwrap_or_default();
            let (measure, child) = (rows::amount_flag(bound.measure()), printable(&size.child));
            json!({"measure": measure, "max": bound.max, "used": size.used, "child": child, "is_full": is_full(size), "writers": self.writers(size)})
        });
        let missing = self.missing.iter().map(|(name, reason)| json!({"name": name, "error": reason}));
        json!({
            "seconds": self.seconds,
            "requests": self.requests,
            "affected": Vec::from_iter(affected),
            "oversized": self.oversized,
            "sizes": Vec::from_iter(sizes),
            "risk": self.risk,
            "missing_members": Vec::from_iter(missing),
        })
    }
}

/// The largest request, if it exceeds a rate by itself. It can pass, so it may not be among the affected ones.
fn oversized_line(bound: &pb::LimitBound, steps: &[Vec<pb::LoadFacts>]) -> Option<String> {
    let (kind, effect, bytes_of): (_, _, fn(&pb::LoadFacts) -> u64) = match bound.measure() {
        Measure::ReadBytes => {
            ("read", "large reads wait or fail", |load| load.read_bytes / load.reads.max(1))
        }
        Measure::WriteBytes => ("write", "writes fail", |load| load.write_bytes / load.writes.max(1)),
        _ => return None,
    };
    let load = steps.iter().flatten().max_by_key(|load| bytes_of(load))?;
    let seconds = bytes_of(load).saturating_sub(1).checked_div(bound.max).filter(|seconds| *seconds > 0)?;
    let (size, keys, client) =
        (text::byte_size(bytes_of(load)), text::quote(&load.prefix), printable(&load.client));
    Some(format!(
        "A {kind} of {size} at {keys} by {client} exceeds the rate. After it, {effect} for up to {seconds} s."
    ))
}

fn is_full(size: &pb::LimitUsage) -> bool {
    size.used >= size.bound.unwrap_or_default().max
}

fn size_line(size: &pb::LimitUsage, writers: &[String]) -> String {
    let bound = size.bound.unwrap_or_default();
    let [used, max] = [size.used, bound.max].map(|amount| rows::show_amount(bound.measure(), amount));
    let (unit, growth) = match bound.measure() {
        Measure::Keys => (" keys", "new keys"),
        _ => ("", "writes that add bytes"),
    };
    let place = match (size.child.is_empty(), is_full(size)) {
        (true, _) => "The target".to_owned(),
        (false, true) => text::quote(&size.child),
        (false, false) => format!("The largest child, {},", text::quote(&size.child)),
    };
    let effect = if is_full(size) { format!(", so {growth} would be rejected") } else { String::new() };
    let who =
        if writers.is_empty() { String::new() } else { format!(" Recent writers: {}.", writers.join(", ")) };
    format!("{place} has {used} of {max}{unit}{effect}.{who}")
}
