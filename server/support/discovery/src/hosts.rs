//! Whether URLs that are spelled differently lead to the same places.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use tracing::warn;

use crate::Error;

const RETRY: Duration = Duration::from_secs(1);

/// Compares two lists by their text, and if that differs by their addresses. A name without an address is looked up again
/// until `deadline`: an orchestrator may publish it only after it has started the member.
///
/// # Errors
/// Where they differ.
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
/// Which flag lacks which URL.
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

/// With an address in place of its host, IPv4 if there is one. As in etcd, `localhost` is only ever equal to itself.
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
        std::thread::sleep(RETRY);
    }
}

/// Where a URL leads, by the system's resolver.
pub(crate) fn addresses(url: &str) -> io::Result<Vec<SocketAddr>> {
    let authority = url.split_once("://").map_or(url, |(_, authority)| authority);
    Ok(authority.to_socket_addrs()?.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_compared_by_where_they_lead() {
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
