//! Asks the system's name servers for SRV records, which the C library's resolver does not give.

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

const DAMAGED: &str = "cannot unmarshal DNS message";

/// Whom to ask, as the system is set up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolver {
    pub(crate) servers: Vec<SocketAddr>,
    /// Domains that complete a name.
    pub(crate) search: Vec<String>,
    /// For one server to answer.
    patience: Duration,
    /// How often each is asked.
    attempts: u32,
}

/// A server of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) priority: u16,
    pub(crate) weight: u16,
    pub(crate) port: u16,
    /// With its last dot.
    pub(crate) target: String,
}

impl Resolver {
    /// Asks this name server alone, and completes names with the domains of `search`.
    pub fn at(server: SocketAddr, search: Vec<String>) -> Resolver {
        Resolver { servers: vec![server], search, ..Resolver::read("") }
    }

    /// As `/etc/resolv.conf` says.
    pub fn of_system() -> Resolver {
        // Without a file the machine has a name server itself.
        Resolver::read(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default())
    }

    /// What of it nobody understands is passed over, as everywhere.
    pub(crate) fn read(text: &str) -> Resolver {
        let mut found = Resolver {
            servers: Vec::new(),
            search: Vec::new(),
            patience: Duration::from_secs(5),
            attempts: 2,
        };
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    let address = words.next().and_then(|word| word.parse::<IpAddr>().ok());
                    found.servers.extend(address.map(|address| SocketAddr::new(address, 53)));
                }
                Some("search" | "domain") => found.search = words.map(str::to_owned).collect(),
                Some("options") => {
                    for (name, value) in words.filter_map(|word| word.split_once(':')) {
                        match (name, value.parse::<u32>()) {
                            ("timeout", Ok(seconds)) => {
                                found.patience = Duration::from_secs(seconds.clamp(1, 30).into())
                            }
                            ("attempts", Ok(attempts)) => found.attempts = attempts.clamp(1, 5),
                            _ => {}
                        }
                    }
                }
                _ => {}
            }
        }
        if found.servers.is_empty() {
            let own = [IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)];
            found.servers = own.map(|address| SocketAddr::new(address, 53)).into();
        }
        found
    }

    /// The records of a name; none if there is no such name. The error is worded as Go's.
    pub(crate) fn ask(&self, name: &str) -> Result<Vec<Record>, String> {
        let mut query = Packet::new_query(rand::random());
        query.set_flags(PacketFlag::RECURSION_DESIRED);
        let Ok(asked) = Name::new(name) else { return Ok(Vec::new()) };
        query.questions.push(Question::new(asked, TYPE::SRV.into(), CLASS::IN.into(), false));
        let Ok(bytes) = query.build_bytes_vec() else { return Ok(Vec::new()) };
        let mut trouble = "i/o timeout".to_owned();
        for server in (0..self.attempts).flat_map(|_| &self.servers) {
            let answer = match exchange(*server, &bytes, self.patience) {
                Ok(answer) => answer,
                Err(error) => {
                    trouble = words(&error);
                    continue;
                }
            };
            let Ok(answer) = Packet::parse(&answer) else {
                trouble = DAMAGED.to_owned();
                continue;
            };
            match answer.rcode() {
                RCODE::NoError => return records(&answer),
                RCODE::NameError => return Ok(Vec::new()),
                _ => trouble = "server misbehaving".to_owned(),
            }
        }
        Err(trouble)
    }
}

pub(crate) fn records(answer: &Packet<'_>) -> Result<Vec<Record>, String> {
    let mut records = Vec::new();
    for record in &answer.answers {
        // One without a name says that there is no server.
        let RData::SRV(server) = &record.rdata else { continue };
        if server.target.get_labels().is_empty() {
            continue;
        }
        let target = format!("{}.", server.target);
        // It becomes a part of a URL.
        if !target.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
            return Err("DNS response contained records which contain invalid names".to_owned());
        }
        records.push(Record { priority: server.priority, weight: server.weight, port: server.port, target });
    }
    Ok(records)
}

/// A question and its answer: in one datagram each, or over TCP if that has no room for the answer.
fn exchange(server: SocketAddr, query: &[u8], patience: Duration) -> io::Result<Vec<u8>> {
    let by = Instant::now() + patience;
    let left = || match by.saturating_duration_since(Instant::now()) {
        Duration::ZERO => Err(io::Error::from(ErrorKind::TimedOut)),
        left => Ok(left),
    };
    let own =
        if server.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((own, 0))?;
    socket.connect(server)?;
    socket.send(query)?;
    let mut answer = vec![0; 4096];
    loop {
        socket.set_read_timeout(Some(left()?))?;
        let length = socket.recv(&mut answer)?;
        // An answer to something else is no answer: the number and the question must be ours.
        if length >= query.len()
            && answer[..2] == query[..2]
            && is_asked(&answer[12..query.len()], &query[12..])
        {
            answer.truncate(length);
            break;
        }
    }
    const TRUNCATED: u8 = 2;
    if answer[2] & TRUNCATED == 0 {
        return Ok(answer);
    }
    let mut stream = TcpStream::connect_timeout(&server, left()?)?;
    stream.set_write_timeout(Some(left()?))?;
    let length = u16::try_from(query.len()).expect("one name is short").to_be_bytes();
    stream.write_all(&[&length, query].concat())?;
    stream.set_read_timeout(Some(left()?))?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut answer = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut answer)?;
    Ok(answer)
}

/// Names are the same in small and large letters.
fn is_asked(answered: &[u8], asked: &[u8]) -> bool {
    answered.eq_ignore_ascii_case(asked)
}

fn words(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::TimedOut | ErrorKind::WouldBlock => "i/o timeout".to_owned(),
        ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_systems_settings() {
        let text = "# comment\nnameserver 10.0.0.2\nnameserver nowhere\nnameserver ::1\ndomain old.example\n\
                    search a.example b.example\noptions ndots:5 timeout:1 attempts:99 edns0\nlookup file bind\n";
        let found = Resolver::read(text);
        assert_eq!(found.servers, ["10.0.0.2:53".parse().unwrap(), "[::1]:53".parse().unwrap()]);
        assert_eq!(found.search, ["a.example", "b.example"]);
        assert_eq!((found.patience, found.attempts), (Duration::from_secs(1), 5));
        let none = Resolver::read("");
        assert_eq!(none.servers, ["127.0.0.1:53".parse().unwrap(), "[::1]:53".parse().unwrap()]);
    }
}
