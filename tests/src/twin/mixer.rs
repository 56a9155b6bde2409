//! Mixes locks, elections, maintenance, user management and gateway calls into the key and lease requests.

use super::generator::{Generator, KnownState, LEASES};
use super::request::Request;
use super::step::{self, Compared, Step};
use crate::SeededRng;

pub(super) struct Mixer {
    generator: Generator,
    rng: SeededRng,
}

impl Mixer {
    pub(super) fn new(seed: u64) -> Mixer {
        Mixer { generator: Generator::new(seed), rng: SeededRng::new(!seed) }
    }

    pub(super) fn next(&mut self, known: &KnownState) -> Request {
        if self.rng.one_in(8) {
            return self.other(known);
        }
        match self.generator.next(known) {
            Request::UnderAlarms(alarms, mut requests) => {
                requests.push(self.other(known));
                Request::UnderAlarms(alarms, requests)
            }
            Request::Put(put) if self.rng.one_in(8) => {
                Request::Other(step::step("/etcdserverpb.KV/Put", &put, Compared::Response).in_json())
            }
            request => request,
        }
    }

    fn other(&mut self, known: &KnownState) -> Request {
        let step = self.step(known);
        Request::Other(if self.rng.one_in(3) { step.in_json() } else { step })
    }

    /// Authentication stays disabled, because the root user is never created.
    fn step(&mut self, known: &KnownState) -> Step {
        let rng = &mut self.rng;
        let (user, role) = (*rng.pick(&["ann", "bob", ""]), *rng.pick(&["one", "two", "root", ""]));
        let (end, lease) = (*rng.pick(&["", "b", "\0"]), *rng.pick(&LEASES));
        match rng.below(28) {
            0 => step::status(),
            1 if rng.one_in(10) => step::defragment(),
            2 => step::add(user, "", true),
            3 => step::user_get(user),
            4 => step::user_delete(user),
            5 => step::role_add(role),
            6 => step::role_get(role),
            7 => step::role_delete(role),
            8 => step::grant(role, rng.between(0, 2) as i32, "a", end),
            9 => step::revoke(role, "a", end),
            10 => step::grant_role(user, role),
            11 => step::revoke_role(user, role),
            12 => step::auth_enable(),
            13 => step::auth_disable(),
            _ => step::any_lock_or_election(rng, lease, known.revision),
        }
    }
}
