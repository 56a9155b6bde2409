//! A name server for tests. It answers for `long.example` over TCP only, and fails for `broken.example`.

#![expect(clippy::unwrap_used, reason = "a failure here is one of the test")]

use simple_dns::rdata::{RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};

/// What a name server with these records says: owner, priority, port, target.
fn answer(request: &[u8], records: &[(String, u16, u16, String)], over_tcp: bool) -> Vec<u8> {
    let mut answer = Packet::parse(request).unwrap().into_reply();
    let asked = answer.questions[0].qname.to_string();
    for (owner, priority, port, target) in records.iter().filter(|record| record.0 == asked) {
        let target = Name::new(target).unwrap();
        let server = RData::SRV(SRV { priority: *priority, weight: 0, port: *port, target });
        answer.answers.push(ResourceRecord::new(Name::new(owner).unwrap(), CLASS::IN, 60, server));
    }
    if asked.ends_with("long.example") && !over_tcp {
        answer.answers.clear();
        answer.set_flags(PacketFlag::TRUNCATION);
    } else if asked.ends_with("broken.example") {
        *answer.rcode_mut() = RCODE::ServerFailure;
    } else if answer.answers.is_empty() {
        *answer.rcode_mut() = RCODE::NameError;
    }
    answer.build_bytes_vec().unwrap()
}

/// A name server on this machine, at one port of both kinds, with records of owner, priority, port and target.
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
            socket.send_to(&answer(&request[..length], &for_datagrams, false), client).unwrap();
        }
    });
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let mut length = [0; 2];
            stream.read_exact(&mut length).unwrap();
            let mut request = vec![0; u16::from_be_bytes(length).into()];
            stream.read_exact(&mut request).unwrap();
            let answer = answer(&request, &records, true);
            let length = u16::try_from(answer.len()).unwrap().to_be_bytes();
            stream.write_all(&[&length, &answer[..]].concat()).unwrap();
        }
    });
    server
}

/// Reads any bytes as `resolv.conf`, and as the answer of a name server.
pub fn read(bytes: &[u8]) {
    crate::Resolver::read(&String::from_utf8_lossy(bytes));
    drop(Packet::parse(bytes).map(|answer| crate::dns::records(&answer)));
}
