//! Removes passwords from text.

/// Replaces the passwords of all URLs in `text` with `xxxxx`, for logging.
pub fn redact_passwords(text: &str) -> String {
    let mut parts = text.split("://");
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        redacted += "://";
        if let Some((credentials, rest)) = part.rsplit_once('@')
            && let Some((user, _password)) = credentials.split_once(':')
        {
            redacted.extend([user, ":xxxxx@", rest]);
        } else {
            redacted += part;
        }
    }
    redacted
}
