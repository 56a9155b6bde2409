//! The twin run's requests, for tests that send them on their own.

use super::generator::{Generator, KnownState};
use super::request::Request;

/// An endless sequence of requests for a store at `revision` that is compacted at `compacted`.
pub fn random_requests(seed: u64, revision: i64, compacted: i64) -> impl Iterator<Item = Request> {
    let known = KnownState { revision, compacted, ..KnownState::default() };
    let mut generator = Generator::new(seed);
    std::iter::repeat_with(move || generator.next(&known))
}
