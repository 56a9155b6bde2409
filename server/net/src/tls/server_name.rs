//! Passes the host that a client dials through rustls to the verifier.
//!
//! Go compares any string with a certificate's names, but a `ServerName` holds only an IP address or a strictly valid
//! DNS name. Other hosts, such as `etcd.1` or the name of a unix socket, are hex-encoded below a reserved domain.

use rustls::pki_types::ServerName;

const ENCODED_DOMAIN: &str = "encoded-host.invalid";
const BYTES_PER_LABEL: usize = 31;

/// The name to verify in a server's certificate. A host of over 114 bytes that is not a valid DNS name matches no
/// certificate.
pub fn server_name(host: &str) -> ServerName<'static> {
    let unbracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    if let Ok(address) = unbracketed.parse::<std::net::IpAddr>() {
        return address.into();
    }
    if let Ok(name @ ServerName::DnsName(_)) = ServerName::try_from(host)
        && !host.ends_with(ENCODED_DOMAIN)
    {
        return name.to_owned();
    }
    let label = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + ".";
    let labels: String = host.as_bytes().chunks(BYTES_PER_LABEL).map(label).collect();
    ServerName::try_from(labels + ENCODED_DOMAIN)
        .unwrap_or_else(|_| ServerName::try_from(ENCODED_DOMAIN).expect("a valid name"))
}

/// The inverse of `server_name`.
pub(super) fn host(name: &ServerName<'_>) -> String {
    let name = name.to_str();
    let decoded = name.strip_suffix(ENCODED_DOMAIN).and_then(|labels| {
        let digits = labels.replace('.', "");
        let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        String::from_utf8((0..digits.len()).step_by(2).map(byte).collect::<Option<_>>()?).ok()
    });
    decoded.unwrap_or_else(|| name.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_host_reaches_the_verifier() {
        for valid in ["infra0.example.com", "infra0.example.com.", "10.0.0.1", "::1"] {
            assert_eq!(server_name(valid), ServerName::try_from(valid).unwrap());
            assert_eq!(host(&server_name(valid)), valid, "see rustls-pki-types in the workspace's manifest");
        }
        let longest = " ".repeat(114);
        for odd in ["a socket", "etcd.1", "a-.b", "10.0.0.1.", "a..", "", "61.encoded-host.invalid", &longest]
        {
            assert_eq!(host(&server_name(odd)), odd);
        }
        assert_eq!(host(&server_name("[::1]")), "::1");
        assert_eq!(host(&server_name(&" ".repeat(115))), "");
    }
}
