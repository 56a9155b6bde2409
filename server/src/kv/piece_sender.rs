//! Passes a long response from a read thread to its connection in pieces, no faster than the client reads.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use base::threads::lock;
use bytes::Bytes;
use net::front::grpc::{self, Code, Frame, MemoryBudget, PieceSource, Reservation, Status};
use tokio::sync::Notify;

use crate::limits::VIEW_CHECK_INTERVAL;

const PIECE_BYTES: usize = 256 << 10;
/// The pieces that are being filled or wait for the connection.
const MAX_PIECES: usize = 3;
/// The memory that one sender uses.
pub(crate) const SENDER_BYTES: usize = MAX_PIECES * PIECE_BYTES;

/// How often a client's progress is checked within the timeout.
const CHECKS: u32 = 10;

const NOT_READ: Status =
    Status::fixed(Code::ResourceExhausted, "etcdserver: the client has stopped reading the response");

/// The status of a call whose view has expired.
pub(crate) const READ_TOO_SLOWLY: Status = Status::fixed(
    Code::ResourceExhausted,
    "etcdserver: the response was read too slowly, and the state that it shows takes space that writes need; retry, or read a range in pages",
);

const TOO_LONG: Status = Status::fixed(Code::Internal, "etcdserver: response is longer than measured");

/// How a sender gets the memory for its pieces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PieceMemory {
    /// It waits for each piece, so that long responses take turns.
    Claimed,
    /// Its caller has a reservation that includes `SENDER_BYTES`, and must not wait for another.
    Reserved,
}

pub(crate) struct PieceSender {
    channel: Arc<Channel>,
    memory: PieceMemory,
    piece: Option<(Vec<u8>, Reservation)>,
    /// The bytes of the message that are not written yet.
    remaining: usize,
}

struct Channel {
    budget: Arc<MemoryBudget>,
    state: Mutex<State>,
    /// The connection has taken a piece, or the call has ended.
    changed: Notify,
}

#[derive(Default)]
struct State {
    pieces: VecDeque<(Bytes, Reservation)>,
    taken: u64,
    /// The consecutive checks at which a piece waited, and none had been taken.
    idle_checks: u32,
    /// Either side has ended the call.
    ended: Option<Status>,
    connection: Option<Waker>,
}

struct Receiver(Arc<Channel>);

impl PieceSender {
    /// A sender for a message of `length` bytes, and the frame that receives them.
    pub(crate) fn new(
        budget: &Arc<MemoryBudget>,
        memory: PieceMemory,
        length: usize,
    ) -> (PieceSender, Frame) {
        let channel = Channel { budget: Arc::clone(budget), state: Mutex::default(), changed: Notify::new() };
        let channel = Arc::new(channel);
        let frame = Frame::in_pieces(length, Arc::new(Receiver(Arc::clone(&channel))));
        (PieceSender { channel, memory, piece: None, remaining: length }, frame)
    }

    /// Runs `write`, and waits until the connection has taken every piece. Ends the call if `write` fails, if the
    /// client takes no piece for `timeout` and another request waits for memory, or if the view that `write` reads has expired.
    pub(crate) async fn run(
        mut self,
        timeout: Duration,
        is_view_expired: impl Fn() -> bool,
        write: impl AsyncFnOnce(&mut PieceSender) -> Result<(), Status>,
    ) {
        let channel = Arc::clone(&self.channel);
        let send = async {
            write(&mut self).await?;
            channel.wait_for_fewer_than(1).await
        };
        let mut checks = tokio::time::interval(VIEW_CHECK_INTERVAL);
        let expired = std::future::poll_fn(|cx| {
            while checks.poll_tick(cx).is_ready() {}
            if is_view_expired() { Poll::Ready(()) } else { Poll::Pending }
        });
        let result = tokio::select! {
            result = send => result,
            status = channel.stalled(timeout) => Err(status),
            () = expired => {
                tracing::warn!("ending a slow read, because older states of the store take too much space");
                Err(READ_TOO_SLOWLY)
            }
        };
        channel.end(result.err().unwrap_or(grpc::STOPPED));
    }

    /// Writes both parts if that leaves the current piece incomplete. Returns whether it did.
    #[inline]
    pub(super) fn try_write(&mut self, first: &[u8], second: &[u8]) -> bool {
        let Some((piece, _)) = &mut self.piece else { return false };
        let length = first.len() + second.len();
        if length >= self.remaining.min(PIECE_BYTES - piece.len()) {
            return false;
        }
        piece.extend_from_slice(first);
        piece.extend_from_slice(second);
        self.remaining -= length;
        true
    }

    pub(super) async fn write(&mut self, mut bytes: &[u8]) -> Result<(), Status> {
        while !bytes.is_empty() {
            let (piece, _) = match &mut self.piece {
                Some(piece) => piece,
                None => {
                    let piece = self.start_piece().await?;
                    self.piece.insert(piece)
                }
            };
            let (now, later) = bytes.split_at(bytes.len().min(PIECE_BYTES - piece.len()));
            piece.extend_from_slice(now);
            bytes = later;
            self.remaining = self.remaining.checked_sub(now.len()).ok_or(TOO_LONG)?;
            let is_complete = piece.len() == PIECE_BYTES || self.remaining == 0;
            if let Some((piece, reservation)) = self.piece.take_if(|_| is_complete) {
                self.channel.notify(|state| state.pieces.push_back((piece.into(), reservation)));
            }
        }
        Ok(())
    }

    async fn start_piece(&self) -> Result<(Vec<u8>, Reservation), Status> {
        self.channel.wait_for_fewer_than(MAX_PIECES).await?;
        let bytes = self.remaining.min(PIECE_BYTES);
        let reservation = match self.memory {
            PieceMemory::Claimed => self.channel.budget.reserve(bytes).await?,
            PieceMemory::Reserved => self.channel.budget.charge(0),
        };
        Ok((Vec::with_capacity(bytes), reservation))
    }
}

impl Drop for PieceSender {
    fn drop(&mut self) {
        self.channel.end(grpc::STOPPED);
    }
}

impl Channel {
    /// Changes the state, and wakes the connection.
    fn notify(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.state);
        change(&mut state);
        let connection = state.connection.take();
        drop(state);
        connection.into_iter().for_each(Waker::wake);
    }

    fn end(&self, status: Status) {
        let mut unsent = VecDeque::new();
        self.notify(|state| {
            state.ended.get_or_insert(status);
            unsent = std::mem::take(&mut state.pieces);
        });
    }

    async fn wait_for_fewer_than(&self, pieces: usize) -> Result<(), Status> {
        loop {
            match &*lock(&self.state) {
                State { ended: Some(status), .. } => return Err(status.clone()),
                state if state.pieces.len() < pieces => return Ok(()),
                _ => {}
            }
            self.changed.notified().await;
        }
    }

    /// Resolves when the client has left, or has stopped reading while memory is short. The writer cannot check that itself, because it may be
    /// waiting for the memory that such clients hold.
    async fn stalled(&self, timeout: Duration) -> Status {
        let mut taken = 0;
        loop {
            tokio::time::sleep(timeout / CHECKS).await;
            let mut state = lock(&self.state);
            if let Some(status) = &state.ended {
                return status.clone();
            }
            let is_idle = std::mem::replace(&mut taken, state.taken) == taken && !state.pieces.is_empty();
            state.idle_checks = if is_idle { state.idle_checks.saturating_add(1) } else { 0 };
            if state.idle_checks >= CHECKS && self.budget.waiting() > 0 {
                tracing::warn!("ending a read whose client does not read the response");
                return NOT_READ;
            }
        }
    }
}

impl PieceSource for Receiver {
    fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        let mut state = lock(&self.0.state);
        if let Some(status) = &state.ended {
            return Poll::Ready(Err(status.clone()));
        }
        // From here on the connection counts the piece as unsent.
        let Some((piece, _reservation)) = state.pieces.pop_front() else {
            state.connection = Some(cx.waker().clone());
            return Poll::Pending;
        };
        state.taken += 1;
        drop(state);
        self.0.changed.notify_one();
        Poll::Ready(Ok(piece))
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.0.end(grpc::STOPPED);
        self.0.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: usize = 10 * PIECE_BYTES + 7;
    const NEVER: Duration = Duration::from_secs(3600);

    fn send(budget: &Arc<MemoryBudget>, timeout: Duration) -> (impl Future<Output = ()> + use<>, Frame) {
        let (sender, frame) = PieceSender::new(budget, PieceMemory::Claimed, LENGTH);
        (sender.run(timeout, || false, async |sender| sender.write(&vec![7; LENGTH]).await), frame)
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_loses_its_memory_to_one_that_waits() {
        let budget = Arc::<MemoryBudget>::default();
        budget.set_limit(2 * PIECE_BYTES);
        let (stalled, unread) = send(&budget, Duration::from_millis(10));
        let (prompt, frame) = send(&budget, NEVER);
        let ((), (), message) = tokio::join!(stalled, prompt, frame.collect());
        assert_eq!(message.unwrap(), vec![7; LENGTH]);
        assert_eq!(budget.used_bytes(), 0);
        assert_eq!(unread.collect().await, Err(NOT_READ));
    }

    #[tokio::test]
    async fn a_client_may_pause_for_any_time_while_no_request_waits() {
        let (sender, frame) = PieceSender::new(&Arc::default(), PieceMemory::Claimed, LENGTH);
        let (channel, timeout) = (Arc::clone(&sender.channel), Duration::from_millis(10));
        let sending = sender.run(timeout, || false, async |sender| sender.write(&vec![7; LENGTH]).await);
        let is_within_timeout = |state: &State| state.idle_checks <= CHECKS && state.ended.is_none();
        let read_late = async {
            while is_within_timeout(&lock(&channel.state)) {
                tokio::task::yield_now().await;
            }
            frame.collect().await
        };
        assert_eq!(tokio::join!(sending, read_late).1.unwrap(), vec![7; LENGTH]);
    }

    #[tokio::test]
    async fn a_sender_ends_with_its_call() {
        let budget = Arc::<MemoryBudget>::default();
        let (sending, frame) = send(&budget, NEVER);
        let leave = async {
            while budget.used_bytes() < SENDER_BYTES {
                tokio::task::yield_now().await;
            }
            assert_eq!(budget.used_bytes(), SENDER_BYTES);
            drop(frame);
        };
        tokio::join!(sending, leave);
        assert_eq!(budget.used_bytes(), 0);
    }
}
