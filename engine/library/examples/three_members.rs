//! From embedded to three members: a directory that a program has written becomes a cluster, without copying it.
//!
//! ```text
//! cargo run -p graven --features server --example three_members
//! ```
//!
//! All members run in this process here. On three machines, `graven --data-dir` and `gravenctl member add` do the same.

use std::error::Error;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;

use graven::{Server, Store};

fn main() -> Result<(), Box<dyn Error>> {
    run(tempfile::tempdir()?.path(), &mut io::stdout())
}

pub(crate) fn run(dir: &Path, out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    let store = Store::open(dir)?;
    let revision = store.put("greeting", "hello")?;
    store.close()?;
    writeln!(out, "embedded: wrote the greeting at revision {revision}")?;

    let first = Server::start_with(["--name=first", &format!("--data-dir={}", dir.display())])?;
    let second = first.add_member(["--name=second"])?;
    // This takes five seconds, because a cluster grows only after a quorum has been connected for that long.
    let third = first.add_member(["--name=third"])?;
    for member in [&first, &second, &third] {
        writeln!(out, "{} responds: {}", member.endpoint(), read_greeting(member)?)?;
    }

    first.stop()?;
    // A read that overlaps the change of leader fails, and clients then repeat it.
    let greeting = read_greeting(&third).or_else(|_| read_greeting(&third))?;
    writeln!(out, "without the first member: {greeting}")?;
    Ok(())
}

/// Any client of etcd's API works. This one uses the JSON gateway, in which keys and values are Base64.
fn read_greeting(member: &Server) -> Result<String, Box<dyn Error>> {
    let address = member.endpoint().trim_start_matches("http://");
    let body = r#"{"key": "Z3JlZXRpbmc="}"#;
    let head = format!("POST /v3/kv/range HTTP/1.1\r\nHost: {address}\r\nContent-Length: {}", body.len());
    let mut connection = TcpStream::connect(address)?;
    write!(connection, "{head}\r\nConnection: close\r\n\r\n{body}")?;
    let mut response = String::new();
    connection.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or("the response is incomplete")?;
    if !head.starts_with("HTTP/1.1 200") {
        return Err(body.trim().into());
    }
    Ok(body.trim().to_owned())
}
