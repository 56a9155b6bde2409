//! `--discovery-srv`: finds endpoints in DNS SRV records.
//!
//! Like etcdctl, it queries `_etcd-client-ssl._tcp.DOMAIN` for TLS endpoints and `_etcd-client._tcp.DOMAIN` for
//! plaintext ones. `--discovery-srv-name` appends `-NAME` to the service.

use net::discovery::Resolver;

use super::exit::Exit;
use super::flags::Flags;
use super::print::write_err;

/// Empty if no domain is given, or if it has no usable endpoint.
pub(crate) fn endpoints(flags: &Flags) -> Result<Vec<String>, Exit> {
    match flags.text("discovery-srv") {
        "" => Ok(Vec::new()),
        domain => found(&Resolver::from_system(), domain, flags),
    }
}

fn found(resolver: &Resolver, domain: &str, flags: &Flags) -> Result<Vec<String>, Exit> {
    let found = net::discovery::client_endpoints(resolver, domain, flags.text("discovery-srv-name"));
    let mut found = found.map_err(Exit::error)?;
    if !flags.bool("insecure-discovery") {
        found.retain(|endpoint| {
            let is_secure = !endpoint.starts_with("http://");
            if !is_secure {
                write_err(&format!("ignoring discovered insecure endpoint {endpoint:?}\n"));
            }
            is_secure
        });
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::super::settings::GLOBAL;
    use super::*;

    fn discover(resolver: &Resolver, line: &str) -> Result<Vec<String>, String> {
        let mut flags = Flags::new(&GLOBAL);
        flags.parse(&line.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>()).unwrap();
        found(resolver, flags.text("discovery-srv"), &flags).map_err(|exit| exit.text)
    }

    #[test]
    fn endpoints_come_in_the_order_of_their_records() {
        let server = net::discovery::testing::name_server(&[
            ("_etcd-client._tcp.a.example", 1, 2379, "plain.a.example"),
            ("_etcd-client-ssl._tcp.a.example", 20, 2379, "second.a.example"),
            ("_etcd-client-ssl._tcp.a.example", 10, 4001, "first.a.example"),
            ("_etcd-client-east._tcp.a.example", 1, 2379, "east.a.example"),
            ("_etcd-client._tcp.b.cluster.example", 1, 2379, "completed.b.example"),
            ("_etcd-client._tcp.long.example", 1, 2379, "long.example"),
            ("_etcd-client._tcp.none.example", 0, 0, "."),
            ("_etcd-client._tcp.bad.example", 0, 1, "host/path.example"),
        ]);
        let resolver = Resolver::with_server(server, vec!["cluster.example".to_owned()]);
        let secure = ["https://first.a.example.:4001", "https://second.a.example.:2379"];
        let all = [&secure[..], &["http://plain.a.example.:2379"]].concat();
        for (line, expected) in [
            ("-d a.example", &all[..]),
            ("-d a.example.", &all),
            ("-d a.example --insecure-discovery=false", &secure),
            ("-d a.example --discovery-srv-name east", &["http://east.a.example.:2379"]),
            ("-d b", &["http://completed.b.example.:2379"]),
            ("-d long.example", &["http://long.example.:2379"]),
        ] {
            assert_eq!(discover(&resolver, line).unwrap(), expected, "{line}");
        }
        for (domain, why) in [
            ("c.example", "no such host"),
            ("none.example", "no such host"),
            ("b.", "no such host"),
            ("broken.example.", "server misbehaving"),
        ] {
            let of = |service: &str| format!("lookup _{service}._tcp.{domain} on {server}: {why}");
            let expected =
                format!("Error: dns lookup errors: {} and {}\n", of("etcd-client-ssl"), of("etcd-client"));
            assert_eq!(discover(&resolver, &format!("-d {domain}")).unwrap_err(), expected);
        }
        assert!(discover(&resolver, "-d bad.example").unwrap_err().contains("contain invalid names"));
    }
}
