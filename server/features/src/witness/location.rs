//! The URL of a witness.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;
use std::sync::Arc;

use crate::witness::Store;
use crate::witness::bucket_store::BucketStore;
use crate::witness::credentials::Credentials;
use crate::witness::key_store::KeyStore;
use crate::witness::problem::Problem;

const MAX_URL_BYTES: usize = 1024;
const FORMS: &str =
    "must be http(s)://host:port/key, s3://bucket/name, gs://bucket/name or az://container/name";

/// `http(s)://host:port[,host:port]/key`, `s3://bucket/name`, `gs://bucket/name` or `az://container/name`.
///
/// A key includes its first slash. The URL is printable ASCII, and has no credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    text: String,
    backend: Backend,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Backend {
    Key { endpoints: Vec<String>, key: String },
    Object(crate::backup::Location),
}

/// Does no I/O. All calls of the store need the same tokio runtime, with its I/O and timers.
pub fn open(location: &Location, credentials: &Credentials) -> Arc<dyn Store> {
    match &location.backend {
        Backend::Key { endpoints, key } => Arc::new(KeyStore::new(endpoints, key, credentials)),
        Backend::Object(object) => Arc::new(BucketStore::new(object.clone(), credentials.cacert.clone())),
    }
}

impl FromStr for Location {
    type Err = Problem;

    /// Errors do not quote the input, which may contain a password.
    fn from_str(text: &str) -> Result<Location, Problem> {
        let backend = parse(text).map_err(|why| Problem::Invalid(format!("the witness's URL {why}")))?;
        Ok(Location { text: text.to_owned(), backend })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn parse(text: &str) -> Result<Backend, String> {
    if text.len() > MAX_URL_BYTES || !text.chars().all(|c| c.is_ascii_graphic()) {
        return Err(format!("must be at most {MAX_URL_BYTES} printable ASCII characters, without spaces"));
    }
    if text.contains(['@', '?', '#']) {
        return Err("takes no credentials or parameters: each member has its own --witness-* flags".into());
    }
    if text.starts_with("file:") || text.starts_with(['/', '.', '~']) {
        return Err("cannot be a file: a shared file system has no reliable compare-and-swap".into());
    }
    let (scheme, rest) = text.split_once("://").ok_or(FORMS)?;
    let is_key = match scheme {
        "http" | "https" => true,
        "s3" | "gs" | "az" => false,
        _ => return Err(FORMS.into()),
    };
    if rest.contains("://") {
        return Err("names several hosts as https://host:port,host:port/key".into());
    }
    let (hosts, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    if path.is_empty() || path.ends_with('/') {
        return Err("must end with the name of a key or an object, such as /sites/shop-17".into());
    }
    if path.contains('%') {
        return Err("must not contain '%': the name is used as it is written".into());
    }
    if !is_key {
        return text.parse().map(Backend::Object).map_err(|error| format!("is invalid: {error}"));
    }
    if !hosts.split(',').all(is_host_and_port) {
        return Err("needs a host and a port from 1 to 65535, such as https://hub:2379/sites/shop-17".into());
    }
    let endpoints = hosts.split(',').map(|host| format!("{scheme}://{host}")).collect();
    Ok(Backend::Key { endpoints, key: path.to_owned() })
}

fn is_host_and_port(authority: &str) -> bool {
    let Some((host, port)) = authority.rsplit_once(':') else { return false };
    let is_host = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c)),
    };
    is_host && !port.starts_with('+') && port.parse::<u16>().is_ok_and(|port| port > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_keeps_its_slash_and_may_have_several_hosts() {
        let url = "https://a:2379,[::1]:1/sites/17";
        let location: Location = url.parse().unwrap();
        let endpoints = vec!["https://a:2379".to_owned(), "https://[::1]:1".to_owned()];
        assert_eq!(location.backend, Backend::Key { endpoints, key: "/sites/17".to_owned() });
        assert_eq!(location.to_string(), url);
        for url in ["s3://bucket/17", "gs://bucket/sites/17", "az://container/17"] {
            assert_eq!(url.parse::<Location>().unwrap().backend, Backend::Object(url.parse().unwrap()));
        }
    }

    #[test]
    fn an_invalid_url_is_refused_with_the_reason_and_not_quoted() {
        for (url, reason) in [
            ("https://site:planted@hub:2379/k", "no credentials"),
            ("s3://bucket/k?secret=planted", "no credentials"),
            ("file:///mnt/planted", "compare-and-swap"),
            ("/mnt/planted", "compare-and-swap"),
            ("", "must be http"),
            ("hub:2379/k", "must be http"),
            ("unix:///run/socket", "must be http"),
            ("https://hub:2379", "name of a key"),
            ("https://hub:2379/sites/", "name of a key"),
            ("s3://bucket", "name of a key"),
            ("s3://bucket/a//b", "empty part"),
            ("s3://host:9000/bucket/k", "endpoint"),
            ("https://hub/k", "a host and a port"),
            ("https://hub:0/k", "a host and a port"),
            ("https://hub:65536/k", "a host and a port"),
            ("https://a:1,/k", "a host and a port"),
            ("https://a:1,https://b:1/k", "several hosts"),
            ("https://hub:1/a%20b", "'%'"),
            ("https://hub:1/a\x1b[2J", "printable"),
        ] {
            let error = url.parse::<Location>().unwrap_err().to_string();
            assert!(error.contains(reason) && !error.contains("planted"), "{url}: {error}");
        }
    }
}
