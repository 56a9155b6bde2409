//! What a member tells its peers: the requests that it has admitted and rejected since its last report, and where
//! its lists continue.
//!
//! A report is sent once. If it is lost, that peer admits as much more.

use std::mem::take;
use std::sync::atomic::Ordering;
use std::time::Instant;

use base::threads::lock;
use bytes::Bytes;
use prost::{DecodeError, Message};

use crate::limiter::Limiter;
use crate::limiter::lists::{NextPage, Origin};
use crate::limiter::rule::{BUCKETS, Rejections, Rule};
use crate::limiter::target::MAX_CHILD_BYTES;

/// A report ends after this size. With one more entry it is below the 64 KiB that a peer accepts.
const REPORT_BYTES: usize = 56 << 10;

/// A report is a sequence of these, each after its length.
#[derive(Message)]
struct Entry {
    #[prost(string, tag = "1")]
    role: String,
    #[prost(bytes = "bytes", tag = "2")]
    child: Bytes,
    /// By bucket.
    #[prost(uint64, repeated, tag = "3")]
    taken: Vec<u64>,
    /// By measure, for all children.
    #[prost(uint64, repeated, tag = "4")]
    rejected: Vec<u64>,
    /// An entry about a list has no role.
    #[prost(message, optional, tag = "5")]
    added_page: Option<NextPage>,
    #[prost(message, optional, tag = "6")]
    used_page: Option<NextPage>,
}

impl Limiter {
    /// The reports that are due, to be sent to each peer. There are none while no limit is in use.
    pub fn take_reports(&self) -> Vec<Bytes> {
        if !self.table.load().has_reports.swap(false, Ordering::Acquire) {
            return Vec::new();
        }
        let mut reports = Vec::<Vec<u8>>::new();
        let (added, used) = lock(&self.lists).take_added_and_used();
        let added = added.into_iter().map(|page| Entry { added_page: Some(page), ..Entry::default() });
        let used = used.into_iter().map(|page| Entry { used_page: Some(page), ..Entry::default() });
        let table = self.table.load();
        for entry in added.chain(used).chain(table.rules.iter().flat_map(|rule| take_entries(rule))) {
            let bytes = entry.encode_length_delimited_to_vec();
            match reports.last_mut() {
                Some(report) if report.len() < REPORT_BYTES => report.extend(bytes),
                _ => reports.push(bytes),
            }
        }
        reports.into_iter().map(Bytes::from).collect()
    }

    /// Counts the report of a peer. Entries about limits that this member does not have are skipped.
    pub fn add_report(&self, mut report: &[u8], now: Instant) -> Result<(), DecodeError> {
        let mut entries = Vec::new();
        while !report.is_empty() {
            entries.push(Entry::decode_length_delimited(&mut report)?);
        }
        let table = self.table.load();
        for entry in entries.iter().filter(|entry| entry.child.len() <= MAX_CHILD_BYTES) {
            if let Some(page) = entry.added_page.clone().filter(NextPage::is_valid) {
                lock(&self.lists).insert(page, Origin::Peer, now);
            }
            if let Some(page) = &entry.used_page {
                lock(&self.lists).remove(page);
            }
            let Some(rule) = table.by_role.get(entry.role.as_str()) else { continue };
            for (rejections, count) in rule.rejections.iter().zip(&entry.rejected) {
                rejections.by_peers.fetch_add(*count, Ordering::Relaxed);
            }
            rule.with(&entry.child, |counters| {
                for ((bucket, measure), taken) in counters.buckets.iter_mut().zip(BUCKETS).zip(&entry.taken) {
                    if let Some(max) = rule.limit.max(measure) {
                        bucket.advance(max as f64, rule.seconds(now));
                        bucket.take(max as f64, *taken as f64);
                    }
                }
            });
        }
        Ok(())
    }
}

fn take_entries(rule: &Rule) -> Vec<Entry> {
    let entry = || Entry { role: rule.role.to_string(), ..Entry::default() };
    let children = take(&mut *lock(&rule.to_report));
    let of_child = |child: Bytes| {
        let taken = rule.with(&child, |counters| {
            counters.is_queued = false;
            take(&mut counters.unreported)
        });
        Entry { child, taken: taken.into(), ..entry() }
    };
    let mut entries: Vec<_> = children.into_iter().map(of_child).collect();
    let rejected = rule.rejections.each_ref().map(|Rejections { here, reported, .. }| {
        let new = here.load(Ordering::Relaxed) - reported.load(Ordering::Relaxed);
        if new > 0 {
            reported.fetch_add(new, Ordering::Relaxed);
        }
        new
    });
    if rejected.iter().any(|count| *count > 0) {
        entries.push(Entry { rejected: rejected.into(), ..entry() });
    }
    entries
}
