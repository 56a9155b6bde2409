//! Certificate files that are damaged, useless or expired: the log, the metric, and what stays in use.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use harness::test_support::{MetricsPage, Process, address_in, http, member_command, memory_dir};
use net::tls::testing::{TestCa, client_config};
use rcgen::date_time_ymd;
use rustls::DEFAULT_VERSIONS;

use super::client::https;

const MUTUAL_TLS: [&str; 3] = ["--cert-file=server.crt", "--key-file=server.key", "--trusted-ca-file=ca.crt"];

/// Returns the member with its addresses for metrics and for clients.
fn start(dir: &Path, flags: &[&str]) -> (Process, SocketAddr, SocketAddr) {
    let mut command = member_command(Path::new("data"));
    command.args(["--listen-client-urls=https://127.0.0.1:0", "--listen-metrics-urls=http://127.0.0.1:0"]);
    command.args(flags).current_dir(dir);
    let mut member = Process::start(command);
    let (metrics, clients) = (address_in(&member.line("serving metrics")), member.address());
    (member, metrics, clients)
}

/// The exported times of expiry of the certificates from one file.
fn expiries(metrics: SocketAddr, file: &str) -> Vec<i64> {
    let page = MetricsPage::get(metrics).unwrap();
    let label = format!("file=\"{file}\"");
    let series = page
        .samples()
        .filter(|(name, _)| name.starts_with("graven_certificate_expiry_seconds{") && name.contains(&label));
    series.map(|(_, seconds)| seconds as i64).collect()
}

fn has_warning(member: &Process, texts: &[&str]) -> bool {
    let log = member.log();
    log.lines().any(|line| line.contains(r#""level":"warn""#) && texts.iter().all(|text| line.contains(text)))
}

#[test]
fn a_failed_renewal_of_the_ca_file_locks_no_client_out() {
    let (dir, first, second) = (memory_dir(), TestCa::new(), TestCa::new());
    let (path, both) = (dir.path().join("ca.crt"), first.pem() + &second.pem());
    first.identity("server").write(dir.path(), "server");
    fs::write(&path, &both).unwrap();
    let (mut member, _, address) = start(dir.path(), &MUTUAL_TLS);
    let is_served = |ca: &TestCa| {
        let config = client_config(&[&first], Some(&ca.identity("client")), DEFAULT_VERSIONS);
        https(address, config, &http::request("GET", "/version", &[], "")).is_ok()
    };
    for (contents, reason) in [
        ("", "contains no certificate"),
        (&both[..both.len() - 100], "has no END line"),
        (&both.replace("-----\n-----", "----------"), "add a line break"),
        ("<html>503 Service Unavailable</html>", "contains no certificate"),
    ] {
        fs::write(&path, contents).unwrap();
        assert!(is_served(&first) && is_served(&second), "{contents}");
        let line = member.line(reason);
        assert!(line.contains("ca.crt") && line.contains("keeping the previous version"), "{line}");
    }
    fs::write(&path, second.pem()).unwrap();
    assert_eq!((is_served(&first), is_served(&second)), (false, true));
}

#[test]
fn useless_and_expired_files_are_named_at_start_and_in_a_metric() {
    let (dir, ca) = (memory_dir(), TestCa::new());
    let until = |year| ca.identity_with("server", |params| params.not_after = date_time_ymd(year, 1, 1));
    until(2020).write(dir.path(), "server");
    fs::write(dir.path().join("ca.crt"), ca.der()).unwrap();
    let (mut member, metrics, _) = start(dir.path(), &MUTUAL_TLS);
    assert!(has_warning(&member, &["ca.crt", "DER form"]), "{}", member.log());
    assert!(has_warning(&member, &["server.crt", "has expired", "2020-01-01T00:00:00Z"]), "{}", member.log());
    assert_eq!((expiries(metrics, "server.crt"), expiries(metrics, "ca.crt")), (vec![1_577_836_800], vec![]));

    // A scrape is enough to notice new files. The metric describes the certificates in use.
    until(2200).write(dir.path(), "server");
    assert_eq!(expiries(metrics, "server.crt"), [7_258_118_400]);
    fs::write(dir.path().join("server.crt"), until(2300).certificate).unwrap();
    let old_ca = TestCa::new_with(|params| params.not_after = date_time_ymd(2020, 1, 1));
    fs::write(dir.path().join("ca.crt"), old_ca.pem() + &ca.pem()).unwrap();
    assert_eq!(
        (expiries(metrics, "server.crt"), expiries(metrics, "ca.crt").len()),
        (vec![7_258_118_400], 2)
    );
    assert!(member.line("has expired").contains("ca.crt"));
    assert_eq!(member.log().matches("has expired").count(), 2, "one line for each certificate");
}

#[test]
fn an_expired_self_signed_certificate_is_replaced() {
    let dir = memory_dir();
    let [certificate, key] =
        ["cert.pem", "key.pem"].map(|name| dir.path().join("data/fixtures/client").join(name));
    let after_a_start = || {
        let (member, ..) = start(dir.path(), &["--auto-tls"]);
        assert!(!has_warning(&member, &["has expired"]), "{}", member.log());
        member.terminate().unwrap();
        fs::read_to_string(&certificate).unwrap()
    };
    assert_eq!(after_a_start(), after_a_start(), "a valid certificate is kept");
    let expired = TestCa::new_with(|params| params.not_after = date_time_ymd(2020, 1, 1)).own_identity();
    fs::write(&certificate, &expired.certificate).unwrap();
    fs::write(&key, &expired.key).unwrap();
    assert_ne!(after_a_start(), expired.certificate);
}
