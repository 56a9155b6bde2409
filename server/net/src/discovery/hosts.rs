//! Compares URLs by the addresses that they resolve to.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tracing::warn;

use crate::discovery::Error;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Compares two lists by text and, where that differs, by resolved address. Failed lookups are retried until
/// `deadline`, because an orchestrator may publish a name only after it has started the member.
///
/// # Errors
/// If the lists differ or a name does not resolve.
pub fn compare_urls(left: &[String], right: &[String], deadline: Instant) -> Result<(), Error> {
    if left.len() != right.len() {
        let list = |urls: &[String]| urls.iter().map(|url| format!("{url:?}")).collect::<Vec<_>>().join(" ");
        return Err(Error::OtherUrls(format!("len([{}]) != len([{}])", list(left), list(right))));
    }
    let only_in = |urls: &[String], others: &[String]| {
        let own = urls.iter().filter(|url| !others.contains(url));
        let mut found = own.map(|url| resolved(url, deadline)).collect::<Result<Vec<_>, Error>>()?;
        found.sort();
        Ok::<_, Error>(found)
    };
    let (left, right) = (only_in(left, right)?, only_in(right, left)?);
    if left == right {
        return Ok(());
    }
    let same = left.iter().zip(&right).take_while(|(a, b)| a == b).count();
    let [a, b] = [&left, &right].map(|urls| urls.get(same).map_or("", String::as_str));
    Err(Error::OtherUrls(format!("resolved urls: {a:?} != {b:?}")))
}

/// Compares the URLs that `--initial-cluster` lists for the member `name` with those it advertises, as [`compare_urls`] does.
///
/// # Errors
/// If they differ. The error names the flag that lacks a URL.
pub fn check_advertised(
    name: &str,
    listed: &[String],
    advertised: &[String],
    deadline: Instant,
) -> Result<(), Error> {
    let Err(why) = compare_urls(advertised, listed, deadline) else { return Ok(()) };
    let only_in = |urls: &[String], others: &[String]| -> Vec<String> {
        urls.iter().filter(|url| !others.contains(url)).cloned().collect()
    };
    let named =
        |urls: &[String]| urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",");
    let unadvertised = named(&only_in(listed, advertised));
    let unlisted = only_in(advertised, listed).join(",");
    // etcd quotes the advertised URLs for both flags.
    let (advertised, listed) = (advertised.join(","), named(advertised));
    Err(Error::OtherUrls(if !unadvertised.is_empty() {
        format!(
            "--initial-cluster has {unadvertised} but missing from --initial-advertise-peer-urls={advertised} ({why})"
        )
    } else if !unlisted.is_empty() {
        format!("--initial-advertise-peer-urls has {unlisted} but missing from --initial-cluster={listed}")
    } else {
        format!("failed to resolve {advertised} to match --initial-cluster={listed} ({why})")
    }))
}

/// Replaces the host with its address, preferring IPv4. As in etcd, `localhost` is not resolved.
fn resolved(url: &str, deadline: Instant) -> Result<String, Error> {
    let scheme = match url.split_once("://") {
        Some((scheme @ ("http" | "https"), host)) if !host.starts_with("localhost:") => scheme,
        _ => return Ok(url.to_owned()),
    };
    loop {
        let lowest =
            addresses(url).and_then(|all| all.into_iter().min().ok_or(io::ErrorKind::NotFound.into()));
        match lowest {
            Ok(address) => return Ok(format!("{scheme}://{address}")),
            Err(error) if error.kind() == io::ErrorKind::InvalidInput || Instant::now() >= deadline => {
                return Err(Error::Dns(format!("failed to resolve {url:?} ({error})")));
            }
            Err(error) => warn!(url, %error, "failed to resolve URL Host"),
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

/// Resolves a URL with the system's resolver.
pub(crate) fn addresses(url: &str) -> io::Result<Vec<SocketAddr>> {
    let authority = url.split_once("://").map_or(url, |(_, authority)| authority);
    crate::dial::resolve(authority)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_urls_by_resolved_address() {
        let compare = |left: &str, right: &str| {
            let [left, right] =
                [left, right].map(|urls| urls.split(',').map(str::to_owned).collect::<Vec<_>>());
            compare_urls(&left, &right, Instant::now()).map_err(|error| error.to_string())
        };
        assert_eq!(compare("http://[::1]:1,http://[::1]:2", "http://[::1]:2,http://[0::0:1]:1"), Ok(()));
        for (left, right, why) in [
            ("http://[::1]:1", "https://[::1]:1", r#"resolved urls: "http://[::1]:1" != "https://[::1]:1""#),
            (
                "http://localhost:1",
                "http://[::1]:1",
                r#"resolved urls: "http://localhost:1" != "http://[::1]:1""#,
            ),
            ("unix://a,unix://a", "unix://a,unix://b", r#"resolved urls: "" != "unix://b""#),
            ("unix://a", "unix://a,unix://b", r#"len(["unix://a"]) != len(["unix://a" "unix://b"])"#),
        ] {
            assert_eq!(compare(left, right).unwrap_err(), why);
        }
    }
}
