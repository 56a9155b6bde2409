//! TLS on both sides of the gRPC proxy, and the verification of discovered endpoints.

use std::fs;
use std::process::Command;

use harness::test_support::{Proxy, Server, TestCommand, binary, memory_dir, server_binary, wait_until};
use net::tls::testing::TestCa;

use super::start;

/// Whether `gravenctl put` succeeds through the proxy.
fn can_put(proxy: &Proxy, timeout: &str, flags: &[&str]) -> bool {
    let mut ctl = Command::for_test(binary("gravenctl"));
    ctl.env_reset().arg(format!("--endpoints=https://{}", proxy.address())).args(flags);
    ctl.args(["--dial-timeout", timeout, "--command-timeout", timeout, "put", "key", "value"]);
    ctl.output().unwrap().status.success()
}

#[test]
fn a_revocation_list_without_a_ca_causes_a_warning() {
    let server = Server::start(&[]).unwrap();
    let dir = memory_dir();
    let data_dir = format!("--data-dir={}", dir.path().display());
    let proxy =
        start("grpc-proxy", &server.endpoint(), &["--auto-tls", &data_dir, "--client-crl-file=unused.crl"]);
    wait_until("the warning", || proxy.log().contains("--client-crl-file has no effect"));
}

#[test]
fn both_sides_verify_certificates() {
    let (dir, members, clients) = (memory_dir(), TestCa::new(), TestCa::new());
    fs::write(dir.path().join("members.crt"), members.pem()).unwrap();
    fs::write(dir.path().join("clients.crt"), clients.pem()).unwrap();
    members.identity_at("member", &["127.0.0.1", "cluster.example"]).write(dir.path(), "member");
    members.identity("").write(dir.path(), "dialer");
    clients.identity("proxy").write(dir.path(), "proxy");
    clients.identity("client").write(dir.path(), "client");
    let line = |flags: &str| flags.replace("=@", &format!("={}/", dir.path().display()));
    let words = |flags: &str| line(flags).split(' ').map(str::to_owned).collect::<Vec<_>>();
    let run = |kind, flags: &str| {
        let words = words(flags);
        Proxy::start(server_binary(), kind, &words.iter().map(String::as_str).collect::<Vec<_>>())
    };
    let put = |proxy: &Proxy, timeout, flags: &str| {
        can_put(proxy, timeout, &words(flags).iter().map(String::as_str).collect::<Vec<_>>())
    };
    let member = line("--cert-file=@member.crt --key-file=@member.key --trusted-ca-file=@members.crt");
    let server = Server::start(&member.split(' ').collect::<Vec<_>>()).unwrap();
    let endpoint = server.endpoint();
    let port = endpoint.rsplit(':').next().unwrap().parse().unwrap();
    let dns = net::discovery::testing::name_server(&[
        ("_etcd-client-ssl._tcp.cluster.example", 1, port, "127.0.0.1"),
        ("_etcd-client-ssl._tcp.forged.example", 1, port, "127.0.0.1"),
    ]);
    let discover = |domain| format!("--discovery-srv={domain}.example. --discovery-srv-resolver={dns}");

    let dial = "--cacert=@members.crt --cert=@dialer.crt --key=@dialer.key";
    let listen = "--cert-file=@proxy.crt --key-file=@proxy.key --trusted-ca-file=@clients.crt";
    let proxy = run("grpc-proxy", &format!("{} {dial} {listen}", discover("cluster"))).unwrap();
    assert!(put(&proxy, "2m", "--cacert=@clients.crt --cert=@client.crt --key=@client.key"));
    assert!(!put(&proxy, "1s", "--cacert=@clients.crt --cert=@dialer.crt --key=@dialer.key"));

    let auto =
        run("grpc-proxy", &format!("--endpoints={endpoint} {dial} --auto-tls --data-dir=@data")).unwrap();
    assert!(put(&auto, "2m", "--cacert=@data/fixtures/proxy/cert.pem"));

    let gateway = run("gateway", &format!("{} --trusted-ca-file=@members.crt", discover("cluster"))).unwrap();
    assert!(put(&gateway, "2m", dial));
    let forged =
        run("gateway", &format!("{} --trusted-ca-file=@members.crt", discover("forged"))).unwrap_err();
    assert!(forged.to_string().contains("--discovery-srv: no endpoint has a valid certificate"), "{forged}");

    let distrusting = start("grpc-proxy", &endpoint, &[&line("--cacert=@clients.crt")]);
    wait_until("the member is rejected", || {
        distrusting.log().contains("certificate signed by unknown authority")
    });
    // Members would take every client without a token for this user.
    let named = run("grpc-proxy", &format!("--endpoints={endpoint} --cert=@member.crt --key=@member.key"))
        .unwrap_err();
    assert!(named.to_string().contains("--cert: cert has non empty Common Name (member)"), "{named}");

    // The proxy's own certificate is read again for each connection.
    clients.identity("").write(dir.path(), "dialer");
    let rotated = run("grpc-proxy", &format!("--endpoints={endpoint} {dial}")).unwrap();
    wait_until("the certificate is rejected", || rotated.log().contains("endpoint is not connected"));
    members.identity("").write(dir.path(), "dialer");
    wait_until("the proxy connects", || rotated.log().contains("connected to endpoint"));
    wait_until("it shows the member's metrics", || {
        harness::test_support::http::get(rotated.address(), "/metrics")
            .unwrap()
            .body
            .contains("etcd_server_has_leader")
    });
}
