//! Redirects a path with empty, `.` or `..` segments to its clean form, as Go's HTTP server does. Clients send such
//! paths when their base URL ends with a slash.

use std::fmt::Write as _;

use super::http_message::{HttpRequest, HttpResponse};

impl HttpRequest {
    /// The redirect to the clean form of the path. `None` if the path is clean.
    pub fn redirect_to_clean_path(&self) -> Option<HttpResponse> {
        let clean = clean(self.path.strip_prefix('/')?);
        (clean != self.path).then(|| self.redirect(&clean))
    }

    /// A redirect to another path on this server, which keeps the method, the body and the query.
    pub fn redirect(&self, path: &str) -> HttpResponse {
        let mut location = escape(path);
        if !self.query.is_empty() {
            location = format!("{location}?{}", escape(&self.query));
        }
        let is_read = matches!(self.method.as_str(), "GET" | "HEAD");
        let link = location.replace('&', "&amp;").replace('\'', "&#39;");
        let body =
            if is_read { format!("<a href=\"{link}\">Temporary Redirect</a>.\n\n") } else { String::new() };
        HttpResponse {
            content_type: if is_read { "text/html; charset=utf-8" } else { "" }.into(),
            headers: vec![("Location", location)],
            ..HttpResponse::text(307, body)
        }
    }
}

/// `relative` is the path without its first slash. A trailing slash is kept.
fn clean(relative: &str) -> String {
    let mut segments = Vec::new();
    for segment in relative.split('/') {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }
    if relative.ends_with('/') {
        segments.push("");
    }
    format!("/{}", segments.join("/"))
}

/// Percent-encodes bytes that are not allowed in a URL. A browser would read `/\host` as the address of another server.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_graphic() && !b"\\\"<>".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            let _ = write!(escaped, "%{byte:02X}");
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unclean_path_is_redirected() {
        for (path, query, expected) in [
            ("/", "", None),
            ("*", "", None),
            ("/v3/kv/range/", "", None),
            ("/a..b/.c", "", None),
            ("//", "", Some("/")),
            ("//v3//kv/range", "", Some("/v3/kv/range")),
            ("/v3/kv//", "", Some("/v3/kv/")),
            ("/../a/./b/../health", "exclude=NOSPACE", Some("/a/health?exclude=NOSPACE")),
            ("/health/.", "", Some("/health")),
            ("//\\example.org/\u{e9}", "<", Some("/%5Cexample.org/%C3%A9?%3C")),
        ] {
            let request = HttpRequest { path: path.into(), query: query.into(), ..HttpRequest::default() };
            let response = request.redirect_to_clean_path();
            let location = response.as_ref().map(|response| response.headers[0].1.as_str());
            assert_eq!(location, expected, "{path}");
        }
    }
}
