//! Numbers of keys, leases, connections and the like that have risen to a new height, or have fallen.

use server_base::admin_api::gravenpb::finding::Severity::{Note, Warning};

use super::timeline::Point;
use super::{GAP_MS, Rank, Symptom, Timeline};
use crate::diagnosis::words::amount;

/// A rise exceeds all earlier values by this factor, so that history between compactions is none. A fall is as large.
const FACTOR: f64 = 1.25;
/// A rise is a leak if it is by this factor, reaches the harmful level and lasts.
const LEAK_FACTOR: f64 = 5.0;
/// Keys are lost at once if this share goes within this time. Kubernetes deletes one object at a time.
const LOST_SHARE: f64 = 0.8;
const LOSS_MS: i64 = 10_000;
/// A fall that takes back a rise within this time is no symptom of its own.
const BRIEF_MS: i64 = 5 * 60 * 1000;
const FULL_DISK_BYTES: f64 = 1e6;
const NEVER: f64 = f64::INFINITY;
pub(super) const EXPIRY_REMEDY: &str =
    "Check whether a client has stopped renewing its leases; `gravenctl deleted` lists other deletions.";

/// The series, its name in a finding, the smallest rise and the smallest fall that count, and the harmful level.
const LEVELS: [(&str, &str, f64, f64, f64); 7] = [
    ("keys", "the number of keys", 200.0, 20.0, NEVER),
    ("leases", "the number of leases", 20.0, 20.0, 10_000.0),
    ("watchers", "the number of watchers", 20.0, 20.0, 20_000.0),
    ("connections", "the number of connections", 50.0, 50.0, 5000.0),
    ("data_bytes", "the data with its history", 2e7, NEVER, NEVER),
    ("memory_bytes", "the process's memory", 2e8, NEVER, NEVER),
    ("disk_free_bytes", "the free space on the disk", NEVER, 2e7, NEVER),
];

pub(super) fn symptoms(timeline: &Timeline<'_>) -> Vec<Symptom> {
    let (mut found, expiries) = (Vec::new(), timeline.points_of("leases_expired"));
    for (name, noun, min_rise, min_fall, harm) in LEVELS {
        let mut points = timeline.points_of(name);
        // The free space is 0 while it is unknown.
        points.retain(|point| point.value > 0.0 || name != "disk_free_bytes");
        let Some(now) = points.last().map(|point| point.value) else { continue };
        let show = |value| amount(value, if name.ends_with("_bytes") { "bytes" } else { "" });
        let mut rises = Vec::new();
        for (sign, verb, min) in [(1.0, "rose", min_rise), (-1.0, "fell", min_fall)] {
            for (first, last) in moves(timeline, &points, sign, min) {
                let (from, to) = (points[first].value, points[last].value);
                let is_large = match sign > 0.0 {
                    true => points[..=first].iter().all(|earlier| to >= earlier.value * FACTOR),
                    false => from >= to * FACTOR,
                };
                if !is_large || (to - from) * sign < min {
                    continue;
                }
                let ends_a_rise = |(end, before): &(usize, f64)| {
                    (0..=BRIEF_MS).contains(&((first as i64 - *end as i64) * timeline.step_ms()))
                        && to >= *before
                };
                if sign > 0.0 {
                    rises.push((last, from));
                } else if name != "keys" && rises.iter().any(ends_a_rise) {
                    continue;
                }
                let has_lasted = (now - to).abs() < (now - from).abs() || (now - to) * sign > 0.0;
                let is_leak = to >= harm && to >= from * LEAK_FACTOR;
                let is_loss = name == "keys"
                    && from - to >= from * LOST_SHARE
                    && (last - first) as i64 * timeline.step_ms() <= LOSS_MS.max(timeline.step_ms());
                let (rank, code) = match (name, sign > 0.0) {
                    ("keys", false) => (if is_loss { Rank::Event } else { Rank::Change }, "keys-deleted"),
                    ("disk_free_bytes", false) if to < FULL_DISK_BYTES => (Rank::Resource, "disk-full"),
                    _ if is_leak => (Rank::Resource, "resource-leak"),
                    _ => (Rank::Change, "usage-changed"),
                };
                // A single lease can hold any number of keys.
                let steps = points[first].step..=points[last].step;
                let has_expiry = code == "keys-deleted"
                    && expiries.iter().any(|one| one.value > 0.0 && steps.contains(&one.step));
                let (expiry, remedy) =
                    if has_expiry { (" while leases expired", EXPIRY_REMEDY) } else { ("", "") };
                let text =
                    format!("{noun} {verb} from {} to {}{expiry} (now: {})", show(from), show(to), show(now));
                let times =
                    (timeline.start_of(points[first + 1].step), timeline.start_of(points[last].step + 1));
                found.push(Symptom {
                    severity: if has_lasted && (is_leak || is_loss) { Warning } else { Note },
                    subject: format!("{name} {verb}"),
                    // Only the leader counts expiries, so its text must be the one that is shown.
                    size: (to - from).abs() * if has_expiry { 2.0 } else { 1.0 },
                    remedy,
                    series: name,
                    calls: if sign > 0.0 { name } else { code }.to_owned(),
                    is_ongoing: sign > 0.0 && last + 2 >= points.len(),
                    ..timeline.symptom(rank, code, text, times)
                });
            }
        }
    }
    found
}

/// The indexes before and after each run of changes in the direction of `sign`.
fn moves(timeline: &Timeline<'_>, points: &[Point], sign: f64, min: f64) -> Vec<(usize, usize)> {
    let change = |index: &usize| (points[*index].value - points[index - 1].value) * sign;
    let changed: Vec<usize> = (1..points.len()).filter(|index| change(index) >= min / 50.0).collect();
    let max_gap = (GAP_MS / timeline.step_ms()).max(1) as usize;
    let runs = changed.chunk_by(|one, next| next - one <= max_gap);
    // The ordinary changes before and after a large one are no part of it.
    let trim = |run: &[usize]| {
        let largest = run.iter().map(change).fold(0.0, f64::max);
        let mut large = run.iter().copied().filter(|index| change(index) >= largest / 10.0);
        let first = large.next()?;
        Some((first - 1, large.next_back().unwrap_or(first)))
    };
    runs.filter_map(trim).collect()
}
