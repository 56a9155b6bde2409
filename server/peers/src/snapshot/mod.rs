//! `POST /raft/snapshot`: a length (`u64`, big-endian), `MsgSnap`, and the database to the end of the body.
//!
//! The database is made and stored by threads that may block; a few pieces at a time lie between them and the connection.
//! A body that breaks off is never ended properly, for nothing else tells the receiver that it is not whole.
//!
//! For a peer that offered it, each piece is one frame of zstd with a checksum. Should it reach etcd all the same, that
//! reads an absurd length and refuses it.

mod pack;
mod receive;
mod send;

use std::time::{Duration, Instant};

use crate::Error;

pub(crate) use receive::receive;
pub(crate) use send::send;

pub(crate) const PATH: &str = "/raft/snapshot";

/// Between a thread and the connection.
const PIECES_MAX: usize = 4;

/// The slowest peer that is waited for. A sender holds a view all the while, and a receiver takes no other snapshot.
const BYTES_A_SECOND_MIN: f64 = (256 << 10) as f64;

/// A disk may stall for so many of the timeouts of a connection.
const STALL: u32 = 3;

/// For how much longer the other side may be waited for. Waiting spends it, and bytes earn it back.
struct Patience {
    left: Duration,
    most: Duration,
}

impl Patience {
    fn new(timeout: Duration) -> Patience {
        let most = timeout.saturating_mul(STALL);
        Patience { left: most, most }
    }

    async fn wait<T>(&mut self, other_side: impl Future<Output = T>) -> Result<T, Error> {
        let began = Instant::now();
        let outcome = tokio::time::timeout(self.left, other_side).await?;
        self.left = self.left.saturating_sub(began.elapsed());
        Ok(outcome)
    }

    fn earn(&mut self, bytes: usize) {
        self.left = self
            .most
            .min(self.left.saturating_add(Duration::from_secs_f64(bytes as f64 / BYTES_A_SECOND_MIN)));
    }
}
