//! Undoes what saving and pasting do: encodings, line ends, escapes, quotation, colors, and typographic characters.

use server_base::encoding::{NotText, decode_lossy};

pub(super) fn plain_text(bytes: &[u8]) -> Result<String, NotText> {
    // A malformed byte is most often Latin-1's no-break space.
    let mut text = decode_lossy(bytes)?
        .replace(['\u{a0}', '\u{feff}', '\u{200b}', char::REPLACEMENT_CHARACTER], " ")
        .replace(['\u{201c}', '\u{201d}'], "\"")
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

/// Removes a time such as `2025-01-02T03:04:05.678Z`, which the logs of containers put before each line.
fn without_time(line: &str) -> &str {
    let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
    if word.starts_with("20") && word.get(10..11) == Some("T") { rest } else { line }
}
