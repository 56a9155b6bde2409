//! The destinations of log lines.

use std::io::{self, Write};
use std::path::Path;

use super::journal::{Journal, SOCKET};
use super::line::Line;
use super::rotated::RotatedFile;
use crate::config::{LogOutput, Logging};
use crate::os_error::reason;

pub(super) enum Sink {
    Stream(Box<dyn Write + Send>),
    Rotated(RotatedFile),
    Journal(Journal),
}

impl Sink {
    pub(super) fn write(&mut self, line: &Line) -> io::Result<()> {
        let text = line.text.as_bytes();
        match self {
            Sink::Stream(stream) => stream.write_all(text),
            Sink::Rotated(file) => file.write(text),
            // Do not lose a line that the journal rejects, for example because it is too long.
            Sink::Journal(journal) => journal.write(line).or_else(|_| io::stderr().write_all(text)),
        }
    }
}

/// Opens all outputs. The error names each one that fails.
pub(super) fn open(logging: &Logging) -> Result<Vec<Sink>, String> {
    let (mut sinks, mut failures) = (Vec::new(), Vec::new());
    for output in &logging.outputs {
        let sink = match output {
            LogOutput::Stderr => Ok(Sink::Stream(Box::new(io::stderr()))),
            LogOutput::Stdout => Ok(Sink::Stream(Box::new(io::stdout()))),
            LogOutput::Journal => open_journal(Path::new(SOCKET)),
            LogOutput::File(path) => {
                let opened = match logging.rotation {
                    Some(rotation) => RotatedFile::open(path, rotation).map(Sink::Rotated),
                    None => append(path).map(|file| Sink::Stream(Box::new(file))),
                };
                let path = path.display().to_string();
                opened.map_err(|error| format!("open sink {path:?}: open {path}: {}", reason(&error)))
            }
        };
        match sink {
            Ok(sink) => sinks.push(sink),
            Err(failure) => failures.push(failure),
        }
    }
    if failures.is_empty() { Ok(sinks) } else { Err(failures.join("; ")) }
}

/// Fails if a start could not write to this log. It creates a missing file, but not its directory.
pub(crate) fn check_writable(path: &Path) -> io::Result<()> {
    let needed = if path.exists() { path.to_owned() } else { path.with_file_name(".") };
    Ok(rustix::fs::access(needed.as_path(), rustix::fs::Access::WRITE_OK)?)
}

fn append(path: &Path) -> io::Result<std::fs::File> {
    base::files::private().create(true).append(true).open(path)
}

fn open_journal(path: &Path) -> Result<Sink, String> {
    Journal::connect(path).map(Sink::Journal).map_err(|error| {
        format!("can't find journal (dial unixgram {}: connect: {})", path.display(), reason(&error))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::LogFormat;

    #[test]
    fn reports_every_sink_that_cannot_be_opened() {
        let dir = tempfile::tempdir().unwrap();
        let logging = |names: &[&str]| Logging {
            level: "info".into(),
            format: LogFormat::Json,
            outputs: names.iter().map(|name| LogOutput::File(dir.path().join(name))).collect(),
            rotation: None,
        };
        assert_eq!(open(&logging(&["a", "b"])).map(|sinks| sinks.len()), Ok(2));
        let path = dir.path().display();
        let expected = format!(
            "open sink \"{path}/\": open {path}/: is a directory; \
             open sink \"{path}/no/c\": open {path}/no/c: no such file or directory"
        );
        assert_eq!(open(&logging(&["", "b", "no/c"])).err(), Some(expected));
        let socket = dir.path().join("socket");
        let expected = format!(
            "can't find journal (dial unixgram {}: connect: no such file or directory)",
            socket.display()
        );
        assert_eq!(open_journal(&socket).err(), Some(expected));
    }
}
