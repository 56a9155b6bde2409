//! A TCP proxy in front of each peer port, which delays all bytes while their direction is cut.
//!
//! Above TCP, packet loss looks like this: no error, no data, and old messages that arrive late after the network
//! heals. The proxy does not parse the traffic, so it works with TLS. It identifies the dialing member through `/proc`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, Weak};
use std::{fs, thread};

/// The links between members, which are identified by their numbers. Clients are never cut off.
#[derive(Debug, Default)]
pub struct Network(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    healed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// Pairs of sender and receiver.
    cuts: BTreeSet<(usize, usize)>,
    pids: BTreeMap<usize, u32>,
    listeners: BTreeMap<usize, TcpListener>,
    links: Vec<Weak<Link>>,
}

/// One connection through a proxy.
#[derive(Debug)]
struct Link {
    /// Looked up at the first cut. `None` if the caller is not a member or has disconnected.
    caller: OnceLock<Option<usize>>,
    callee: usize,
    accepted: TcpStream,
    upstream: TcpStream,
}

#[derive(Clone, Copy)]
enum Direction {
    Request,
    Response,
}

impl Network {
    /// Blocks the traffic from one member to another. The opposite direction is not affected.
    pub fn cut(&self, from: usize, to: usize) {
        self.0.state().cuts.insert((from, to));
    }

    /// Cuts both directions between these members and all others.
    pub fn isolate(&self, members: &[usize]) {
        let State { cuts, listeners, .. } = &mut *self.0.state();
        for other in listeners.keys().filter(|other| !members.contains(other)) {
            cuts.extend(members.iter().flat_map(|member| [(*member, *other), (*other, *member)]));
        }
    }

    /// Removes one cut.
    pub fn uncut(&self, from: usize, to: usize) {
        self.0.state().cuts.remove(&(from, to));
        self.0.healed.notify_all();
    }

    /// Removes all cuts. The delayed bytes are delivered.
    pub fn heal(&self) {
        self.0.state().cuts.clear();
        self.0.healed.notify_all();
    }

    /// Closes every connection between members. The delayed bytes are lost.
    pub fn reset(&self) {
        self.0.state().links.drain(..).filter_map(|link| link.upgrade()).for_each(|link| link.close());
    }

    pub(crate) fn register(&self, member: usize, pid: u32) {
        self.0.state().pids.insert(member, pid);
    }

    /// Opens a proxy for a member that listens at `target`, and returns its address.
    pub(crate) fn proxy(&self, callee: usize, target: SocketAddr) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        self.0.state().listeners.insert(callee, listener.try_clone()?);
        let shared = self.0.clone();
        thread::spawn(move || {
            while let Ok((accepted, _)) = listener.accept() {
                if let Ok(upstream) = TcpStream::connect(target) {
                    shared.open(Link { caller: OnceLock::new(), callee, accepted, upstream });
                }
            }
        });
        Ok(address)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for listener in std::mem::take(&mut self.0.state().listeners).into_values() {
            // This wakes the accepting thread. The standard library offers `shutdown` only on streams.
            _ = TcpStream::from(std::os::fd::OwnedFd::from(listener)).shutdown(Shutdown::Both);
        }
        self.reset();
        self.heal();
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panics while it holds the lock")
    }

    fn open(self: &Arc<Self>, link: Link) {
        let link = Arc::new(link);
        self.state().links.push(Arc::downgrade(&link));
        for direction in [Direction::Request, Direction::Response] {
            let (shared, link) = (self.clone(), link.clone());
            thread::spawn(move || {
                if shared.forward(&link, direction).is_err() {
                    link.close();
                }
            });
        }
    }

    fn forward(&self, link: &Link, direction: Direction) -> io::Result<()> {
        let (mut from, mut to) = match direction {
            Direction::Request => (&link.accepted, &link.upstream),
            Direction::Response => (&link.upstream, &link.accepted),
        };
        to.set_nodelay(true)?;
        let mut buffer = vec![0; 64 << 10];
        loop {
            let length = from.read(&mut buffer)?;
            drop(self.healed.wait_while(self.state(), |state| state.is_blocked(link, direction)));
            if length == 0 {
                return to.shutdown(Shutdown::Write);
            }
            to.write_all(&buffer[..length])?;
        }
    }
}

impl State {
    fn is_blocked(&self, link: &Link, direction: Direction) -> bool {
        self.cuts.iter().any(|&(from, to)| {
            let (caller, callee) = match direction {
                Direction::Request => (from, to),
                Direction::Response => (to, from),
            };
            callee == link.callee
                && link.caller.get_or_init(|| self.caller_of(&link.accepted)).is_none_or(|own| own == caller)
        })
    }

    /// The member whose process owns the other end of a connection.
    fn caller_of(&self, accepted: &TcpStream) -> Option<usize> {
        let host = u32::from_ne_bytes(Ipv4Addr::LOCALHOST.octets());
        let (theirs, ours) = (accepted.peer_addr().ok()?.port(), accepted.local_addr().ok()?.port());
        let ends = format!("{host:08X}:{theirs:04X} {host:08X}:{ours:04X}");
        // A read of the table can miss a row while other connections open and close.
        let socket = (0..3).find_map(|_| {
            let table = fs::read_to_string("/proc/net/tcp").ok()?;
            let inode = table.lines().find(|row| row.contains(&ends))?.split_whitespace().nth(9)?;
            Some(format!("socket:[{inode}]"))
        })?;
        self.pids.iter().find_map(|(member, pid)| {
            let mut files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
            files
                .any(|file| fs::read_link(file.path()).is_ok_and(|to| to.as_os_str() == &*socket))
                .then_some(*member)
        })
    }
}

impl Link {
    fn close(&self) {
        _ = self.accepted.shutdown(Shutdown::Both);
        _ = self.upstream.shutdown(Shutdown::Both);
    }
}
