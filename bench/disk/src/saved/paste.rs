//! Undoes what saving and pasting do: encodings, line ends, escapes, quotation, colors, and typographic characters.

use base::text::Encoding;

pub(super) fn plain_text(bytes: &[u8]) -> String {
    let mut text = decode(bytes)
        .replace(['\u{a0}', '\u{feff}', '\u{200b}'], " ")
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
    text.split(['\n', '\r'])
        .flat_map(|line| [without_time(line.trim_start_matches(['>', ' '])), "\n"])
        .collect()
}

/// Takes bytes that are not UTF-8 as Latin-1.
fn decode(bytes: &[u8]) -> String {
    // UTF-16 can be cut inside a character, or be joined with UTF-8. Without its zeros, its ASCII is readable too.
    let has_utf8 = || bytes.split(|byte| *byte == 0).any(|run| run.windows(4).any(|word| word == b"sync"));
    let decoded = Encoding::detect(bytes).decode(bytes).filter(|_| !has_utf8());
    let mut text = String::new();
    for chunk in decoded.as_deref().unwrap_or(bytes).utf8_chunks() {
        text.extend(chunk.valid().split('\0'));
        text.extend(chunk.invalid().iter().copied().map(char::from));
    }
    text
}

/// Removes a time such as `2025-01-02T03:04:05.678Z`, which the logs of containers put before each line.
fn without_time(line: &str) -> &str {
    let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
    if word.starts_with("20") && word.get(10..11) == Some("T") { rest } else { line }
}
