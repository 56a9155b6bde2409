//! The twin run's requests, for tests that send them on their own.

use super::generator::{Generator, Known};
use super::request::Request;

/// An endless sequence of requests for a store at `revision` that is compacted at `compacted`.
pub fn draw(seed: u64, revision: i64, compacted: i64) -> impl Iterator<Item = Request> {
    let known = Known { revision, compacted, ..Known::default() };
    let mut generator = Generator::new(seed);
    std::iter::repeat_with(move || generator.next(&known))
}
