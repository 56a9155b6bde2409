//! The console's URLs, and the checks that keep the pages of other sites away from them.

use net::front::http::{ForeignPage, HttpRequest, HttpResponse, OwnNames};

const ROOT: &str = "/console";

/// For a browser that uses a host name that the member does not know.
pub const UNKNOWN_HOST_ADVICE: &str =
    "Use TLS or an IP address, or add the name to --advertise-client-urls or --host-whitelist.";

/// The page may load its own files and call its own member. It cannot be framed, and cannot parse a string as HTML.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

/// All that the page can call, each as a name below `/console/api/` and a path of the JSON gateway. None changes a key,
/// a user or a member. `gravenctl console` relies on that: it makes these calls with credentials that may write.
const CALLS: &[(&str, &str)] = &[
    ("login", "/v3/auth/authenticate"),
    ("range", "/v3/kv/range"),
    ("decode", "/v3/graven/kubernetes/decode"),
    ("explain", "/v3/graven/doctor/explain"),
    ("search", "/v3/graven/keys/search"),
    ("history", "/v3/graven/keys/history"),
    ("changes", "/v3/graven/keys/changes"),
    ("deletions", "/v3/graven/keys/deletions"),
    ("record", "/v3/graven/recorder/read"),
    ("space", "/v3/graven/usage/space"),
    ("traffic", "/v3/graven/usage/traffic"),
    ("clients", "/v3/graven/usage/clients"),
    ("limits", "/v3/graven/limits/list"),
    ("limit-expiries", "/v3/graven/limits/expiries"),
    ("slow-requests", "/v3/graven/usage/slowrequests"),
    ("revision-times", "/v3/graven/usage/revisiontimes"),
];

struct PageFile {
    name: &'static str,
    content_type: &'static str,
    text: &'static str,
}

const FILES: &[PageFile] = include!(concat!(env!("OUT_DIR"), "/page_files.rs"));

/// The console on the client port.
#[derive(Debug)]
pub struct Site {
    host_names: OwnNames,
    is_loopback_only: bool,
}

impl Site {
    /// Without TLS, the console responds under these names, under `localhost` and under IP addresses. The owner of any
    /// other name could point it at this member (DNS rebinding). A name may have a scheme and a port.
    pub fn new<'n>(host_names: impl IntoIterator<Item = &'n str>) -> Site {
        Site { host_names: OwnNames::new(host_names), is_loopback_only: false }
    }

    /// Responds only under the names of loopback, with any port, so that it also works behind `ssh -L`.
    pub fn on_loopback() -> Site {
        Site { is_loopback_only: true, ..Site::new([]) }
    }

    /// The path of each call of the page.
    #[cfg(any(test, feature = "testing"))]
    pub fn call_paths() -> impl Iterator<Item = String> {
        CALLS.iter().map(|(name, _)| format!("{ROOT}/api/{name}"))
    }

    /// Whether the path is the console's.
    pub fn owns(&self, path: &str) -> bool {
        path.strip_prefix(ROOT).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// The JSON gateway's path for a call of the page. `None` if the request is no such call or is rejected;
    /// [`Site::respond`] then has the response.
    pub fn gateway_path(&self, head: &HttpRequest) -> Option<&'static str> {
        let is_allowed =
            head.method == "POST" && !head.is_websocket_upgrade() && self.rejection(head).is_none();
        find_call(&head.path).filter(|_| is_allowed)
    }

    /// The response to any other request for one of the console's paths.
    pub fn respond(&self, request: &HttpRequest) -> HttpResponse {
        let mut response = self.rejection(request).unwrap_or_else(|| file(request));
        response.headers.extend(security_headers());
        response
    }

    fn rejection(&self, request: &HttpRequest) -> Option<HttpResponse> {
        if self.is_loopback_only && !matches!(&*request.host_name(), "127.0.0.1" | "[::1]" | "localhost") {
            return Some(HttpResponse::text(
                421,
                "The console responds only under 127.0.0.1, [::1] and localhost.\n",
            ));
        }
        let page = self.host_names.check(request).err()?;
        Some(page.response_with(match page {
            ForeignPage::UnknownHost => UNKNOWN_HOST_ADVICE,
            ForeignPage::OtherSite => "Open the console itself.",
        }))
    }
}

/// The headers of every response of the console.
pub fn security_headers() -> Vec<(&'static str, String)> {
    let headers = [
        ("Content-Security-Policy", CONTENT_SECURITY_POLICY),
        ("X-Content-Type-Options", "nosniff"),
        ("Cross-Origin-Opener-Policy", "same-origin"),
        ("Cross-Origin-Resource-Policy", "same-origin"),
        ("Referrer-Policy", "same-origin"),
        ("Cache-Control", "no-store"),
    ];
    headers.map(|(name, value)| (name, value.to_owned())).into()
}

fn find_call(path: &str) -> Option<&'static str> {
    let name = path.strip_prefix(ROOT)?.strip_prefix("/api/")?;
    CALLS.iter().find(|(known, _)| *known == name).map(|(_, path)| *path)
}

fn file(request: &HttpRequest) -> HttpResponse {
    let with = |status, text, header: (&'static str, &str)| HttpResponse {
        headers: vec![(header.0, header.1.to_owned())],
        ..HttpResponse::text(status, text)
    };
    if find_call(&request.path).is_some() {
        return match request.method.as_str() {
            "POST" => HttpResponse::text(400, "The headers of the call are invalid.\n"),
            _ => with(405, "Method Not Allowed\n", ("Allow", "POST")),
        };
    }
    let name = match request.path.strip_prefix(ROOT).and_then(|rest| rest.strip_prefix('/')) {
        // Relative, so that it also works behind a proxy that adds a prefix.
        None => return with(302, "", ("Location", "console/")),
        Some("") => "index.html",
        Some(name) => name,
    };
    match (FILES.iter().find(|file| file.name == name), request.method.as_str()) {
        (None, _) => HttpResponse::text(404, "404 page not found\n"),
        (Some(file), "GET" | "HEAD") => {
            HttpResponse { content_type: file.content_type.into(), ..HttpResponse::text(200, file.text) }
        }
        (Some(_), _) => with(405, "Method Not Allowed\n", ("Allow", "GET, HEAD")),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn host_and_origin_decide_who_is_served() {
        let site = Site::new(["http://One.example:2379", "two.example", "*", ""]);
        for (secure, host, origin, status) in [
            (false, "127.0.0.1:2379", None, 200),
            (false, "[::1]:2379", Some("http://[::1]:2379"), 200),
            (false, "[::1]", None, 200),
            (false, "LOCALHOST:8080", Some("http://localhost:8080"), 200),
            (false, "one.example:1", None, 200),
            (false, "two.example", Some("https://two.example"), 200),
            (true, "any.example", Some("https://any.example"), 200),
            (false, "any.example", Some("http://any.example"), 421),
            (false, "127.0.0.1.any.example", None, 421),
            (false, "localhost.any.example:2379", None, 421),
            (false, "*", None, 421),
            (false, "", None, 421),
            (false, "localhost:2379", Some("http://localhost:8080"), 403),
            (false, "localhost", Some("null"), 403),
            (false, "localhost", Some(""), 403),
            (true, "one.example", Some("http://one.example"), 403),
            (true, "one.example", Some("https://one.example.any.example"), 403),
        ] {
            let headers = [("host", host)].into_iter().chain(origin.map(|origin| ("origin", origin)));
            let headers: Vec<_> =
                headers.map(|(name, value)| (name.to_owned(), Bytes::from(value))).collect();
            let request = |method: &str, path: &str| {
                let (method, path, headers) = (method.into(), path.into(), headers.clone());
                HttpRequest { method, path, headers, secure, ..HttpRequest::default() }
            };
            assert_eq!(site.respond(&request("GET", "/console/")).status, status, "{host} {origin:?}");
            let call = site.gateway_path(&request("POST", "/console/api/range"));
            assert_eq!(call.is_some(), status == 200, "{host} {origin:?}");
        }
    }
}
