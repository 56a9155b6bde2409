//! The iterator over a range of a view.

use std::fmt;
use std::iter::FusedIterator;

use engine::KeyValues;

use crate::key_range::nan_error;
use crate::seek::{Restart, part_of, seek_methods};
use crate::{Entry, Error, KeyRange, Result, View, ViewEntry, reserved};

/// The entries of a range in ascending order, or in descending order after `rev()`. It ends after an error.
///
/// The entries borrow from the [`View`], so they outlive the iterator.
///
/// # Seeking
///
/// Each iterator over keys can move to another key of its range. This finds the documents that have two words:
///
/// ```
/// # let store = graven::Store::temporary()?;
/// let (red, round) = (store.keyspace("red")?, store.keyspace("round")?);
/// for (word, document) in [(&red, "apple"), (&red, "brick"), (&round, "apple"), (&round, "ball")] {
///     word.put(document, "")?;
/// }
/// let view = store.view()?;
/// let mut others = view.keyspace(&round).range(..);
/// let mut both = Vec::new();
/// for entry in view.keyspace(&red).range(..) {
///     let document = entry?.key;
///     others.seek(document);
///     if others.next().transpose()?.is_some_and(|other| other.key == document) {
///         both.push(document);
///     }
/// }
/// assert_eq!(both, [b"apple"]);
/// # Ok::<(), graven::Error>(())
/// ```
#[must_use = "iterators are lazy"]
pub struct Iter<'a> {
    view: &'a View,
    /// `None` if it was made with an error.
    whole: Option<engine::KeyRange>,
    /// The part of it that the last seek has left.
    range: engine::KeyRange,
    front: End<'a>,
    back: End<'a>,
    is_finished: bool,
    /// An error to return although it is finished.
    failure: Option<Error>,
    /// The length of a keyspace's prefix, which the returned keys do not have.
    hidden_bytes: usize,
}

/// One end of the iterator. Its scan begins with its first step.
#[derive(Default)]
struct End<'a> {
    scan: Option<KeyValues<'a>>,
    /// The key returned last. Empty before the first, which no key is.
    last_key: &'a [u8],
}

impl<'a> Iter<'a> {
    pub(crate) fn new(view: &'a View, range: KeyRange) -> Iter<'a> {
        let failure = range.has_nan().then(nan_error);
        Iter {
            view,
            whole: failure.is_none().then(|| range.0.clone()),
            range: range.0,
            front: End::default(),
            back: End::default(),
            is_finished: failure.is_some(),
            failure,
            hidden_bytes: 0,
        }
    }

    /// For a keyspace: removes its prefix from the keys, or returns only its error.
    pub(crate) fn without_prefix(self, hidden_bytes: Result<usize>) -> Iter<'a> {
        match hidden_bytes {
            Ok(hidden_bytes) => Iter { hidden_bytes, ..self },
            Err(error) => Iter { whole: None, is_finished: true, failure: Some(error), ..self },
        }
    }

    seek_methods!();

    #[inline]
    fn step<const BACKWARD: bool>(&mut self) -> Option<Result<ViewEntry<'a>>> {
        if self.is_finished {
            return self.failure.take().map(Err);
        }
        if let Err(error) = self.view.member().check_process() {
            self.is_finished = true;
            return Some(Err(error));
        }

        let other_last_key = if BACKWARD { self.front.last_key } else { self.back.last_key };
        let end = if BACKWARD { &mut self.back } else { &mut self.front };
        let scan = end.scan.get_or_insert_with(|| {
            let range = self.view.contents().range(&self.range, self.view.revision());
            let range = if BACKWARD { range.descending() } else { range };
            range.key_values()
        });
        let found = loop {
            match scan.next() {
                Some(Ok(stored)) if reserved::contains(stored.key) => {}
                Some(Ok(stored)) if stored.head.lease != 0 => match self.view.hides(stored.head.lease) {
                    Ok(true) => {}
                    Ok(false) => break Some(Ok(stored)),
                    Err(error) => break Some(Err(error)),
                },
                found => break found,
            }
        };
        match found {
            // Both ends visit the same keys, so they meet at the key that the other returned last.
            Some(Ok(stored)) if stored.key != other_last_key => {
                end.last_key = stored.key;
                let key = &stored.key[self.hidden_bytes..];
                Some(Ok(Entry { key, ..Entry::from_stored(stored) }))
            }
            Some(Err(error)) => {
                self.is_finished = true;
                Some(Err(self.view.read_failed(error)))
            }
            _ => {
                self.is_finished = true;
                None
            }
        }
    }
}

impl Restart for Iter<'_> {
    fn restart(&mut self, part: KeyRange) {
        let Some(whole) = &self.whole else { return };
        self.view.member().expire_verifications();
        self.failure = part.has_nan().then(nan_error);
        self.is_finished = self.failure.is_some();
        self.range = part_of(whole, self.hidden_bytes, part);
        (self.front, self.back) = Default::default();
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = Result<ViewEntry<'a>>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.step::<false>()
    }

    fn last(mut self) -> Option<Self::Item> {
        self.next_back()
    }
}

impl DoubleEndedIterator for Iter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step::<true>()
    }
}

impl FusedIterator for Iter<'_> {}

impl fmt::Debug for Iter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Iter")
            .field("range", &self.range)
            .field("revision", &self.view.revision())
            .finish_non_exhaustive()
    }
}
