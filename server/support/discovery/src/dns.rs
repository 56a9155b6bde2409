//! Queries the system's name servers for SRV records, which `getaddrinfo` does not return.

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

const MALFORMED_RESPONSE: &str = "cannot unmarshal DNS message";

/// A DNS client for SRV records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolver {
    pub(crate) servers: Vec<SocketAddr>,
    pub(crate) search: Vec<String>,
    timeout: Duration,
    attempts: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) priority: u16,
    pub(crate) weight: u16,
    pub(crate) port: u16,
    /// With the trailing dot.
    pub(crate) target: String,
}

impl Resolver {
    /// Creates a resolver with one name server and these search domains.
    pub fn with_server(server: SocketAddr, search: Vec<String>) -> Resolver {
        Resolver { servers: vec![server], search, ..Resolver::read("") }
    }

    /// Creates a resolver from `/etc/resolv.conf`.
    pub fn from_system() -> Resolver {
        // Without the file, the name server defaults to localhost.
        Resolver::read(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default())
    }

    /// Parses `resolv.conf`, and skips unknown or invalid lines.
    pub(crate) fn read(text: &str) -> Resolver {
        let mut config = Resolver {
            servers: Vec::new(),
            search: Vec::new(),
            timeout: Duration::from_secs(5),
            attempts: 2,
        };
        for line in text.lines() {
            let mut fields = line.split_whitespace();
            match fields.next() {
                Some("nameserver") => {
                    let address = fields.next().and_then(|word| word.parse::<IpAddr>().ok());
                    config.servers.extend(address.map(|address| SocketAddr::new(address, 53)));
                }
                Some("search" | "domain") => config.search = fields.map(str::to_owned).collect(),
                Some("options") => {
                    for (name, value) in fields.filter_map(|word| word.split_once(':')) {
                        match (name, value.parse::<u32>()) {
                            ("timeout", Ok(seconds)) => {
                                config.timeout = Duration::from_secs(seconds.clamp(1, 30).into())
                            }
                            ("attempts", Ok(attempts)) => config.attempts = attempts.clamp(1, 5),
                            _ => {}
                        }
                    }
                }
                _ => {}
            }
        }
        if config.servers.is_empty() {
            let own = [IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)];
            config.servers = own.map(|address| SocketAddr::new(address, 53)).into();
        }
        config
    }

    /// Returns the SRV records of a name, or none if the name does not exist. The error text is Go's.
    pub(crate) fn query_srv(&self, name: &str) -> Result<Vec<Record>, String> {
        self.query(name, TYPE::SRV, records)
    }

    /// Like `query_srv`, for any type of record.
    pub(crate) fn query<T>(
        &self,
        name: &str,
        kind: TYPE,
        records: fn(&Packet<'_>) -> Result<Vec<T>, String>,
    ) -> Result<Vec<T>, String> {
        let mut query = Packet::new_query(rand::random());
        query.set_flags(PacketFlag::RECURSION_DESIRED);
        let Ok(question) = Name::new(name) else { return Ok(Vec::new()) };
        query.questions.push(Question::new(question, kind.into(), CLASS::IN.into(), false));
        let Ok(bytes) = query.build_bytes_vec() else { return Ok(Vec::new()) };
        let mut last_error = "i/o timeout".to_owned();
        for server in (0..self.attempts).flat_map(|_| &self.servers) {
            let response = match exchange(*server, &bytes, self.timeout) {
                Ok(response) => response,
                Err(error) => {
                    last_error = error_text(&error);
                    continue;
                }
            };
            let Ok(response) = Packet::parse(&response) else {
                last_error = MALFORMED_RESPONSE.to_owned();
                continue;
            };
            match response.rcode() {
                RCODE::NoError => return records(&response),
                RCODE::NameError => return Ok(Vec::new()),
                _ => last_error = "server misbehaving".to_owned(),
            }
        }
        Err(last_error)
    }
}

pub(crate) fn records(response: &Packet<'_>) -> Result<Vec<Record>, String> {
    let mut records = Vec::new();
    for record in &response.answers {
        // An empty target means that the service is not available.
        let RData::SRV(server) = &record.rdata else { continue };
        if server.target.get_labels().is_empty() {
            continue;
        }
        let target = format!("{}.", server.target);
        // The target becomes part of a URL.
        if !target.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
            return Err("DNS response contained records which contain invalid names".to_owned());
        }
        records.push(Record { priority: server.priority, weight: server.weight, port: server.port, target });
    }
    Ok(records)
}

/// Sends a query over UDP, and repeats it over TCP if the response is truncated.
fn exchange(server: SocketAddr, query: &[u8], timeout: Duration) -> io::Result<Vec<u8>> {
    let deadline = Instant::now() + timeout;
    let left = || match deadline.saturating_duration_since(Instant::now()) {
        Duration::ZERO => Err(io::Error::from(ErrorKind::TimedOut)),
        left => Ok(left),
    };
    let own =
        if server.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((own, 0))?;
    socket.connect(server)?;
    socket.send(query)?;
    let mut response = vec![0; 4096];
    loop {
        socket.set_read_timeout(Some(left()?))?;
        let length = socket.recv(&mut response)?;
        // Ignore responses whose id or question does not match.
        if length >= query.len()
            && response[..2] == query[..2]
            && is_same_question(&response[12..query.len()], &query[12..])
        {
            response.truncate(length);
            break;
        }
    }
    const TRUNCATED: u8 = 2;
    if response[2] & TRUNCATED == 0 {
        return Ok(response);
    }
    let mut stream = TcpStream::connect_timeout(&server, left()?)?;
    stream.set_write_timeout(Some(left()?))?;
    let length = u16::try_from(query.len()).expect("one name is short").to_be_bytes();
    stream.write_all(&[&length, query].concat())?;
    stream.set_read_timeout(Some(left()?))?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut response = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut response)?;
    Ok(response)
}

/// DNS names are case-insensitive.
fn is_same_question(echoed: &[u8], question: &[u8]) -> bool {
    echoed.eq_ignore_ascii_case(question)
}

fn error_text(error: &io::Error) -> String {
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
    fn parses_resolv_conf() {
        let text = "# comment\nnameserver 10.0.0.2\nnameserver nowhere\nnameserver ::1\ndomain old.example\n\
                    search a.example b.example\noptions ndots:5 timeout:1 attempts:99 edns0\nlookup file bind\n";
        let config = Resolver::read(text);
        assert_eq!(config.servers, ["10.0.0.2:53".parse().unwrap(), "[::1]:53".parse().unwrap()]);
        assert_eq!(config.search, ["a.example", "b.example"]);
        assert_eq!((config.timeout, config.attempts), (Duration::from_secs(1), 5));
        let none = Resolver::read("");
        assert_eq!(none.servers, ["127.0.0.1:53".parse().unwrap(), "[::1]:53".parse().unwrap()]);
    }
}
