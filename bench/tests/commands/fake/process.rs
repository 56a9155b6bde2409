//! Runs the fake as a process that `graven-compare` can start: the test binary itself, switched by environment
//! variables.
//!
//! The fake stores nothing on disk, so it also serves as a server that acknowledges puts before they are durable.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use crate::fake::{Fake, Faults};

const PORT: &str = "GRAVEN_BENCH_FAKE_PORT";
const DIES: &str = "GRAVEN_BENCH_FAKE_DIES";
/// The last log line and the exit code of a fake that dies.
pub(crate) const LAST_LOG_LINE: &str = "the fake exits as planned";
pub(crate) const EXIT_CODE: i32 = 9;

/// A command line for `--a`. The fake dies after `dies_after` requests.
pub(crate) fn command(dies_after: Option<u64>) -> String {
    let program = std::env::current_exe().unwrap();
    let dies = dies_after.map_or_else(String::new, |after| after.to_string());
    format!(
        "{PORT}={{client-port}} {DIES}={dies} exec {} --exact fake::process::serve --ignored --nocapture # {{dir}}",
        program.display()
    )
}

#[test]
#[ignore = "the entry point of a child process"]
fn serve() {
    let Ok(port) = std::env::var(PORT) else { return };
    let listener = TcpListener::bind(format!("127.0.0.1:{port}")).unwrap();
    let die_after = std::env::var(DIES).unwrap().parse().ok();
    let fake = Fake::start(Faults { die_after, ..Faults::default() });
    for client in listener.incoming() {
        let client = client.unwrap();
        let Ok(server) = TcpStream::connect(fake.address) else { die() };
        let (mut from, mut to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
        thread::spawn(move || {
            forward(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Both);
        });
        let address = fake.address;
        thread::spawn(move || {
            let (mut from, mut to) = (server, client);
            forward(&mut from, &mut to);
            // If the fake has died, exit before closing the connection, so that `graven-compare` sees the exit in time.
            if TcpStream::connect(address).is_err() {
                die();
            }
            let _ = to.shutdown(Shutdown::Both);
        });
    }
}

fn die() -> ! {
    let _ = writeln!(std::io::stderr(), "{LAST_LOG_LINE}");
    std::process::exit(EXIT_CODE)
}

fn forward(from: &mut TcpStream, to: &mut TcpStream) {
    from.set_nodelay(true).unwrap();
    to.set_nodelay(true).unwrap();
    let mut buffer = vec![0; 64 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        if to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
}
