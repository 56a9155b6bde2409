//! Logs to systemd's journal by its native protocol: one datagram for each line, with fields to filter by.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use tracing::Level;

use super::line::Line;

pub(super) const SOCKET: &str = "/run/systemd/journal/socket";

pub(super) struct Journal {
    socket: UnixDatagram,
    /// The name by which the program was called.
    identifier: String,
}

impl Journal {
    pub(super) fn connect(path: &Path) -> io::Result<Journal> {
        let socket = UnixDatagram::unbound()?;
        socket.connect(path)?;
        let program = std::env::args_os().next().unwrap_or_default();
        let identifier = Path::new(&program).file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(Journal { socket, identifier })
    }

    pub(super) fn write(&self, line: &Line) -> io::Result<()> {
        // syslog's priorities.
        let priority = match line.level {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            _ => 7,
        };
        let (package, _) = line.caller.split_once('/').unwrap_or((".", ""));
        let (message, identifier) = (line.text.trim_end(), &self.identifier);
        let fields = format!(
            "PRIORITY={priority}\nPACKAGE={package}\nSYSLOG_IDENTIFIER={identifier}\nMESSAGE={message}\n"
        );
        self.socket.send(fields.as_bytes()).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_journal_gets_fields() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        Journal::connect(&path).err().expect("the socket has no listener");
        let systemd = UnixDatagram::bind(&path).unwrap();
        let journal = Journal::connect(&path).unwrap();
        let line =
            Line { level: Level::WARN, caller: "run/mod.rs:7".into(), text: "{\"msg\":\"a\"}\n".into() };
        journal.write(&line).unwrap();
        let mut buffer = [0; 200];
        let bytes = systemd.recv(&mut buffer).unwrap();
        let text = String::from_utf8(buffer[..bytes].to_vec()).unwrap();
        assert!(text.starts_with("PRIORITY=4\nPACKAGE=run\nSYSLOG_IDENTIFIER="), "{text}");
        assert!(text.ends_with("\nMESSAGE={\"msg\":\"a\"}\n"), "{text}");
    }
}
