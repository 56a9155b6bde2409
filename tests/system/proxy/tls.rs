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
fn a_revocation_list_without_a_ca_is_accepted_only_as_in_etcds_tests() {
    let (server, dir) = (Server::start(&[]).unwrap(), memory_dir());
    let link = dir.path().join("etcd");
    std::os::unix::fs::symlink(server_binary(), &link).unwrap();
    let flags = [&format!("--endpoints={}", server.endpoint()), "--client-crl-file=unused.crl"];
    let proxy = Proxy::start(&link, "grpc-proxy", &flags).unwrap();
    wait_until("the warning", || proxy.log().contains("--client-crl-file has no effect"));
}

#[tokio::test]
async fn a_revoked_client_loses_its_connection() {
    let (server, dir, ca) = (Server::start(&[]).unwrap(), memory_dir(), TestCa::new());
    ca.identity("proxy").write(dir.path(), "proxy");
    fs::write(dir.path().join("ca.crt"), ca.pem()).unwrap();
    fs::write(dir.path().join("list"), ca.crl(&[1])).unwrap();
    let flags =
        [("cert", "proxy.crt"), ("key", "proxy.key"), ("trusted-ca", "ca.crt"), ("client-crl", "list")];
    let flags = flags.map(|(flag, file)| format!("--{flag}-file={}", dir.path().join(file).display()));
    let proxy = start("grpc-proxy", &server.endpoint(), &flags.each_ref().map(String::as_str));
    let client = ca.identity_with("client", |params| params.serial_number = Some(7.into()));
    let config = net::tls::testing::client_config(&[&ca], Some(&client), rustls::DEFAULT_VERSIONS);
    let socket = tokio::net::TcpStream::connect(proxy.address()).await.unwrap();
    let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config));
    let stream = connector.connect("127.0.0.1".try_into().unwrap(), socket).await.unwrap();
    let (_requests, mut connection) = h2::client::handshake(stream).await.unwrap();
    let mut pings = connection.ping_pong().unwrap();
    let connection = tokio::spawn(connection);
    pings.ping(h2::Ping::opaque()).await.unwrap();
    fs::write(dir.path().join("list"), ca.crl(&[7])).unwrap();
    let _ = tokio::time::timeout(harness::test_support::TIMEOUT, connection).await.unwrap();
    wait_until("the warning", || proxy.log().contains("no longer trusted"));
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
