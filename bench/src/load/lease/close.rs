//! Revokes the remaining leases after the load.

use std::time::{Duration, Instant};

use super::super::stats::Stats;
use super::super::workload::encode;
use super::NOT_FOUND;
use crate::client::{Client, Events, Failure, Method, Outcome};

/// The limit on the whole cleanup.
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_IN_FLIGHT: usize = 256;

/// Above all tags of the load, whose events may still arrive.
const FIRST_TAG: u64 = 1 << 41;
/// The name of the counter in the results.
const REVOKED: &str = "leases revoked at the end of the load";

/// Revokes `leases` over the remaining connections, and records the failures.
pub(super) fn revoke(grpc: &mut Client, leases: &[i64], stats: &mut Stats) {
    let deadline = Instant::now() + TIMEOUT;
    let alive: Vec<usize> = (0..grpc.connections()).filter(|one| grpc.is_alive(*one)).collect();
    let (mut events, mut message) = (Events::new(), Vec::new());
    let (mut sent, mut done, mut revoked) = (0, 0, 0);
    let mut failed = |text: &str, count: usize| {
        if count > 0 {
            stats.add_failures(&format!("not revoked at the end of the load: {text}"), count as u64);
        }
    };
    if alive.is_empty() {
        return failed("all connections were lost", leases.len());
    }
    while done < leases.len() && Instant::now() < deadline {
        while sent < leases.len() && sent - done < MAX_IN_FLIGHT {
            message.clear();
            encode::number(1, leases[sent].cast_unsigned(), &mut message);
            grpc.call(alive[sent % alive.len()], Method::LeaseRevoke, &message, FIRST_TAG + sent as u64);
            sent += 1;
        }
        if let Err(error) = grpc.poll(deadline, &mut events) {
            failed(&error.to_string(), leases.len() - done);
            return;
        }
        for event in events.iter().filter(|event| event.tag >= FIRST_TAG) {
            match event.outcome {
                Outcome::Response(_) => revoked += 1,
                // The lease was never granted, or has expired.
                Outcome::Failed(Failure::Status { code: NOT_FOUND, .. }) => {}
                Outcome::Failed(failure) => failed(&failure.to_string(), 1),
                Outcome::Message(_) | Outcome::Ended => unreachable!("only unary calls are made here"),
            }
            done += 1;
        }
    }
    failed("no response", leases.len() - done);
    stats.count(REVOKED, revoked);
}
