//! Queries the system's name servers for SRV records and for the names of an address.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};

use crate::dial::ResolvConf;

const MALFORMED_RESPONSE: &str = "cannot unmarshal DNS message";
const HEADER_BYTES: usize = 12;

/// An EDNS record that allows UDP responses of 1232 bytes instead of 512, as Go's queries do.
const LARGE_RESPONSES: [u8; 11] = [0, 0, 41, 0x04, 0xd0, 0, 0, 0, 0, 0, 0];

/// A DNS client for SRV records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolver {
    pub(crate) config: ResolvConf,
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
        let mut config = ResolvConf::parse("", "");
        config.servers = vec![server];
        config.search = search;
        Resolver { config }
    }

    /// Creates a resolver from `/etc/resolv.conf`.
    pub fn from_system() -> Resolver {
        Resolver { config: ResolvConf::from_system() }
    }

    /// Returns the records of a name, or none if the name does not exist.
    pub(crate) fn query<T>(
        &self,
        name: &str,
        kind: TYPE,
        records: fn(&Packet<'_>) -> Result<Vec<T>, QueryError>,
    ) -> Result<Vec<T>, QueryError> {
        let mut query = Packet::new_query(rand::random());
        query.set_flags(PacketFlag::RECURSION_DESIRED);
        let Ok(question) = Name::new(name) else { return Ok(Vec::new()) };
        query.questions.push(Question::new(question, kind.into(), CLASS::IN.into(), false));
        let Ok(bytes) = query.build_bytes_vec() else { return Ok(Vec::new()) };
        let mut last_error = "i/o timeout".to_owned();
        for server in (0..self.config.attempts).flat_map(|_| &self.config.servers) {
            let response = match exchange(*server, &bytes, &self.config) {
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
                RCODE::NoError if is_referral(&response) => last_error = "lame referral".to_owned(),
                RCODE::NoError => return records(&response),
                RCODE::NameError => return Ok(Vec::new()),
                _ => last_error = "server misbehaving".to_owned(),
            }
        }
        Err(QueryError::Failed(last_error))
    }
}

/// Why a query has returned no records. The texts are Go's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum QueryError {
    /// The name has records, but a target is not a host name.
    #[error("DNS response contained records which contain invalid names")]
    InvalidTargets,
    /// No server has sent a usable response.
    #[error("{0}")]
    Failed(String),
}

/// Whether a server that neither knows the zone nor resolves names has sent no records. The next server may have some.
fn is_referral(response: &Packet<'_>) -> bool {
    response.answers.is_empty()
        && !response.has_flags(PacketFlag::AUTHORITATIVE_ANSWER)
        && !response.has_flags(PacketFlag::RECURSION_AVAILABLE)
}

pub(crate) fn records(response: &Packet<'_>) -> Result<Vec<Record>, QueryError> {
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
            return Err(QueryError::InvalidTargets);
        }
        records.push(Record { priority: server.priority, weight: server.weight, port: server.port, target });
    }
    Ok(records)
}

/// Sends a query over UDP. If the response is truncated, asks for a larger one, and then uses TCP. The first query has
/// no EDNS record, because some servers reject it.
fn exchange(server: SocketAddr, query: &[u8], config: &ResolvConf) -> io::Result<Vec<u8>> {
    const TRUNCATED: u8 = 2;
    const ERROR_CODE: u8 = 0x0f;
    if !config.tcp_only {
        let question = &query[HEADER_BYTES..];
        let response = over_udp(server, query, question, config.timeout)?;
        if response[2] & TRUNCATED == 0 {
            return Ok(response);
        }
        let mut extended = [query, &LARGE_RESPONSES].concat();
        // The header ends with the number of additional records.
        extended[HEADER_BYTES - 1] = 1;
        let is_complete = |response: &Vec<u8>| response[2] & TRUNCATED == 0 && response[3] & ERROR_CODE == 0;
        if let Some(response) = over_udp(server, &extended, question, config.timeout).ok().filter(is_complete)
        {
            return Ok(response);
        }
    }
    over_tcp(server, query, config.timeout)
}

/// Returns a response that has at least the header and the question.
fn over_udp(server: SocketAddr, query: &[u8], question: &[u8], timeout: Duration) -> io::Result<Vec<u8>> {
    let deadline = Instant::now() + timeout;
    let own =
        if server.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((own, 0))?;
    socket.connect(server)?;
    socket.send(query)?;
    let mut buffer = vec![0; 4096];
    loop {
        socket.set_read_timeout(Some(time_left(deadline)?))?;
        let length = socket.recv(&mut buffer)?;
        let response = &buffer[..length];
        // Ignore responses whose id or question does not match. DNS names are case-insensitive.
        let echoed = response.get(HEADER_BYTES..HEADER_BYTES + question.len());
        if echoed.is_some_and(|echoed| echoed.eq_ignore_ascii_case(question)) && response[..2] == query[..2] {
            return Ok(response.to_vec());
        }
    }
}

fn over_tcp(server: SocketAddr, query: &[u8], timeout: Duration) -> io::Result<Vec<u8>> {
    let deadline = Instant::now() + timeout;
    let mut stream = TcpStream::connect_timeout(&server, timeout)?;
    stream.set_write_timeout(Some(time_left(deadline)?))?;
    let length = u16::try_from(query.len()).expect("one name is short").to_be_bytes();
    stream.write_all(&[&length, query].concat())?;
    stream.set_read_timeout(Some(time_left(deadline)?))?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut response = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut response)?;
    Ok(response)
}

fn time_left(deadline: Instant) -> io::Result<Duration> {
    match deadline.saturating_duration_since(Instant::now()) {
        Duration::ZERO => Err(ErrorKind::TimedOut.into()),
        left => Ok(left),
    }
}

fn error_text(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::TimedOut | ErrorKind::WouldBlock => "i/o timeout".to_owned(),
        ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        _ => error.to_string(),
    }
}

/// Finds all host names of an IP address, as Go's resolver does. `getnameinfo` returns only one, but a pod has a name
/// for each of its services.
///
/// Returns the names of an address in `/etc/hosts` or, if it has none there, in DNS. They have no trailing dot.
///
/// # Errors
/// If no name server responds, or all fail.
pub fn reverse_lookup(address: IpAddr) -> io::Result<Vec<String>> {
    let hosts = std::fs::read("/etc/hosts").unwrap_or_default();
    lookup(address, &String::from_utf8_lossy(&hosts), &Resolver::from_system()).map_err(io::Error::other)
}

fn lookup(address: IpAddr, hosts: &str, resolver: &Resolver) -> Result<Vec<String>, QueryError> {
    let address = address.to_canonical();
    let names: Vec<String> = hosts.lines().flat_map(|line| names_in_line(line, address)).collect();
    if names.is_empty() { resolver.query(&pointer_name(address), TYPE::PTR, pointers) } else { Ok(names) }
}

fn names_in_line(line: &str, address: IpAddr) -> impl Iterator<Item = String> {
    let mut fields = line.split('#').next().unwrap_or_default().split_whitespace();
    let listed = fields.next().and_then(|field| field.parse::<IpAddr>().ok());
    let is_match = listed.is_some_and(|listed| listed.to_canonical() == address);
    fields.filter(move |_| is_match).map(|name| name.trim_end_matches('.').to_owned())
}

fn pointer_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        IpAddr::V6(address) => {
            let nibbles = address.octets().into_iter().rev().flat_map(|byte| [byte & 0xf, byte >> 4]);
            nibbles.map(|nibble| format!("{nibble:x}.")).collect::<String>() + "ip6.arpa"
        }
    }
}

/// Skips invalid names. A label with a dot in it could pass for a name in another domain.
fn pointers(response: &Packet<'_>) -> Result<Vec<String>, QueryError> {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
    let names = response.answers.iter().filter_map(|record| match &record.rdata {
        RData::PTR(name) if name.get_labels().iter().all(|label| label.as_ref().iter().all(is_allowed)) => {
            Some(name.to_string())
        }
        _ => None,
    });
    Ok(names.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::discovery::testing::name_server;

    #[test]
    fn returns_all_names_from_the_hosts_file_or_else_from_dns() {
        let v6 = format!("b.a.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(22));
        let server = name_server(&[
            ("1.0.0.10.in-addr.arpa", 0, 0, "hidden.example"),
            ("2.0.0.10.in-addr.arpa", 0, 0, "pod.clients.svc"),
            ("2.0.0.10.in-addr.arpa", 0, 0, "m2.db.svc"),
            (&v6, 0, 0, "m3.db.svc"),
        ]);
        let resolver = Resolver::with_server(server, Vec::new());
        let hosts =
            "10.0.0.1 m1\tm1.db.svc. # not.this\n# 10.0.0.2 nor.this\n10.0.0.10 other\n10.0.0.1 again\n";
        for (address, expected) in [
            ("10.0.0.1", &["m1", "m1.db.svc", "again"][..]),
            ("::ffff:10.0.0.2", &["pod.clients.svc", "m2.db.svc"]),
            ("2001:db8::ab", &["m3.db.svc"]),
            ("10.0.0.3", &[]),
        ] {
            assert_eq!(lookup(address.parse().unwrap(), hosts, &resolver).unwrap(), expected, "{address}");
        }
    }
}
