//! The line protocol between writer and witness, which is also the format of the record. A line is ASCII, has at most
//! [`MAX_LINE_BYTES`] bytes including the newline, and ends with ` ~` and the CRC-32 of the preceding text in eight
//! hexadecimal digits. Any other input is an error, never a panic.
//!
//! | line | sender | meaning |
//! |---|---|---|
//! | `run V ID seed N size N begun MS lanes N on HOST dir PATH` | writer, first | starts a run, or resumes it after a reconnect |
//! | `ack ID LANE SEQUENCE MICROS FILE OFFSET LENGTH` | writer | a sync has returned |
//! | `end ID` | writer | the run finished without a power cut |
//! | `beat` | writer | heartbeat |
//! | `fetch` | verify, instead of a run | requests the record, which ends with `recorded N` for its N lines |
//! | `ok LAST...` | witness, first | the last recorded write of each lane |
//! | `no REASON` | witness | rejects the request and closes the connection |
//! | `recorded N` | witness | the first N acks of this connection are durable |
//!
//! The record has a header line, followed by the `run`, `ack` and `end` lines of one or more runs. Its last line may be
//! torn, because the witness can be killed too. The run file in a run directory has the header, the `run` line and `up
//! BOOT MOUNT`, which identifies the boot and the mount.

use std::fmt::Write;
use std::io::{self, BufRead, Read as _};

use super::run_dir::Uptime;

/// The version of the protocol and the record. Increase it when an older binary would misread them.
pub(crate) const VERSION: u32 = 1;
/// Includes the newline.
pub(crate) const MAX_LINE_BYTES: usize = 1024;
pub(crate) const MAX_LANES: u32 = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) id: u64,
    pub(crate) seed: u64,
    pub(crate) size: u64,
    /// The start time in milliseconds since the Unix epoch.
    pub(crate) begun: u64,
    pub(crate) lanes: u32,
    pub(crate) host: String,
    /// The path of DIR and the identity of its file system.
    pub(crate) dir: String,
}

/// A write whose sync has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ack {
    pub(crate) run: u64,
    pub(crate) lane: u32,
    pub(crate) sequence: u64,
    /// When the sync returned, in microseconds since the start of the run.
    pub(crate) time: u64,
    pub(crate) file: u64,
    pub(crate) offset: u64,
    pub(crate) length: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Line {
    Head,
    Run(Run),
    Ack(Ack),
    End(u64),
    Heartbeat,
    Fetch,
    Ok(Vec<u64>),
    No(String),
    Recorded(u64),
    Up(Uptime),
}

impl Line {
    /// Includes the checksum and the newline.
    pub(crate) fn encode(&self) -> String {
        let mut text = match self {
            Line::Head => format!("graven-disk-witness {VERSION}"),
            Line::Run(run) => format!(
                "run {VERSION} {:016x} seed {} size {} begun {} lanes {} on {} dir {}",
                run.id,
                run.seed,
                run.size,
                run.begun,
                run.lanes,
                escape(&run.host, 64),
                escape(&run.dir, 600)
            ),
            Line::Ack(ack) => format!(
                "ack {:016x} {} {} {} {} {} {}",
                ack.run, ack.lane, ack.sequence, ack.time, ack.file, ack.offset, ack.length
            ),
            Line::End(run) => format!("end {run:016x}"),
            Line::Heartbeat => "beat".to_owned(),
            Line::Fetch => "fetch".to_owned(),
            Line::Ok(last) => last.iter().fold("ok".to_owned(), |text, last| format!("{text} {last}")),
            Line::No(reason) => format!("no {}", escape(reason, 300)),
            Line::Recorded(count) => format!("recorded {count}"),
            Line::Up(uptime) => format!("up {} {}", escape(&uptime.boot, 64), uptime.mount),
        };
        let crc = crc32fast::hash(text.as_bytes());
        writeln!(text, " ~{crc:08x}").expect("writing to a String cannot fail");
        text
    }

    pub(crate) fn decode(line: &[u8]) -> Result<Line, String> {
        let invalid = |what: &str| Err(format!("{what}: {}", escape(&String::from_utf8_lossy(line), 80)));
        let Some(text) = std::str::from_utf8(line).ok().filter(|text| text.is_ascii()) else {
            return invalid("not a line of this protocol");
        };
        let text = text.strip_suffix('\n').unwrap_or(text);
        let Some((text, crc)) = text.rsplit_once(" ~") else { return invalid("a line without a checksum") };
        if crc != format!("{:08x}", crc32fast::hash(text.as_bytes())) {
            return invalid("a line with a wrong checksum");
        }
        let words: Vec<&str> = text.split(' ').collect();
        match Self::from_words(&words) {
            Some(line) => Ok(line),
            None if matches!(words.as_slice(), ["run" | "graven-disk-witness", version, ..] if is_newer(version)) => {
                invalid("a newer version: use a newer graven-disk")
            }
            None => invalid("an unknown line"),
        }
    }

    fn from_words(words: &[&str]) -> Option<Line> {
        let hex = |word: &str| u64::from_str_radix(word, 16).ok().filter(|_| word.len() == 16);
        Some(match *words {
            ["graven-disk-witness", version] if version == VERSION.to_string() => Line::Head,
            [
                "run",
                version,
                id,
                "seed",
                seed,
                "size",
                size,
                "begun",
                begun,
                "lanes",
                lanes,
                "on",
                host,
                "dir",
                dir,
            ] if version == VERSION.to_string() => Line::Run(Run {
                id: hex(id)?,
                seed: seed.parse().ok()?,
                size: size.parse().ok()?,
                begun: begun.parse().ok()?,
                lanes: lanes.parse().ok().filter(|lanes| (1..=MAX_LANES).contains(lanes))?,
                host: unescape(host)?,
                dir: unescape(dir)?,
            }),
            ["ack", run, lane, sequence, time, file, offset, length] => Line::Ack(Ack {
                run: hex(run)?,
                lane: lane.parse().ok()?,
                sequence: sequence.parse().ok()?,
                time: time.parse().ok()?,
                file: file.parse().ok()?,
                offset: offset.parse().ok()?,
                length: length.parse().ok()?,
            }),
            ["end", run] => Line::End(hex(run)?),
            ["beat"] => Line::Heartbeat,
            ["fetch"] => Line::Fetch,
            ["ok", ref last @ ..] if last.len() <= MAX_LANES as usize => {
                Line::Ok(last.iter().map(|last| last.parse().ok()).collect::<Option<_>>()?)
            }
            ["no", reason] => Line::No(unescape(reason)?),
            ["recorded", count] => Line::Recorded(count.parse().ok()?),
            ["up", boot, mount] => Line::Up(Uptime { boot: unescape(boot)?, mount: mount.parse().ok()? }),
            _ => return None,
        })
    }
}

fn is_newer(version: &str) -> bool {
    version.parse::<u32>().is_ok_and(|version| version > VERSION)
}

/// Reads a line of at most [`MAX_LINE_BYTES`] with its newline. At EOF the result is empty or has no newline.
pub(crate) fn read_line(from: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    from.take(MAX_LINE_BYTES as u64).read_until(b'\n', &mut line)?;
    if line.len() == MAX_LINE_BYTES && line.last() != Some(&b'\n') {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "line too long"));
    }
    Ok(line)
}

/// Percent-encodes `text` as one word of at most `max_bytes` bytes.
pub(crate) fn escape(text: &str, max_bytes: usize) -> String {
    let mut out = String::new();
    for byte in text.bytes() {
        let plain = byte.is_ascii_alphanumeric() || b"/.-_:,=@+()'".contains(&byte);
        let next = if plain { char::from(byte).to_string() } else { format!("%{byte:02x}") };
        if out.len() + next.len() > max_bytes {
            break;
        }
        out.push_str(&next);
    }
    if out.is_empty() { "%00".to_owned() } else { out }
}

fn unescape(word: &str) -> Option<String> {
    let mut bytes = Vec::new();
    let mut rest = word.as_bytes();
    while let Some((&first, tail)) = rest.split_first() {
        rest = tail;
        if first == b'%' {
            let digits = std::str::from_utf8(rest.get(..2)?).ok()?;
            bytes.push(u8::from_str_radix(digits, 16).ok()?);
            rest = &rest[2..];
        } else {
            bytes.push(first);
        }
    }
    bytes.retain(|byte| *byte != 0);
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines() -> Vec<Line> {
        let run = Run {
            id: u64::MAX,
            seed: 1,
            size: u64::MAX,
            begun: 3,
            lanes: 12,
            host: "a host".to_owned(),
            dir: "/mnt/with space and ~ (ext4 /dev/vdb)".to_owned(),
        };
        let ack = Ack { run: 7, lane: 3, sequence: 9, time: 11, file: 0, offset: 4096, length: 8192 };
        vec![
            Line::Head,
            Line::Run(run),
            Line::Ack(ack),
            Line::End(7),
            Line::Heartbeat,
            Line::Fetch,
            Line::Ok(vec![u64::MAX; MAX_LANES as usize]),
            Line::Ok(Vec::new()),
            Line::No("the record is full, or so".to_owned()),
            Line::Recorded(17),
            Line::Up(Uptime { boot: "0c1d-2e".to_owned(), mount: u64::MAX }),
        ]
    }

    #[test]
    fn lines_round_trip_and_are_bounded() {
        for line in lines() {
            let text = line.encode();
            assert_eq!(Line::decode(text.as_bytes()), Ok(line.clone()));
            assert!(text.len() <= MAX_LINE_BYTES, "{text}");
        }
        let mut long = lines().remove(1);
        if let Line::Run(run) = &mut long {
            (run.host, run.dir) = (" ".repeat(5000), "~".repeat(5000));
        }
        assert!(long.encode().len() <= MAX_LINE_BYTES);
    }

    /// Truncates every line at every byte, corrupts every byte, and tries random input.
    #[test]
    fn rejects_corrupt_lines_without_panicking() {
        for line in lines() {
            let text = line.encode().into_bytes();
            for at in 0..text.len() {
                assert!(Line::decode(&text[..at]).is_err() || at + 1 == text.len());
                for change in [1, 0x20, 0x80, 0xff] {
                    let mut changed = text.clone();
                    changed[at] ^= change;
                    let decoded = Line::decode(&changed);
                    assert!(
                        decoded.is_err() || at + 1 == text.len(),
                        "{}",
                        String::from_utf8_lossy(&changed)
                    );
                }
            }
        }
        let mut state = 1;
        for _ in 0..20_000 {
            let noise: Vec<u8> = (0..state % 60)
                .map(|_| {
                    state = super::super::plan::mix(state);
                    b"run ack %~0f \n\xff"[(state % 15) as usize]
                })
                .collect();
            assert!(Line::decode(&noise).is_err());
            state = super::super::plan::mix(state);
        }
        let newer = "graven-disk-witness 2";
        let newer = format!("{newer} ~{:08x}\n", crc32fast::hash(newer.as_bytes()));
        assert!(Line::decode(newer.as_bytes()).unwrap_err().contains("newer"));
    }

    #[test]
    fn stops_reading_an_endless_line() {
        let mut endless = io::BufReader::new(io::repeat(b'x'));
        assert_eq!(read_line(&mut endless).unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert_eq!(read_line(&mut &b"short"[..]).unwrap(), b"short");
    }
}
