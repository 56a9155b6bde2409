//! A password that was right before is recognized without the slow hash. That must not help anybody to guess faster.
//!
//! So another password closes the shortcut for a moment, and the right one then waits for its turn like any guess
//! (`guesses.rs`). It is closed separately for each address that the user has logged in from, and for all others together:
//! strangers can't keep the user out.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use subtle::ConstantTimeEq;

use super::guesses::Guess;

const CLOSED_FOR: Duration = Duration::from_millis(200);

/// With more addresses than this, all are forgotten and learned again.
const MOST_PLACES: usize = 4096;

/// For one password of one user.
#[derive(Debug, Default)]
pub(super) struct Shortcut {
    /// Of the guess that was right.
    seal: Option<[u8; 32]>,
    /// From when on it is open for each address that has logged in.
    familiar: HashMap<Option<IpAddr>, Option<Instant>>,
    strangers: Option<Instant>,
}

impl Shortcut {
    /// The guess was right.
    pub(super) fn learn(&mut self, guess: &Guess) {
        self.seal = Some(guess.seal);
        if self.familiar.len() > MOST_PLACES {
            self.familiar.clear();
        }
        self.familiar.entry(guess.place()).or_default();
    }

    /// Whether the guess is right, and whoever made it may know that at once.
    pub(super) fn lets_in(&mut self, guess: &Guess, now: Instant) -> bool {
        let Some(seal) = self.seal else { return false };
        let opens = self.familiar.get_mut(&guess.place()).unwrap_or(&mut self.strangers);
        if !bool::from(seal.ct_eq(&guess.seal)) {
            *opens = Some(now + CLOSED_FOR);
        }
        let is_open = opens.is_none_or(|opens| now >= opens);
        if is_open {
            self.learn(guess);
        }
        is_open
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guess(from: u8, password: u8) -> Guess {
        Guess { user: "alice".into(), from: Some([127, 0, 0, from].into()), seal: [password; 32] }
    }

    #[test]
    fn s18_strangers_learn_nothing_and_keep_nobody_out() {
        let (mut shortcut, now) = (Shortcut::default(), Instant::now());
        shortcut.learn(&guess(1, 7));
        assert!(!shortcut.lets_in(&guess(2, 0), now));
        assert!(!shortcut.lets_in(&guess(2, 7), now) && !shortcut.lets_in(&guess(3, 7), now));
        assert!(shortcut.lets_in(&guess(1, 7), now));
        assert!(shortcut.lets_in(&guess(3, 7), now + CLOSED_FOR));
    }

    #[test]
    fn s18_a_familiar_address_that_guesses_closes_it_for_itself() {
        let (mut shortcut, now) = (Shortcut::default(), Instant::now());
        shortcut.learn(&guess(1, 7));
        assert!(!shortcut.lets_in(&guess(1, 0), now) && !shortcut.lets_in(&guess(1, 7), now));
        assert!(shortcut.lets_in(&guess(2, 7), now));
    }
}
