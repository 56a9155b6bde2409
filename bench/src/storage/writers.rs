//! Many closed-loop writers that share one committing thread.
//!
//! There are two modes. *Inline*: the writers run on the committing thread, so each batch has one request from each.
//! This shows the cost of a batch. *With handoff*: the writers run on another thread, like the connections of the
//! server's network loop, and each request and response passes a lock and a wakeup. This shows the latency that writers
//! see.

use std::thread;
use std::time::{Duration, Instant};

use crate::error::Result;
use crate::measure::{Latencies, Mailbox, Received, Stop};

#[derive(Default)]
pub(crate) struct Written {
    pub(crate) latencies: Latencies,
    pub(crate) took: Duration,
}

impl Written {
    pub(crate) fn add(&mut self, other: &Written) {
        self.latencies.merge(&other.latencies);
        self.took += other.took;
    }

    pub(crate) fn per_second(&self) -> f64 {
        self.latencies.count() as f64 / self.took.as_secs_f64()
    }
}

/// Runs the writers on the calling thread. `commit` makes a batch of that many requests durable.
pub(crate) fn inline(
    writers: usize,
    duration: Duration,
    stop: &Stop,
    mut commit: impl FnMut(usize) -> Result<()>,
) -> Result<Written> {
    let mut latencies = Latencies::new();
    let begun = Instant::now();
    let mut last = begun;
    while last - begun < duration {
        stop.check()?;
        commit(writers)?;
        let now = Instant::now();
        latencies.record_many(now - last, writers as u64);
        last = now;
    }
    Ok(Written { latencies, took: last - begun })
}

/// Runs the writers on another thread. `commit` runs on the calling thread and makes a batch of that many requests
/// durable.
pub(crate) fn with_handoff(
    writers: usize,
    duration: Duration,
    stop: &Stop,
    mut commit: impl FnMut(usize) -> Result<()>,
) -> Result<Written> {
    let (requests, responses) = (Mailbox::default(), Mailbox::default());
    requests.register_receiver();
    thread::scope(|scope| {
        let (to, from) = (&requests, &responses);
        let writer_thread = scope.spawn(move || run_writers(writers, duration, to, from));
        let mut batch = Vec::new();
        let mut result = Ok(());
        loop {
            receive(&requests, &mut batch);
            if batch.is_empty() {
                // An empty batch means that the mailbox is closed.
                break;
            }
            result = stop.check().and_then(|()| commit(batch.len()));
            if result.is_err() {
                break;
            }
            responses.put(&mut batch);
        }
        responses.close();
        let written = writer_thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        result.map(|()| written)
    })
}

/// The writers' thread: sends a new request for each response until `duration` has passed.
fn run_writers(
    writers: usize,
    duration: Duration,
    requests: &Mailbox<usize>,
    responses: &Mailbox<usize>,
) -> Written {
    responses.register_receiver();
    let mut latencies = Latencies::new();
    let begun = Instant::now();
    let mut sent_at = vec![begun; writers];
    let mut waiting: Vec<usize> = (0..writers).collect();
    requests.put(&mut waiting);
    let mut last = begun;
    while last - begun < duration {
        receive(responses, &mut waiting);
        if waiting.is_empty() {
            break;
        }
        last = Instant::now();
        for &writer in &waiting {
            latencies.record(last - sent_at[writer]);
            sent_at[writer] = last;
        }
        requests.put(&mut waiting);
    }
    requests.close();
    Written { latencies, took: last - begun }
}

/// Waits for items. `into` stays empty if the mailbox is closed.
fn receive(mailbox: &Mailbox<usize>, into: &mut Vec<usize>) {
    while mailbox.take(into, Duration::MAX) == Received::Nothing {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;

    fn assert_all_completed(written: &Written, committed: u64) {
        let completed = written.latencies.count();
        assert!(completed > 0 && completed <= committed, "{completed} of {committed}");
        assert!(committed - completed <= 7, "{completed} of {committed}");
    }

    #[test]
    fn commits_and_completes_each_request_once() {
        let (stop, time) = (Stop::default(), Duration::from_millis(20));
        let mut committed = 0;
        let mut commit = |count| {
            assert!((1..=7).contains(&count));
            committed += count as u64;
            Ok(())
        };
        let written = inline(7, time, &stop, &mut commit).unwrap();
        assert_all_completed(&written, std::mem::take(&mut committed));
        let mut commit = |count| {
            assert!((1..=7).contains(&count));
            committed += count as u64;
            Ok(())
        };
        let written = with_handoff(7, time, &stop, &mut commit).unwrap();
        assert_all_completed(&written, committed);
    }

    #[test]
    fn a_failed_commit_stops_both_threads() {
        let (stop, time) = (Stop::default(), Duration::from_secs(60));
        let planted = |_| Err(Error::Wrong("planted".to_owned()));
        assert!(inline(3, time, &stop, planted).is_err());
        assert!(with_handoff(3, time, &stop, planted).is_err());
    }
}
