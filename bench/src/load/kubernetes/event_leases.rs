//! Leases for Events. As in the API server's lease manager, Events share one lease for a minute or up to 1,000 objects.

use std::time::{Duration, Instant};

use api::etcdserverpb::{LeaseGrantRequest, LeaseGrantResponse};
use prost::Message;

use crate::load::wire::{MALFORMED, Violation};

/// The lease manager's defaults: `LeaseReuseDurationSeconds` and `MaxObjectCount`.
const REUSE_DURATION: Duration = Duration::from_secs(60);
const MAX_OBJECTS: u32 = 1000;

const NO_LEASE: Violation = "wrong response: a lease has no ID, or a shorter TTL than requested";

/// All granted leases, and the current one.
#[derive(Debug)]
pub(super) struct Leases {
    ttl: Duration,
    granted: Vec<i64>,
    current: Option<Current>,
    pub(super) is_grant_in_flight: bool,
}

#[derive(Debug)]
struct Current {
    id: i64,
    since: Instant,
    objects: u32,
}

impl Leases {
    pub(super) fn new(ttl: Duration) -> Leases {
        Leases { ttl, granted: Vec::new(), current: None, is_grant_in_flight: false }
    }

    /// The lease for the next Event. `None` if a new one must be granted first.
    pub(super) fn take(&mut self, now: Instant) -> Option<i64> {
        // Reuse a lease for at most half the TTL, so that no Event expires while its write is still tracked.
        let reused = REUSE_DURATION.min(self.ttl / 2);
        let usable = |current: &&mut Current| {
            current.objects < MAX_OBJECTS && now.saturating_duration_since(current.since) < reused
        };
        let current = self.current.as_mut().filter(usable)?;
        current.objects += 1;
        Some(current.id)
    }

    /// The grant request for a new lease. Its TTL is extended by the reuse time.
    pub(super) fn request(&mut self) -> Vec<u8> {
        self.is_grant_in_flight = true;
        LeaseGrantRequest { ttl: self.seconds(), id: 0 }.encode_to_vec()
    }

    fn seconds(&self) -> i64 {
        (self.ttl + REUSE_DURATION.min(self.ttl / 2)).as_secs_f64().ceil() as i64
    }

    pub(super) fn granted(&mut self, response: &[u8], at: Instant) -> Result<(), Violation> {
        self.is_grant_in_flight = false;
        let LeaseGrantResponse { id, ttl, .. } =
            LeaseGrantResponse::decode(response).map_err(|_| MALFORMED)?;
        if id == 0 || ttl < self.seconds() {
            return Err(NO_LEASE);
        }
        self.granted.push(id);
        self.current = Some(Current { id, since: at, objects: 0 });
        Ok(())
    }

    /// All leases ever granted.
    pub(super) fn all(&self) -> &[i64] {
        &self.granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reuses_a_lease_up_to_a_time_and_object_limit() {
        let now = Instant::now();
        let mut leases = Leases::new(Duration::from_secs(3600));
        assert_eq!(leases.take(now), None);
        let request = LeaseGrantRequest::decode(&leases.request()[..]).unwrap();
        assert!(request.ttl == 3660 && leases.is_grant_in_flight);
        let grant = |id, ttl| LeaseGrantResponse { id, ttl, ..LeaseGrantResponse::default() }.encode_to_vec();
        assert_eq!(leases.granted(&grant(0, 3660), now), Err(NO_LEASE));
        assert_eq!(leases.granted(&grant(7, 60), now), Err(NO_LEASE));
        assert_eq!(leases.granted(&grant(7, 3660), now), Ok(()));
        assert_eq!(leases.take(now + REUSE_DURATION), None);
        assert!((0..MAX_OBJECTS).all(|_| leases.take(now) == Some(7)));
        assert_eq!(leases.take(now), None);
        assert_eq!((leases.all(), leases.is_grant_in_flight), (&[7][..], false));
    }
}
