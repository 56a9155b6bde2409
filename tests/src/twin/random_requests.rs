//! The twin run's requests, for tests that send them on their own.

use bytes::Bytes;

use super::generator::{Generator, KnownState};
use super::request::Request;

/// The twin run's generator, for a store that changes.
#[derive(Debug)]
pub struct RandomRequests(Generator);

impl RandomRequests {
    /// The requests name `keys` besides those of the twin run.
    pub fn new(seed: u64, keys: impl IntoIterator<Item = Bytes>) -> Self {
        let mut generator = Generator::new(seed);
        generator.add_keys(keys);
        Self(generator)
    }

    /// A request for a store at `revision` that is compacted at `compacted`.
    pub fn next(&mut self, revision: i64, compacted: i64) -> Request {
        self.0.next(&KnownState { revision, compacted, ..KnownState::default() })
    }
}

/// An endless sequence of requests for a store at `revision` that is compacted at `compacted`.
pub fn random_requests(seed: u64, revision: i64, compacted: i64) -> impl Iterator<Item = Request> {
    let mut requests = RandomRequests::new(seed, []);
    std::iter::repeat_with(move || requests.next(revision, compacted))
}
