//! The twin run's requests, for whoever sends them in another way.

use super::generator::{Generator, Known};
use super::request::Request;

/// Endless requests that suit a store at `revision`, whose history begins at `compacted`.
pub fn draw(seed: u64, revision: i64, compacted: i64) -> impl Iterator<Item = Request> {
    let known = Known { revision, compacted, ..Known::default() };
    let mut generator = Generator::new(seed);
    std::iter::repeat_with(move || generator.next(&known))
}
