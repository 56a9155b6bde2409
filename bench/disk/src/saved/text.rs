//! Undoes what saving and pasting do: encodings, line ends, escapes, quotation, colors, and typographic characters.

use bench::measure::Result;
use server_base::encoding::{Encoding, NotText, UTF_8, decode_lossy};

/// In UTF-16, each ASCII character has a zero byte. So this many ASCII bytes without one are UTF-8.
const UTF8_RUN_BYTES: usize = 24;

pub(super) fn plain_text(bytes: &[u8]) -> Result<String, NotText> {
    let mut text = decode(bytes)?
        .replace(['\u{a0}', '\u{feff}', '\u{200b}', char::REPLACEMENT_CHARACTER], " ")
        .replace(['\u{201c}', '\u{201d}', '\u{93}', '\u{94}'], "\"")
        .replace(['\u{b5}', '\u{3bc}'], "u");
    // Mail in the quoted-printable encoding.
    if ["min=3D", "th=3D[", "le=3D"].iter().any(|escaped| text.contains(escaped)) {
        text = text
            .replace("=\r\n", "")
            .replace("=\n", "")
            .replace("=20\r", "\r")
            .replace("=20\n", "\n")
            .replace("=3D", "=");
    }
    // HTML and Markdown.
    for (from, to) in
        [("&quot;", "\""), ("&nbsp;", " "), ("\\_", "_"), ("\\[", "["), ("\\]", "]"), ("**", ""), ("`", " ")]
    {
        text = text.replace(from, to);
    }
    // Ansible and the logs of containers have the output in a JSON string.
    if ["\\\"jobname\\\"", "le=\\\"", "],\\n"].iter().any(|escaped| text.contains(escaped)) {
        text = text.replace("\\\"", "\"").replace("\\n", "\n");
    }
    let uncolored =
        text.split("\x1b[").enumerate().map(|(index, part)| match part.split_once(char::is_alphabetic) {
            Some((_, rest)) if index > 0 => rest,
            _ => part,
        });
    let text: String = uncolored.collect();
    let lines = text.split(['\n', '\r']);
    Ok(lines.flat_map(|line| [without_time(line.trim_start_matches(['>', ' '])), "\n"]).collect())
}

/// Takes the malformed bytes of UTF-8 as Latin-1, because a time without its micro sign would be read as seconds.
fn decode(bytes: &[u8]) -> Result<String, NotText> {
    if Encoding::for_bom(bytes).is_some_and(|(found, _)| found != UTF_8) {
        reject_utf8_within_utf16(bytes)?;
        return decode_lossy(bytes);
    }
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().copied().map(char::from));
    }
    decode_lossy(text.as_bytes())
}

/// UTF-8 that was appended to UTF-16 would decode without an error, as other characters, and its results would be lost.
fn reject_utf8_within_utf16(bytes: &[u8]) -> Result<(), NotText> {
    let is_utf8 = |run: &[u8]| run.iter().all(|byte| *byte != 0 && byte.is_ascii());
    let Some(start) = bytes.windows(UTF8_RUN_BYTES).position(is_utf8) else { return Ok(()) };
    let line = bytes[..=start].split(|byte| *byte == b'\n').count();
    Err(NotText { line, cause: "the text changes from UTF-16 to UTF-8: save all of it as UTF-8" })
}

/// Removes a time such as `2025-01-02T03:04:05.678Z`, which the logs of containers put before each line.
fn without_time(line: &str) -> &str {
    let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
    if word.starts_with("20") && word.get(10..11) == Some("T") { rest } else { line }
}
