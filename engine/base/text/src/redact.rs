//! Keeps passwords out of messages.

/// Replaces the passwords of all URLs in `text` with `xxxxx`, for logging.
pub fn redact_passwords(text: &str) -> String {
    let mut parts = text.split("://");
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        redacted += "://";
        match part.rsplit_once('@').and_then(|(user, rest)| Some((user.split_once(':')?.0, rest))) {
            Some((user, rest)) => redacted.extend([user, ":xxxxx@", rest]),
            None => redacted += part,
        }
    }
    redacted
}
