//! A cluster of local server processes.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddrV4, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};
use std::{io, thread};

use api::etcdserverpb::{
    MoveLeaderRequest, MoveLeaderResponse, RangeRequest, RangeResponse, StatusRequest, StatusResponse,
};
use prost::Message;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};

use super::{EXIT_GRACE, POLL_INTERVAL, START_TIMEOUT, Server};
use crate::client::{Client, Method, Target, call_unary};
use crate::error::{Error, Result};
use crate::measure::Stop;

#[derive(Clone, Debug, Default)]
pub(crate) struct MemberAddresses {
    pub(crate) name: String,
    pub(crate) client: u16,
    pub(crate) peer: u16,
    /// The port that the other members connect to: `peer`, or that of its relay.
    pub(crate) advertised_peer: u16,
    /// The value of `--initial-cluster`.
    pub(crate) all: String,
    pub(crate) _sockets: Rc<[OwnedFd]>,
}

impl MemberAddresses {
    /// Addresses for `members` members. Their ports stay reserved while the values exist.
    pub(crate) fn reserve(members: u8) -> Result<Vec<MemberAddresses>> {
        let port = || reserve_port().map_err(|error| Error::Wrong(format!("no free port: {error}")));
        let member = |n| {
            let ((client, first), (peer, second)) = (port()?, port()?);
            Ok(Self {
                name: format!("m{n}"),
                client,
                peer,
                advertised_peer: peer,
                all: String::new(),
                _sockets: Rc::new([first, second]),
            })
        };
        let mut members = (1..=members).map(member).collect::<Result<Vec<_>>>()?;
        set_initial_cluster(&mut members);
        Ok(members)
    }

    /// Puts a relay in front of each peer port.
    pub(crate) fn add_relays(members: &mut [MemberAddresses], round_trip: Duration) -> Result<Vec<Relay>> {
        let mut relays = Vec::new();
        for member in members.iter_mut() {
            let relay = Relay::start(member.peer, round_trip / 2)
                .map_err(|error| Error::Wrong(format!("cannot start a relay: {error}")))?;
            member.advertised_peer = relay.port;
            relays.push(relay);
        }
        set_initial_cluster(members);
        Ok(relays)
    }

    /// All etcd flags that a member without TLS needs, with its data below `dir`.
    pub(crate) fn flags(&self, dir: &Path) -> [String; 7] {
        let (client, peer) = (url(self.client), url(self.peer));
        [
            format!("--name={}", self.name),
            format!("--data-dir={}", dir.join("data").display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={}", url(self.advertised_peer)),
            format!("--initial-cluster={}", self.all),
        ]
    }
}

fn set_initial_cluster(members: &mut [MemberAddresses]) {
    let all: Vec<_> =
        members.iter().map(|one| format!("{}={}", one.name, url(one.advertised_peer))).collect();
    members.iter_mut().for_each(|member| member.all = all.join(","));
}

/// Binds a loopback port without listening. No other socket gets it as an ephemeral port, but a server that sets
/// `SO_REUSEADDR`, as Graven and etcd do, can listen on it.
fn reserve_port() -> rustix::io::Result<(u16, OwnedFd)> {
    let socket = net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    net::bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0))?;
    // Set after the bind, so that two reservations never share a port.
    net::sockopt::set_socket_reuseaddr(&socket, true)?;
    Ok((SocketAddrV4::try_from(net::getsockname(&socket)?)?.port(), socket))
}

fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// One or more members, which are stopped when the cluster is dropped.
pub(crate) struct Cluster {
    pub(crate) members: Vec<Server>,
}

impl Cluster {
    /// Waits until all members are ready. None is ready without a quorum, so a member that has exited is reported
    /// first.
    pub(crate) fn form(mut members: Vec<Server>, stop: &Stop) -> Result<Cluster> {
        let begun = Instant::now();
        for number in 0..members.len() {
            loop {
                stop.check()?;
                members.iter_mut().try_for_each(Server::check_started)?;
                if members[number].is_ready(begun)? {
                    break;
                }
                stop.sleep(POLL_INTERVAL)?;
            }
        }
        Ok(Cluster { members })
    }

    /// The member that represents the cluster in the results.
    pub(crate) fn first(&self) -> &Server {
        &self.members[0]
    }

    /// The index of the leader. Waits until there is exactly one.
    pub(crate) fn leader(&mut self, stop: &Stop) -> Result<usize> {
        self.wait_for(stop, Cluster::find_leader)
    }

    fn find_leader(&self) -> Result<usize, String> {
        let leads = |at: &usize| self.members.len() == 1 || is_leader(&self.members[*at].target);
        match Vec::from_iter((0..self.members.len()).filter(leads))[..] {
            [leader] => Ok(leader),
            ref leaders => Err(format!("expected one leader, found {}", leaders.len())),
        }
    }

    /// Transfers the leadership to the member with index `to`, and waits until it leads.
    pub(crate) fn move_leader(&mut self, to: usize, stop: &Stop) -> Result<()> {
        self.wait_for(stop, |cluster| {
            let leader = cluster.find_leader()?;
            if leader == to {
                return Ok(());
            }
            let requested = request_transfer(&cluster.members[leader].target, &cluster.members[to].target);
            let why = requested.err().unwrap_or_else(|| "another member took over".to_owned());
            Err(format!("cannot make member {} the leader: {why}", to + 1))
        })
    }

    /// Waits until a member serves a linearizable read.
    pub(crate) fn wait_until_caught_up(&mut self, member: usize, stop: &Stop) -> Result<()> {
        let request = RangeRequest { key: "graven-bench/".into(), ..RangeRequest::default() };
        self.wait_for(stop, |cluster| {
            let read = call::<RangeResponse>(&cluster.members[member].target, Method::Range, &request);
            read.map(drop).map_err(|why| format!("member {} serves no read: {why}", member + 1))
        })
    }

    /// Repeats `attempt` until it succeeds, a member exits, or [`START_TIMEOUT`] has passed.
    fn wait_for<T>(&mut self, stop: &Stop, attempt: impl Fn(&Cluster) -> Result<T, String>) -> Result<T> {
        let begun = Instant::now();
        loop {
            match attempt(self) {
                Ok(found) => return Ok(found),
                Err(why) if begun.elapsed() > START_TIMEOUT => {
                    return Err(Error::Wrong(format!("{}: {why}", self.first().name)));
                }
                Err(_) => self.check().and_then(|()| stop.sleep(POLL_INTERVAL))?,
            }
        }
    }

    /// The endpoints of the members with these indexes.
    pub(crate) fn target(&self, members: &[usize]) -> Target {
        let endpoints = members.iter().flat_map(|at| self.members[*at].target.endpoints.clone()).collect();
        Target { endpoints, ..self.first().target.clone() }
    }

    pub(crate) fn processes(&self) -> Vec<u32> {
        self.members.iter().flat_map(Server::processes).collect()
    }

    /// Fails with the last log lines of a member that has exited.
    pub(crate) fn check(&mut self) -> Result<()> {
        self.members.iter_mut().try_for_each(Server::check)
    }

    /// Like [`Cluster::check`], but waits briefly, because a dying process closes its sockets before it exits.
    pub(crate) fn check_after_failure(&mut self) -> Result<()> {
        let deadline = Instant::now() + EXIT_GRACE;
        while Instant::now() < deadline {
            self.check()?;
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Kill them: the data is discarded anyway, and a leader would wait for a leader transfer that has no quorum.
        if self.members.len() > 1 {
            self.members.iter().for_each(|member| super::kill(member.group.id));
        }
    }
}

fn call<A: Message + Default>(member: &Target, method: Method, request: &impl Message) -> Result<A, String> {
    let mut client = Client::connect(member, 1).map_err(|error| error.to_string())?;
    call_unary(&mut client, 0, method, request).map_err(|failure| failure.to_string())
}

fn status(member: &Target) -> Option<StatusResponse> {
    call(member, Method::Status, &StatusRequest {}).ok()
}

fn is_leader(member: &Target) -> bool {
    status(member).is_some_and(|status| status.header.is_some_and(|header| header.member_id == status.leader))
}

fn request_transfer(leader: &Target, to: &Target) -> Result<(), String> {
    let header = status(to).and_then(|status| status.header).ok_or("it does not report its status")?;
    call::<MoveLeaderResponse>(leader, Method::MoveLeader, &MoveLeaderRequest { target_id: header.member_id })
        .map(drop)
}

const READ_BYTES: usize = 64 << 10;
/// The reads that may be in flight in one direction. Then the sender has to wait, as with TCP's window.
const MAX_READS_IN_FLIGHT: usize = 1024;

/// A TCP relay in front of a member's peer port. It delays and counts the bytes, and does not parse them.
///
/// The end of a connection is delayed like its bytes. A connection to a member that does not listen is closed at once.
///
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
