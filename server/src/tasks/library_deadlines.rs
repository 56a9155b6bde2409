//! Turns the deadlines that the library has stored into remaining TTLs, when a server starts on its directory.
//!
//! The leader proposes them as ordinary lease checkpoints. So each entry is short, and every release applies it alike. The
//! entry that publishes a member then removes the library's clock (`state::apply`).

use std::time::Duration;

use engine::{SystemBucket, View};
use state::lease::{CLOCK_KEY, ClockFile, ClockReading, LeaseClock, StoredLease, SystemClocks};

use super::POLL_INTERVAL;
use super::leases::batch_size;
use crate::Member;

/// The leases with a deadline, and the library's clock, which has continued since the library closed the store.
struct Deadlines {
    clock: LeaseClock,
    /// The id and the deadline of each.
    leases: Vec<(i64, u64)>,
}

/// The library has written last, and no member has published itself since.
pub(crate) fn has_clock_of_library(member: &Member) -> bool {
    let view = member.reader().view();
    matches!(view.contents().system_get(SystemBucket::Meta, CLOCK_KEY), Ok(Some(_)))
}

/// Returns when this member has converted all deadlines as leader, or another one has removed the clock.
pub(super) async fn convert(member: &Member) {
    while has_clock_of_library(member) {
        if let Some(term) = member.handles.lessor.term()
            && convert_in_term(member, term).await
        {
            return;
        }
        member.sleep(POLL_INTERVAL).await;
    }
}

/// Returns false if the term has ended first.
async fn convert_in_term(member: &Member, term: u64) -> bool {
    let (lessor, view) = (&member.handles.lessor, member.reader().view());
    let seen = member.handles.library_clock.get().cloned();
    let found = base::threads::jobs().call(move || Deadlines::find(&view, term, seen)).await;
    // The entry that removes the clock reads the same pages, and handles an error.
    let Some(Ok(Some(Deadlines { clock, leases }))) = found else { return true };

    for part in leases.chunks(batch_size(member)) {
        let ids: Vec<i64> = part.iter().map(|(id, _)| *id).collect();
        loop {
            if lessor.term() != Some(term) {
                return false;
            }
            let now_micros = clock.now_micros();
            let checkpoints = part.iter().filter_map(|&(id, deadline_micros)| {
                lessor.begin_takeover(id, Duration::from_micros(deadline_micros.saturating_sub(now_micros)))
            });
            // Renewals clear checkpoints on this same thread, so their entries follow these in the log.
            let outcome = member.checkpoint(checkpoints.collect(), term).await;
            lessor.end_checkpoints(&ids);
            let Err(status) = outcome else { break };
            tracing::debug!(error = %status.message, "failed to convert the library's deadlines");
            member.sleep(member.election_timeout()).await;
        }
    }
    true
}

impl Deadlines {
    /// `term` is that of the leader. Each program that writes to a store begins a term.
    fn find(view: &View, term: u64, seen: Option<ClockReading>) -> Result<Option<Deadlines>, engine::Error> {
        let Some(reading) = ClockReading::stored_until(view.contents(), term - 1)? else { return Ok(None) };
        let clock =
            LeaseClock::resume(ClockFile::latest(Some(&reading), seen).as_ref(), SystemClocks::real());
        let mut leases = Vec::new();
        StoredLease::for_each(view.contents(), |lease| {
            leases.extend(lease.deadline(&reading).map(|deadline_micros| (lease.id, deadline_micros)));
            Ok(())
        })?;
        Ok(Some(Deadlines { clock, leases }))
    }
}
