//! A name server for tests. It serves `long.example` only over TCP and `wide.example` only with EDNS, and fails
//! for `broken.example`.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};

use simple_dns::rdata::{PTR, RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord};

/// Builds the response from records of (owner, priority, port, target).
fn response(request: &[u8], records: &[(String, u16, u16, String)], over_tcp: bool) -> Vec<u8> {
    let request = Packet::parse(request).unwrap();
    let has_edns = request.opt().is_some();
    let mut response = request.into_reply();
    let name = response.questions[0].qname.to_string();
    for (owner, priority, port, target) in records.iter().filter(|record| record.0 == name) {
        let target = Name::new(target).unwrap();
        let server = match name.ends_with(".arpa") {
            true => RData::PTR(PTR(target)),
            false => RData::SRV(SRV { priority: *priority, weight: 0, port: *port, target }),
        };
        response.answers.push(ResourceRecord::new(Name::new(owner).unwrap(), CLASS::IN, 60, server));
    }
    if name.ends_with("long.example") && !over_tcp || name.ends_with("wide.example") && !has_edns {
        response.answers.clear();
        response.set_flags(PacketFlag::TRUNCATION);
    } else if name.ends_with("broken.example") {
        *response.rcode_mut() = RCODE::ServerFailure;
    } else if response.answers.is_empty() {
        *response.rcode_mut() = RCODE::NameError;
    }
    response.build_bytes_vec().unwrap()
}

/// Starts a name server on one loopback port for UDP and TCP, with records of (owner, priority, port, target).
pub fn name_server(records: &[(&str, u16, u16, &str)]) -> SocketAddr {
    let records: Vec<_> = records
        .iter()
        .map(|&(owner, priority, port, target)| (owner.to_owned(), priority, port, target.to_owned()))
        .collect();
    let for_datagrams = records.clone();
    let (listener, socket) = std::iter::repeat_with(|| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = UdpSocket::bind(listener.local_addr().unwrap()).ok()?;
        Some((listener, socket))
    })
    .find_map(|pair| pair)
    .unwrap();
    let server = socket.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut request = [0; 1500];
        while let Ok((length, client)) = socket.recv_from(&mut request) {
            socket.send_to(&response(&request[..length], &for_datagrams, false), client).unwrap();
        }
    });
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let mut length = [0; 2];
            stream.read_exact(&mut length).unwrap();
            let mut request = vec![0; u16::from_be_bytes(length).into()];
            stream.read_exact(&mut request).unwrap();
            let response = response(&request, &records, true);
            let length = u16::try_from(response.len()).unwrap().to_be_bytes();
            stream.write_all(&[&length, &response[..]].concat()).unwrap();
        }
    });
    server
}

/// For fuzz tests: parses any bytes as `resolv.conf` and as a DNS response.
pub fn read(bytes: &[u8]) {
    crate::dial::ResolvConf::parse(&String::from_utf8_lossy(bytes), "").candidates("a.b");
    drop(Packet::parse(bytes).map(|response| crate::discovery::dns::records(&response)));
}
