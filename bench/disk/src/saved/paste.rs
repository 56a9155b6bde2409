//! Undoes what saving and pasting do: encodings, line ends, escapes, quotation, colors, and typographic characters.

use text::Encoding;

pub(super) fn plain_text(bytes: &[u8]) -> String {
    let decoded = Encoding::detect(bytes).decode(bytes);
    let mut text = String::from_utf8_lossy(decoded.as_deref().unwrap_or(bytes))
        .replace(['\u{a0}', '\u{feff}', '\u{200b}'], " ")
        .replace(['\u{201c}', '\u{201d}'], "\"");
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

/// Removes a time such as `2025-01-02T03:04:05.678Z`, which the logs of containers put before each line.
fn without_time(line: &str) -> &str {
    let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
    if word.starts_with("20") && word.get(10..11) == Some("T") { rest } else { line }
}
