//! A TCP relay in front of a member's peer port. It delays and counts the bytes, and does not parse them.
//!
//! The end of a connection is delayed like its bytes. A connection to a member that does not listen is closed at once.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

const READ_BYTES: usize = 64 << 10;
/// The reads that may be in flight in one direction. Then the sender has to wait, as with TCP's window.
const MAX_READS_IN_FLIGHT: usize = 1024;

/// It stops accepting when dropped. Open connections end with the members.
pub(crate) struct Relay {
    pub(crate) port: u16,
    listener: OwnedFd,
    /// The bytes to the member, and from it.
    bytes: [Arc<AtomicU64>; 2],
}

impl Relay {
    /// Listens on a free loopback port, and forwards to the loopback port `target`, with `delay` in each direction.
    pub(crate) fn start(target: u16, delay: Duration) -> io::Result<Relay> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let port = listener.local_addr()?.port();
        let relay = Relay { port, listener: listener.try_clone()?.into(), bytes: Default::default() };
        let bytes = relay.bytes.clone();
        thread::spawn(move || {
            while let Ok((caller, _)) = listener.accept() {
                let Ok(member) = TcpStream::connect((Ipv4Addr::LOCALHOST, target)) else { continue };
                let (caller, member) = (Arc::new(caller), Arc::new(member));
                for (from, to, bytes) in [(&caller, &member, &bytes[0]), (&member, &caller, &bytes[1])] {
                    let (from, to, bytes) = (from.clone(), to.clone(), bytes.clone());
                    thread::spawn(move || forward(&from, &to, delay, &bytes));
                }
            }
        });
        Ok(relay)
    }

    /// The bytes that the member has received on connections that others opened.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.bytes[0].load(Ordering::Relaxed)
    }

    /// The bytes that the member has sent on these connections.
    pub(crate) fn sent_bytes(&self) -> u64 {
        self.bytes[1].load(Ordering::Relaxed)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // This wakes the accepting thread.
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both);
    }
}

/// Forwards one direction. Its end closes both, because members do not use half-closed connections.
fn forward(from: &TcpStream, to: &TcpStream, delay: Duration, bytes: &AtomicU64) {
    let _ = to.set_nodelay(true);
    let (sender, receiver) = sync_channel::<(Instant, Vec<u8>)>(MAX_READS_IN_FLIGHT);
    thread::scope(|scope| {
        scope.spawn(move || {
            for (due, chunk) in receiver {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                if chunk.is_empty() || { to }.write_all(&chunk).is_err() {
                    break;
                }
            }
            let _ = to.shutdown(Shutdown::Both);
        });
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let length = match { from }.read(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read.unwrap_or(0),
            };
            bytes.fetch_add(length as u64, Ordering::Relaxed);
            if sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() || length == 0 {
                break;
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use harness::test_support::Port;

    use super::*;

    #[test]
    fn delays_and_counts_both_directions_and_closes_without_a_member() {
        let (port, delay) = (Port::reserve().unwrap(), Duration::from_millis(20));
        let relay = Relay::start(port.address().port(), delay).unwrap();
        let connect = || TcpStream::connect((Ipv4Addr::LOCALHOST, relay.port)).unwrap();
        assert_eq!(connect().read(&mut [0]).unwrap(), 0);

        let listener = TcpListener::bind(port.address()).unwrap();
        let (mut caller, begun) = (connect(), Instant::now());
        caller.write_all(b"abc").unwrap();
        let (mut member, _) = listener.accept().unwrap();
        member.read_exact(&mut [0; 3]).unwrap();
        member.write_all(b"response").unwrap();
        drop(member);
        let mut response = String::new();
        caller.read_to_string(&mut response).unwrap();
        assert!(begun.elapsed() >= 2 * delay);
        assert_eq!((response.as_str(), relay.received_bytes(), relay.sent_bytes()), ("response", 3, 8));
    }
}
