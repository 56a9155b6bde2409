//! Mutual TLS.

use std::fs;
use std::path::PathBuf;

use harness::test_support::memory_dir;
use net::front::tls::{AllowedNames, ClientAuth, ConnectError, Endpoint, Settings, Tls};
use net::tls::testing::TestCa;

use super::*;

const REVOKED: u64 = 77;

pub(super) struct Files(tempfile::TempDir);

impl Files {
    pub(super) fn new() -> Files {
        let (files, ours, others) = (Files(memory_dir()), TestCa::new(), TestCa::new());
        fs::write(files.path("ours"), ours.pem()).unwrap();
        fs::write(files.path("others"), others.pem()).unwrap();
        fs::write(files.path("list"), ours.crl(&[REVOKED])).unwrap();
        for (name, identity) in [
            ("good", ours.identity_at("peer", &["127.0.0.1"])),
            ("foreign", others.identity_at("peer", &["127.0.0.1"])),
            ("client", ours.identity_at("client", &["127.0.0.1"])),
            ("elsewhere", ours.identity_at("peer", &["127.0.0.2"])),
            ("hostless", ours.identity_at("peer", &[])),
            ("revoked", ours.identity_with("peer", |params| params.serial_number = Some(REVOKED.into()))),
        ] {
            fs::write(files.path(name), identity.certificate + &identity.key).unwrap();
        }
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn dial_as(&self, name: &str) -> DialOptions {
        let identity = Some((self.path(name), self.path(name)));
        DialOptions { identity, authorities: Some(self.path("ours")), ..dial_options() }
    }

    pub(super) fn member(&self, options: Options) -> Member {
        let callers = Some(ClientAuth {
            authorities: Some(self.path("ours")),
            revoked: Some(self.path("list")),
            allowed: AllowedNames::CommonNames(vec!["peer".to_owned()]),
            check_address: true,
            tell_name: false,
        });
        let (certificate, key, DialOptions { suites, versions, .. }) =
            (self.path("good"), self.path("good"), dial_options());
        let tls =
            Tls::open(Settings { endpoint: Endpoint::Peer, certificate, key, callers, suites, versions });
        let (socket, url) = listen("https");
        Member::on((socket.into(), url), Security::Tls(Arc::new(tls.unwrap())), self.dial_as("good"), options)
    }
}

fn vote(client: &Client, member: &Member) -> Result<u16, Error> {
    let request = posted(&message(MessageKind::Vote, 2, 1)).header("Connection", "close");
    Ok(client.request_blocking(&member.url, request, TIMEOUT)?.status)
}

#[test]
fn s12_the_peer_listener_enforces_every_certificate_check() {
    let files = Files::new();
    let one = files.member(options(1));
    one.add_peer_without_url(2);
    let without = DialOptions { identity: None, ..files.dial_as("good") };
    let invalid = ["foreign", "client", "elsewhere", "revoked"].map(|name| files.dial_as(name));
    for dial in invalid.into_iter().chain([without]) {
        let result = vote(&Client::start(dial.clone()).unwrap(), &one);
        assert!(matches!(result, Err(Error::Tls(_) | Error::Broken(_))), "{dial:?}: {result:?}");
    }
    assert!(one.messages.try_recv().is_err());
    assert_eq!(vote(&Client::start(files.dial_as("hostless")).unwrap(), &one).unwrap(), 204);
}

#[test]
fn s09_a_member_id_can_be_bound_to_the_certificate() {
    let files = Files::new();
    let [one, two] = [1, 2].map(|id| files.member(Options { bind_ids: true, ..options(id) }));
    one.connect_to(&two);
    for bytes in [10, 60_000, 900_000] {
        one.send(vec![append(1, 1, bytes)]);
        assert!(two.next_message() == append(1, 1, bytes));
    }
    assert_eq!(vote(&Client::start(files.dial_as("hostless")).unwrap(), &one).unwrap(), 412);
    assert!(one.messages.try_recv().is_err());
}

#[test]
fn a_dialed_peer_must_have_a_certificate_for_its_url() {
    let files = Files::new();
    let (one, good) = (files.member(options(1)), files.dial_as("good"));
    for (dial, why) in [
        (DialOptions { authorities: Some(files.path("others")), ..good.clone() }, "unknown authority"),
        (DialOptions { server_name: Some("127.0.0.2".to_owned()), ..good.clone() }, "not 127.0.0.2"),
    ] {
        let error = vote(&Client::start(dial.clone()).unwrap(), &one).unwrap_err();
        assert!(matches!(error, Error::Dial { why: ConnectError::Tls(_), .. }), "{error:?}");
        assert!(error.to_string().contains(why), "{error}");
        vote(&Client::start(DialOptions { verify: false, ..dial }).unwrap(), &one).unwrap();
    }
}

#[test]
fn a_dialed_peer_must_have_an_allowed_name() {
    let files = Files::new();
    let one = files.member(options(1));
    for (allowed, is_accepted) in [
        (AllowedNames::CommonNames(vec!["peer".to_owned()]), true),
        (AllowedNames::CommonNames(vec!["other".to_owned()]), false),
        (AllowedNames::Hostnames(vec!["127.0.0.1".to_owned()]), true),
        (AllowedNames::Hostnames(vec!["other".to_owned()]), false),
    ] {
        let result = vote(&Client::start(DialOptions { allowed, ..files.dial_as("good") }).unwrap(), &one);
        assert_eq!(result.is_ok(), is_accepted, "{result:?}");
    }
}

#[test]
fn a_dialed_peer_must_not_be_revoked() {
    let files = Files::new();
    let dial = DialOptions { revoked: Some(files.path("list")), ..files.dial_as("good") };
    let (one, client) = (files.member(options(1)), Client::start(dial).unwrap());
    vote(&client, &one).unwrap();
    fs::copy(files.path("good"), files.path("kept")).unwrap();
    fs::copy(files.path("revoked"), files.path("good")).unwrap();
    let dial = DialOptions { revoked: Some(files.path("list")), ..files.dial_as("kept") };
    let error = vote(&Client::start(dial).unwrap(), &one).unwrap_err();
    assert!(error.to_string().contains("revoked"), "{error}");
}

#[test]
fn the_next_connection_uses_a_rotated_certificate_unless_it_is_invalid() {
    let files = Files::new();
    let (one, client) = (files.member(options(1)), Client::start(files.dial_as("revoked")).unwrap());
    vote(&client, &one).unwrap_err();
    fs::copy(files.path("good"), files.path("revoked")).unwrap();
    vote(&client, &one).unwrap();
    fs::write(files.path("revoked"), "half").unwrap();
    vote(&client, &one).unwrap();
}
