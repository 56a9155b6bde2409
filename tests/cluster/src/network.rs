//! A TCP proxy in front of each peer port, which delays all bytes while their direction is cut.
//!
//! Above TCP, packet loss looks like this: no error, no data, and old messages that arrive late after the network
//! heals. The proxy does not parse the traffic, so it works with TLS. It identifies the dialing member through `/proc`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, Weak, mpsc};
use std::time::{Duration, Instant};
use std::{fs, thread};

use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

/// Stands for all clients that use [`Network::proxy_for_clients`], where the number of a member is expected.
pub const CLIENTS: usize = usize::MAX;

/// Stands for the store behind [`Cluster::proxy_for_witness`](crate::Cluster::proxy_for_witness), likewise.
pub const WITNESS: usize = usize::MAX - 1;

/// The reads in flight in one direction of a connection with a delay. Beyond that, the sender gets backpressure.
const MAX_DELAYED_READS: usize = 1024;

/// The links between members, which are identified by their numbers. Clients are cut off only behind their own proxy.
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
    /// Pairs of caller and callee.
    refusals: BTreeSet<(usize, usize)>,
    /// The limit for each direction of each connection.
    bytes_per_second: Option<u32>,
    /// Added to each direction of the connections from and to a member.
    delays: BTreeMap<usize, Duration>,
    pids: BTreeMap<usize, u32>,
    listeners: BTreeMap<usize, TcpListener>,
    links: Vec<Weak<Link>>,
}

#[derive(Debug)]
struct Link {
    /// Looked up at the first cut, refusal or delay. `None` if the caller is not a member or has disconnected.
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

    /// Closes the connections that `caller` has dialed to `callee`, and each new one at once, like a proxy without its
    /// backend.
    pub fn refuse(&self, caller: usize, callee: usize) {
        self.0.state().refusals.insert((caller, callee));
        let links: Vec<_> = self.0.state().links.iter().filter_map(Weak::upgrade).collect();
        links.iter().for_each(|link| self.0.close_if_refused(link));
    }

    /// Removes all cuts and refusals. The delayed bytes are delivered.
    pub fn heal(&self) {
        self.0.state().refusals.clear();
        self.0.state().cuts.clear();
        self.0.healed.notify_all();
    }

    /// Closes every connection between members. The delayed bytes are lost.
    pub fn reset(&self) {
        self.0.state().links.drain(..).filter_map(|link| link.upgrade()).for_each(|link| link.close());
    }

    /// Limits each direction of each connection to this rate.
    pub fn limit_rate(&self, bytes_per_second: u32) {
        self.0.state().bytes_per_second = Some(bytes_per_second);
    }

    /// Opens a proxy in front of a client port, and returns its address. Isolating [`CLIENTS`] cuts it.
    pub fn proxy_for_clients(&self, target: SocketAddr) -> io::Result<SocketAddr> {
        self.proxy(CLIENTS, target)
    }

    /// Gives this round trip to all later connections from and to a member.
    pub fn set_distance(&self, member: usize, round_trip: Duration) {
        self.0.state().delays.insert(member, round_trip / 2);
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
        self.close_if_refused(&link);
        for direction in [Direction::Request, Direction::Response] {
            let (shared, link) = (self.clone(), link.clone());
            thread::spawn(move || {
                if shared.forward(&link, direction).is_err() {
                    link.close();
                }
            });
        }
    }

    fn close_if_refused(&self, link: &Link) {
        let state = self.state();
        if state.refusals.iter().any(|(_, callee)| *callee == link.callee) {
            let (refusals, pids) = (state.refusals.clone(), state.pids.clone());
            drop(state);
            let caller = link.caller.get_or_init(|| link.find_caller(&pids));
            if caller.is_some_and(|caller| refusals.contains(&(caller, link.callee))) {
                link.close();
            }
        }
    }

    fn forward(&self, link: &Link, direction: Direction) -> io::Result<()> {
        let (mut from, mut to) = match direction {
            Direction::Request => (&link.accepted, &link.upstream),
            Direction::Response => (&link.upstream, &link.accepted),
        };
        to.set_nodelay(true)?;
        let mut buffer = vec![0; 64 << 10];
        // No bytes mean the end of the stream.
        let mut deliver = |bytes: &[u8]| {
            self.wait_while_cut(link, direction);
            if bytes.is_empty() {
                return to.shutdown(Shutdown::Write);
            }
            to.write_all(bytes)?;
            let rate = self.state().bytes_per_second;
            rate.inspect(|rate| thread::sleep(Duration::from_secs(bytes.len() as u64) / *rate));
            Ok(())
        };
        let mut read_all = |each: &mut dyn FnMut(&[u8]) -> io::Result<()>| -> io::Result<()> {
            loop {
                let length = from.read(&mut buffer)?;
                each(&buffer[..length])?;
                if length == 0 {
                    return Ok(());
                }
            }
        };
        let delay = self.delay_of(link);
        if delay.is_zero() {
            return read_all(&mut deliver);
        }
        thread::scope(|scope| {
            let (queue, delayed) = mpsc::sync_channel::<(Instant, Vec<u8>)>(MAX_DELAYED_READS);
            scope.spawn(move || {
                for (due, bytes) in delayed {
                    thread::sleep(due.saturating_duration_since(Instant::now()));
                    if deliver(&bytes).is_err() {
                        return link.close();
                    }
                }
            });
            read_all(&mut |bytes| {
                queue.send((Instant::now() + delay, bytes.to_vec())).map_err(io::Error::other)
            })
        })
    }

    fn delay_of(&self, link: &Link) -> Duration {
        let state = self.state();
        let (delays, pids) = (state.delays.clone(), state.pids.clone());
        drop(state);
        let mut ends = vec![link.callee];
        if delays.keys().any(|member| pids.contains_key(member)) {
            ends.extend(*link.caller.get_or_init(|| link.find_caller(&pids)));
        }
        ends.iter().filter_map(|end| delays.get(end)).sum()
    }

    fn wait_while_cut(&self, link: &Link, direction: Direction) {
        let mut state = self.state();
        if link.caller.get().is_none() && state.is_blocked(link, direction) {
            // The lookup can be slow on a busy machine. Under the lock it would also stall the links that are not cut.
            let pids = state.pids.clone();
            drop(state);
            link.caller.get_or_init(|| link.find_caller(&pids));
            state = self.state();
        }
        drop(self.healed.wait_while(state, |state| state.is_blocked(link, direction)));
    }
}

impl State {
    /// An unknown caller may be any member.
    fn is_blocked(&self, link: &Link, direction: Direction) -> bool {
        self.cuts.iter().any(|&(from, to)| {
            let (caller, callee) = match direction {
                Direction::Request => (from, to),
                Direction::Response => (to, from),
            };
            callee == link.callee && link.caller.get().copied().flatten().is_none_or(|own| own == caller)
        })
    }
}

impl Link {
    /// The member whose process owns the other end of a connection.
    fn find_caller(&self, pids: &BTreeMap<usize, u32>) -> Option<usize> {
        let (theirs, ours) =
            (self.accepted.peer_addr().ok()?.port(), self.accepted.local_addr().ok()?.port());
        let inode = query_inode(theirs, ours).or_else(|| scan_for_inode(theirs, ours))?;
        let socket = format!("socket:[{inode}]");
        pids.iter().find_map(|(member, pid)| {
            let mut files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
            files
                .any(|file| fs::read_link(file.path()).is_ok_and(|to| to.as_os_str() == &*socket))
                .then_some(*member)
        })
    }

    fn close(&self) {
        _ = self.accepted.shutdown(Shutdown::Both);
        _ = self.upstream.shutdown(Shutdown::Both);
    }
}

/// The inode of the loopback TCP socket with these ports, from sock_diag(7).
fn query_inode(source: u16, destination: u16) -> Option<u32> {
    // A `nlmsghdr` (length, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST) and an `inet_diag_req_v2` (IPv4, TCP, any state or cookie).
    let mut request =
        [&72_u32.to_ne_bytes()[..], &20_u16.to_ne_bytes(), &1_u16.to_ne_bytes(), &[0; 8]].concat();
    request.extend([[2, 6, 0, 0], [0xff; 4]].concat());
    request.extend([source.to_be_bytes(), destination.to_be_bytes()].concat());
    request.extend([&Ipv4Addr::LOCALHOST.octets()[..], &[0; 12]].concat().repeat(2));
    request.extend([[0; 4], [0xff; 4], [0xff; 4]].concat());
    let socket = socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    );
    let (mut socket, mut reply) = (fs::File::from(socket.ok()?), [0; 512]);
    socket.write_all(&request).and_then(|()| socket.read(&mut reply)).ok()?;
    // An error has another message type. Otherwise the inode is the last field of the `inet_diag_msg`.
    (reply[4..6] == request[4..6]).then(|| u32::from_ne_bytes([reply[84], reply[85], reply[86], reply[87]]))
}

/// The fallback for kernels without sock_diag. It takes seconds while other tests hold thousands of connections.
fn scan_for_inode(source: u16, destination: u16) -> Option<u32> {
    let host = u32::from_ne_bytes(Ipv4Addr::LOCALHOST.octets());
    let ends = format!("{host:08X}:{source:04X} {host:08X}:{destination:04X}");
    // A read of the table can miss a row while other connections open and close.
    (0..3).find_map(|_| {
        let table = fs::read_to_string("/proc/net/tcp").ok()?;
        table.lines().find(|row| row.contains(&ends))?.split_whitespace().nth(9)?.parse().ok()
    })
}
