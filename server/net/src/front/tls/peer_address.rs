//! Verifies a peer's IP address against the subject alternative names of its certificate, by etcd's rules.

use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;

use super::TlsError;
use crate::dial;
use crate::tls::ParsedCertificate;

/// Returns all host names of an IP address, without a trailing dot. It may block.
pub type ReverseLookup = fn(IpAddr) -> io::Result<Vec<String>>;

/// How long the forward lookups run alone. Either direction may hang while the other would succeed.
const REVERSE_LOOKUP_DELAY: Duration = Duration::from_secs(1);

/// Accepts a certificate without IP addresses and DNS names. Otherwise it must have the peer's address, a name that
/// resolves to the address, or a name that the address resolves to. A wildcard stands for any number of labels here.
pub(super) async fn check_address(
    certificate: &ParsedCertificate<'_>,
    peer: IpAddr,
    reverse_lookup: ReverseLookup,
) -> Result<(), TlsError> {
    let (peer, hosts) = (peer.to_canonical(), certificate.hosts());
    match certificate.verify_hostname(&peer.to_string()) {
        Ok(()) => return Ok(()),
        Err(_) if hosts.is_empty() && certificate.addresses().is_empty() => return Ok(()),
        Err(rejection) if hosts.is_empty() => return Err(TlsError(rejection.to_string())),
        Err(_) => {}
    }
    let mut forward = pin!(resolves_to(hosts, peer));
    let mut reverse = pin!(check_reverse(hosts, peer, reverse_lookup));
    let result = match tokio::time::timeout(REVERSE_LOOKUP_DELAY, &mut forward).await {
        Ok(true) => Ok(()),
        Ok(false) => reverse.await,
        Err(_) => tokio::select! {
            found = &mut forward => if found { Ok(()) } else { reverse.await },
            result = &mut reverse => if result.is_ok() || forward.await { Ok(()) } else { result },
        },
    };
    result
        .map_err(|why| TlsError(format!("tls: \"{peer}\" does not match any of DNSNames {hosts:?} ({why})")))
}

async fn resolves_to(hosts: &[&str], peer: IpAddr) -> bool {
    for host in hosts.iter().filter(|host| !host.starts_with("*.")) {
        let found = dial::lookup_host(&format!("{host}:0")).await;
        if found.is_ok_and(|found| found.iter().any(|found| found.ip().to_canonical() == peer)) {
            return true;
        }
    }
    false
}

async fn check_reverse(hosts: &[&str], peer: IpAddr, reverse_lookup: ReverseLookup) -> Result<(), String> {
    let names =
        dial::lookups().call(move || reverse_lookup(peer)).await.unwrap_or(Err(io::ErrorKind::Other.into()));
    let names = names.map_err(|error| format!("reverse lookup of {peer}: {error}"))?;
    let matches = |host: &str, name: &str| match host.starts_with("*.") {
        true => name.ends_with(&host[1..]),
        false => name == host,
    };
    match hosts.iter().any(|host| names.iter().any(|name| matches(host, name))) {
        true => Ok(()),
        false => Err(format!("the names of {peer} are {names:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::testing::TestCa;

    fn names_of(address: IpAddr) -> io::Result<Vec<String>> {
        match address.to_string().as_str() {
            "10.0.0.1" => Ok(vec!["10-0-0-1.other.svc".to_owned(), "m1.db.prod.svc".to_owned()]),
            _ => Err(io::Error::other("no such host")),
        }
    }

    async fn verdict(hosts: &[&str], peer: &str) -> Result<(), String> {
        let identity = TestCa::new().identity_at("peer", hosts);
        let der = crate::tls::certificates(identity.certificate.as_bytes()).unwrap().remove(0);
        let certificate = ParsedCertificate::parse(&der).unwrap();
        check_address(&certificate, peer.parse().unwrap(), names_of).await.map_err(|error| error.0)
    }

    #[tokio::test]
    async fn a_wildcard_matches_any_name_of_the_address() {
        for hosts in
            [&["*.db.prod.svc"][..], &["*.svc"], &["10.0.0.9", "*.x", "*.prod.svc"], &["10.0.0.1"], &[]]
        {
            assert_eq!(verdict(hosts, "10.0.0.1").await, Ok(()), "{hosts:?}");
            assert_eq!(verdict(hosts, "::ffff:10.0.0.1").await, Ok(()), "{hosts:?}");
        }
        for host in ["*.m1.db.prod.svc", "*.b.prod.svc", "*.db.prod"] {
            let error = verdict(&[host], "10.0.0.1").await.unwrap_err();
            assert!(error.ends_with(r#"are ["10-0-0-1.other.svc", "m1.db.prod.svc"])"#), "{error}");
        }
        assert_eq!(
            verdict(&["*.svc"], "10.0.0.2").await.unwrap_err(),
            r#"tls: "10.0.0.2" does not match any of DNSNames ["*.svc"] (reverse lookup of 10.0.0.2: no such host)"#
        );
        let error = verdict(&["10.0.0.9"], "10.0.0.1").await.unwrap_err();
        assert_eq!(error, "x509: certificate is valid for 10.0.0.9, not 10.0.0.1");
    }

    #[tokio::test]
    async fn a_name_matches_in_either_direction() {
        assert_eq!(verdict(&["localhost"], "127.0.0.1").await, Ok(()));
        assert!(verdict(&["localhost"], "10.0.0.1").await.is_err());
        assert_eq!(check_reverse(&["m1.db.prod.svc"], [10, 0, 0, 1].into(), names_of).await, Ok(()));
        assert!(check_reverse(&["db.prod.svc"], [10, 0, 0, 1].into(), names_of).await.is_err());
    }
}
