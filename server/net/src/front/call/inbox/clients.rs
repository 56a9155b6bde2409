//! Numbers the connections of all loops, and remembers the addresses of their clients for log lines about slow calls.
//!
//! A call costs nothing here: the tables are written once for each connection, and read only for a log line.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Instant;

use base::threads::lock;

/// The numbers are small, because they are indices, and unique among the open connections of all loops.
#[derive(Default)]
pub(crate) struct ConnectionNumbers(Mutex<Numbers>);

#[derive(Default)]
struct Numbers {
    /// All numbers from this one on are unused.
    end: u32,
    released: Vec<u32>,
}

impl ConnectionNumbers {
    pub(crate) fn take(&self) -> u32 {
        let Numbers { end, released } = &mut *lock(&self.0);
        released.pop().unwrap_or_else(|| {
            *end += 1;
            *end - 1
        })
    }

    pub(crate) fn release(&self, number: u32) {
        lock(&self.0).released.push(number);
    }
}

/// A slow call may outlive its connection, and later connections reuse the index. This many are remembered.
const KEPT_PER_INDEX: usize = 4;

#[derive(Clone, Copy)]
struct Client {
    connected: Instant,
    address: Option<SocketAddr>,
}

/// For each connection index, its clients, newest first.
type Table = Vec<[Option<Client>; KEPT_PER_INDEX]>;

#[derive(Default)]
pub(crate) struct ClientAddresses(Mutex<Table>);

impl ClientAddresses {
    /// `address` is `None` on a Unix socket.
    pub(crate) fn record(&self, index: u32, address: Option<SocketAddr>, connected: Instant) {
        let (mut table, index) = (lock(&self.0), index as usize);
        if table.len() <= index {
            table.resize(index + 1, [None; KEPT_PER_INDEX]);
        }
        table[index].rotate_right(1);
        table[index][0] = Some(Client { connected, address });
    }

    /// The address of the client that had the index at that time.
    pub(crate) fn find(&self, index: u32, at: Instant) -> Option<SocketAddr> {
        lock(&self.0).get(index as usize)?.iter().flatten().find(|client| client.connected <= at)?.address
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_call_is_never_attributed_to_a_later_client() {
        let (addresses, start) = (ClientAddresses::default(), Instant::now());
        let at = |second: u16| start + Duration::from_secs(second.into());
        (1..=5).for_each(|port| addresses.record(2, Some(([127, 0, 0, 1], port).into()), at(10 * port)));
        let ports =
            [15, 25, 49, 50, 900].map(|second| addresses.find(2, at(second)).map(|found| found.port()));
        assert_eq!(ports, [None, Some(2), Some(4), Some(5), Some(5)]);
        assert_eq!([1, 3].map(|index| addresses.find(index, at(900))), [None, None]);
    }
}
