//! Keeps the pages in a browser away from the HTTP endpoints.
//!
//! A browser reaches ports that a page's author does not, such as those on loopback. A page can use that in two ways:
//!
//! - It sends a request to another site. The browser says so in `Origin` or `Sec-Fetch-Site`.
//! - Its own host name comes to resolve to the member (DNS rebinding). Then only `Host` shows it.
//!
//! Programs may use any host name, so a browser is recognized by headers that a page cannot remove.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

use super::http_message::{HttpRequest, HttpResponse};

/// The host names under which a browser may reach a port without TLS, besides `localhost` and IP addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnNames(BTreeSet<String>);

/// Why a request is not that of the port's own page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForeignPage {
    /// The owner of the host name could have pointed it at this port.
    UnknownHost,
    /// A page of another origin has sent it.
    OtherSite,
}

impl ForeignPage {
    /// The response of a port that has no setting to admit the page.
    pub fn response(self) -> HttpResponse {
        self.response_with(match self {
            ForeignPage::UnknownHost => "Use TLS, localhost or an IP address.",
            ForeignPage::OtherSite => "Send the request with a program, such as curl.",
        })
    }

    /// The response, which ends with `advice`.
    pub fn response_with(self, advice: &str) -> HttpResponse {
        let (status, reason) = match self {
            ForeignPage::UnknownHost => (421, "A browser gets no response under this host name."),
            ForeignPage::OtherSite => (403, "The pages of other sites get no response."),
        };
        HttpResponse::text(status, format!("{reason} {advice}\n"))
    }
}

impl OwnNames {
    /// A name may have a scheme and a port. `*` is no name.
    pub fn new<'n>(names: impl IntoIterator<Item = &'n str>) -> OwnNames {
        let names = names.into_iter().map(|url| url.split_once("://").map_or(url, |(_, rest)| rest));
        let names = names.map(|authority| without_port(authority).to_ascii_lowercase());
        OwnNames(names.filter(|name| !matches!(name.as_str(), "" | "*")).collect())
    }

    /// The names, in lowercase.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Passes the requests of programs, and those of a browser that pass [`OwnNames::check`].
    pub fn check_if_browser(&self, request: &HttpRequest) -> Result<(), ForeignPage> {
        if is_from_browser(request) { self.check(request) } else { Ok(()) }
    }

    /// Passes a request of the port's own page, or for an address that the user has opened.
    pub fn check(&self, request: &HttpRequest) -> Result<(), ForeignPage> {
        // With TLS the browser has checked the name against the certificate.
        if !request.secure && !self.contains(&request.host_name()) {
            return Err(ForeignPage::UnknownHost);
        }
        let is_own = match request.header("origin") {
            // A proxy in front of the port may have removed TLS.
            Some(origin) => origin
                .strip_prefix(b"https://")
                .or(origin.strip_prefix(b"http://").filter(|_| !request.secure))
                .is_some_and(|authority| is_host(authority, request)),
            // Images, scripts and frames have no `Origin`. Nor has a link, whose target only the user sees.
            None => {
                matches!(request.header("sec-fetch-site"), None | Some(b"same-origin" | b"none"))
                    || request.method == "GET" && request.header("sec-fetch-dest") == Some(b"document")
            }
        };
        if is_own { Ok(()) } else { Err(ForeignPage::OtherSite) }
    }

    fn contains(&self, name: &str) -> bool {
        let in_brackets = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        name == "localhost"
            || name.parse::<Ipv4Addr>().is_ok()
            || in_brackets.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok())
            || self.0.contains(name)
    }
}

impl HttpRequest {
    /// The `Host` header in lowercase, without its port.
    pub fn host_name(&self) -> String {
        without_port(&String::from_utf8_lossy(self.header("host").unwrap_or_default())).to_ascii_lowercase()
    }
}

/// They have nothing that a page must not read, and the client of a probe may have any headers.
const PROBES: [&str; 4] = ["/health", "/livez", "/readyz", "/version"];

fn is_from_browser(request: &HttpRequest) -> bool {
    let has = |name| request.header(name).is_some();
    match request.header("origin") {
        _ if has("sec-fetch-site") => true,
        // Libraries send `Origin` too. A page can change no header of this request.
        Some(origin) if request.is_websocket_upgrade() => {
            request.header("user-agent").is_some_and(|agent| agent.starts_with(b"Mozilla/"))
                || has("accept-language")
                || !is_origin_of_library(origin, request)
        }
        Some(_) => true,
        None if request.is_websocket_upgrade() || !matches!(request.method.as_str(), "GET" | "HEAD") => false,
        None if is_from_node(request) || PROBES.contains(&request.path.as_str()) => false,
        // Without TLS, a page that reads from its own name sends none of the above, and Firefox lets it choose the
        // `User-Agent`. Few programs ask for both a language and `deflate`, which a browser omits only beside `Range`.
        None => {
            has("accept-language") && (request.has_header_token("accept-encoding", "deflate") || has("range"))
        }
    }
}

/// `fetch` in Node.js has a browser's headers. But a browser never sends `Sec-Fetch-Mode` without `Sec-Fetch-Site`, nor
/// `host` in lowercase. A proxy may do the latter.
fn is_from_node(request: &HttpRequest) -> bool {
    request.header("sec-fetch-mode").is_some()
        || request.has_lowercase_host && request.header("accept-language") == Some(b"*")
}

/// Websocket libraries send the address that they connect to, or a text that is no origin, such as `http://localhost/`.
fn is_origin_of_library(origin: &[u8], request: &HttpRequest) -> bool {
    match String::from_utf8_lossy(origin).split_once("://") {
        Some((_, rest)) => rest.contains('/') || is_host(rest.as_bytes(), request),
        None => origin != b"null",
    }
}

fn is_host(authority: &[u8], request: &HttpRequest) -> bool {
    request.header("host").is_some_and(|host| host.eq_ignore_ascii_case(authority))
}

fn without_port(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => authority,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::ForeignPage::{OtherSite, UnknownHost};
    use super::*;

    /// `head` has a method, a host and headers, separated by `|`.
    fn checked(head: &str) -> Result<(), ForeignPage> {
        let head = head.replace("WEBSOCKET|", "GET|connection: Upgrade|upgrade: websocket|");
        let (method, headers) = head.split_once('|').unwrap();
        let has_lowercase_host = headers.starts_with("host: ");
        let headers = headers.split('|').map(|header| header.split_once(": ").unwrap_or(("host", header)));
        let headers = headers.map(|(name, value)| (name.to_owned(), Bytes::from(value.to_owned()))).collect();
        let request =
            HttpRequest { method: method.into(), headers, has_lowercase_host, ..HttpRequest::default() };
        OwnNames::new(["http://own:1"]).check_if_browser(&request)
    }

    #[test]
    fn programs_pass_under_any_host_name() {
        for head in [
            "POST|any|content-type: text/plain",
            // Python's requests, PowerShell, Deno and Qt.
            "GET|any|accept-encoding: gzip, deflate",
            "GET|any|user-agent: Mozilla/5.0 PowerShell/7.4",
            "GET|any|accept-language: *|accept-encoding: gzip,br",
            "POST|any|user-agent: Mozilla/5.0|accept-language: en,*|accept-encoding: gzip, deflate",
            // Node.js.
            "GET|any|accept-language: *|sec-fetch-mode: cors|accept-encoding: gzip, deflate",
            "GET|host: any|accept-language: *|accept-encoding: gzip, deflate",
            "WEBSOCKET|any|accept-language: *|accept-encoding: gzip, deflate",
            // Libraries for websockets.
            "WEBSOCKET|any:1|origin: http://any:1",
            "WEBSOCKET|any:1|origin: any:1",
            "WEBSOCKET|any:1|origin: http://localhost/",
        ] {
            assert_eq!(checked(head), Ok(()), "{head}");
        }
    }

    #[test]
    fn a_browser_passes_only_for_its_user_and_for_the_ports_own_page() {
        for (head, expected) in [
            ("POST|own:2|origin: http://own:2", Ok(())),
            ("WEBSOCKET|own:2|origin: http://own:2|user-agent: Mozilla/5.0", Ok(())),
            ("GET|own|accept-language: en|accept-encoding: gzip, deflate", Ok(())),
            ("GET|localhost|sec-fetch-site: none", Ok(())),
            ("GET|localhost|sec-fetch-site: cross-site|sec-fetch-dest: document", Ok(())),
            ("POST|localhost|sec-fetch-site: cross-site|sec-fetch-dest: document", Err(OtherSite)),
            ("GET|localhost|sec-fetch-site: cross-site|sec-fetch-dest: iframe", Err(OtherSite)),
            ("GET|localhost|sec-fetch-site: same-site|sec-fetch-dest: script", Err(OtherSite)),
            ("POST|own:2|origin: http://own:3", Err(OtherSite)),
            ("POST|own:2|origin: null", Err(OtherSite)),
            ("WEBSOCKET|own:2|origin: http://own:3", Err(OtherSite)),
            ("WEBSOCKET|own:2|origin: null", Err(OtherSite)),
            ("WEBSOCKET|own:2|origin: file://", Err(OtherSite)),
            ("POST|any|origin: http://any|sec-fetch-mode: cors", Err(UnknownHost)),
            ("WEBSOCKET|any|origin: http://any|user-agent: Mozilla/5.0", Err(UnknownHost)),
            ("WEBSOCKET|any|origin: http://any|accept-language: en", Err(UnknownHost)),
            ("GET|any|user-agent: curl|accept-language: |accept-encoding: gzip, deflate", Err(UnknownHost)),
            ("GET|any|user-agent: node|accept-language: *|accept-encoding: gzip, deflate", Err(UnknownHost)),
            ("GET|host: any|accept-language: en|accept-encoding: gzip, deflate", Err(UnknownHost)),
            ("HEAD|any|accept-language: *|accept-encoding: identity|range: bytes=0-", Err(UnknownHost)),
        ] {
            assert_eq!(checked(head), expected, "{head}");
        }
    }
}
