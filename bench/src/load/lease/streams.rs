//! One keep-alive stream per connection, opened on first use.

use std::collections::VecDeque;

use crate::client::{Client, Method, StreamId};

/// Above every client index.
const FIRST_TAG: u64 = 1 << 40;

pub(super) struct Streams {
    open: Vec<Option<StreamId>>,
    /// The clients that wait for a response on each stream, in request order.
    waiting: Vec<VecDeque<usize>>,
}

impl Streams {
    pub(super) fn new(connections: usize) -> Streams {
        Streams { open: vec![None; connections], waiting: vec![VecDeque::new(); connections] }
    }

    pub(super) fn owns(tag: u64) -> bool {
        tag >= FIRST_TAG
    }

    pub(super) fn send(&mut self, grpc: &mut Client, connection: usize, client: usize, message: &[u8]) {
        let stream = *self.open[connection].get_or_insert_with(|| {
            grpc.open(connection, Method::LeaseKeepAlive, FIRST_TAG + connection as u64)
        });
        self.waiting[connection].push_back(client);
        grpc.send(stream, message);
    }

    /// Removes the first waiting client that satisfies `is_match`, or else the first one. Also returns whether it
    /// matched.
    pub(super) fn pop_waiter(
        &mut self,
        connection: usize,
        is_match: impl Fn(usize) -> bool,
    ) -> Option<(usize, bool)> {
        let waiting = &mut self.waiting[connection];
        let at = waiting.iter().position(|client| is_match(*client));
        Some((waiting.remove(at.unwrap_or(0))?, at.is_some()))
    }

    /// Handles a closed stream, and returns the clients that were still waiting.
    pub(super) fn ended(&mut self, connection: usize) -> impl Iterator<Item = usize> + use<> {
        self.open[connection] = None;
        std::mem::take(&mut self.waiting[connection]).into_iter()
    }

    /// Half-closes all streams.
    pub(super) fn finish(&mut self, grpc: &mut Client) {
        self.open.iter_mut().filter_map(Option::take).for_each(|stream| grpc.finish(stream));
    }
}
