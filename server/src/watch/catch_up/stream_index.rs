//! Finds the unsynced watchers of a stream that a record of the history may be for.
//!
//! Comparing each record with each watcher would be quadratic. But the loop's index also has the watchers of all other
//! streams. So a search in the index ends once it has cost as much as those comparisons.

use std::collections::HashMap;
use std::ops::ControlFlow;

use state::watch_index::Index;

/// For this many watchers, the comparisons are as fast as the index.
const MAX_WITHOUT_INDEX: usize = 8;

/// One stream's part of its loop's index.
#[derive(Clone, Copy)]
pub(in crate::watch) struct StreamIndex<'i> {
    pub(in crate::watch) index: &'i Index<(u64, i64)>,
    pub(in crate::watch) stream: u64,
}

pub(in crate::watch) struct Candidates<'i> {
    source: StreamIndex<'i>,
    /// The position of each watch id; empty if they are too few for the index.
    positions: HashMap<i64, usize>,
    found: Vec<usize>,
    /// The watchers that all searches have visited.
    pub(in crate::watch) visited: usize,
}

impl<'i> Candidates<'i> {
    pub(in crate::watch) fn new(
        source: StreamIndex<'i>,
        watch_ids: impl ExactSizeIterator<Item = i64>,
    ) -> Candidates<'i> {
        let positions =
            if watch_ids.len() > MAX_WITHOUT_INDEX { watch_ids.zip(0..).collect() } else { HashMap::new() };
        Candidates { source, positions, found: Vec::new(), visited: 0 }
    }

    /// Positions below `count`, which include those of all watchers of `key`.
    pub(in crate::watch) fn find(&mut self, key: &[u8], count: usize) -> &[usize] {
        let Candidates { source, positions, found, visited } = self;
        let max_visited = *visited + count;
        found.clear();
        let visit = |(stream, watch_id): (u64, i64)| {
            if stream == source.stream {
                found.extend(positions.get(&watch_id).filter(|position| **position < count));
            }
            *visited += 1;
            if *visited > max_visited { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        if count <= MAX_WITHOUT_INDEX || source.index.try_stab(key, visit).is_break() {
            found.clear();
            found.extend(0..count);
            *visited += count;
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use engine::{End, KeyRange};

    use super::*;

    #[test]
    fn a_search_visits_the_watchers_of_the_key_or_of_the_stream_whichever_are_fewer() {
        let mut index = Index::default();
        let single = |key: String| KeyRange { start: key.into(), end: End::Single };
        for number in 0..1000_u32 {
            let (start, end) = (format!("{number:04}").into(), format!("{:04}", number + 2).into());
            index.register(&KeyRange { start, end: End::Before(end) }, (1, i64::from(number)));
            index.register(&single("shared".into()), (2 + u64::from(number), 0));
        }
        let mut candidates =
            Candidates::new(StreamIndex { index: &index, stream: 1 }, (0..1000).map(|id: i32| id.into()));
        assert_eq!(candidates.find(b"0500", 1000), [499, 500]);
        assert_eq!(candidates.find(b"0500", 500), [499]);
        assert_eq!(candidates.find(b"shared", 1000), [0; 0]);
        assert_eq!(candidates.visited, 2 + 2 + 1000);
        assert_eq!(candidates.find(b"shared", 20), Vec::from_iter(0..20));
        assert_eq!(candidates.visited, 1004 + 21 + 20);
    }
}
