//! Formats OS errors as Go does, so that they match etcd's log.

use std::io;

/// `address already in use` for what Rust calls `Address already in use (os error 98)`.
pub fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    let Some(code) = error.raw_os_error() else { return text };
    let text = text.strip_suffix(&format!(" (os error {code})")).unwrap_or(&text);
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_ascii_lowercase().to_string() + letters.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_texts_match_go() {
        for (code, expected) in [
            (98, "address already in use"),
            (2, "no such file or directory"),
            (13, "permission denied"),
            (21, "is a directory"),
            (5, "input/output error"),
        ] {
            assert_eq!(reason(&io::Error::from_raw_os_error(code)), expected);
        }
        assert_eq!(reason(&io::Error::other("As it Is")), "As it Is");
    }
}
