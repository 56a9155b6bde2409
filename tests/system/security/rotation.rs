//! Certificates, keys, the CA and the revocation list are replaced under load, and no call fails.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use api::etcdserverpb::{
    RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse, watch_request,
};
use prost::Message;
use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, DEFAULT_VERSIONS, HandshakeKind, version};
use tls::testing::{Authority, Identity, config};

use super::client::{Client, RANGE, framed, shake};
use crate::member::{Member, graven};

/// The number of clients that reconnect after every few calls.
const COMERS: usize = 6;

/// Replaces a file atomically.
fn replace(path: &Path, contents: impl AsRef<[u8]>) {
    let new = path.with_extension("new");
    fs::write(&new, contents).unwrap();
    fs::rename(new, path).unwrap();
}

struct Files(PathBuf);

impl Files {
    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    fn member(&self) -> Member {
        let mut command = graven(&self.path("data"));
        command.args(["--listen-client-urls", "https://127.0.0.1:0", "--client-cert-auth"]);
        for (flag, name) in [
            ("--cert-file", "server.crt"),
            ("--key-file", "server.key"),
            ("--trusted-ca-file", "ca.crt"),
            ("--client-crl-file", "crl"),
        ] {
            command.arg(flag).arg(self.path(name));
        }
        Member::start(command)
    }
}

/// The state that all clients share.
struct Load {
    address: SocketAddr,
    /// The trusted CAs and the client certificate for new connections.
    config: Mutex<Arc<ClientConfig>>,
    rounds: [AtomicUsize; COMERS],
    is_over: AtomicBool,
}

impl Load {
    async fn connect(&self) -> Client {
        let config = Arc::clone(&self.config.lock().unwrap());
        Client::over(shake(self.address, config).await.unwrap()).await.unwrap()
    }

    /// Connects, puts, gets and disconnects in a loop.
    async fn come_and_go(self: Arc<Load>, number: usize) {
        while !self.is_over.load(Ordering::SeqCst) {
            let client = self.connect().await;
            let (key, value) =
                (format!("comer/{number}"), self.rounds[number].load(Ordering::SeqCst).to_string());
            client.put(&key, &value).await.unwrap();
            let range = RangeRequest { key: key.into(), ..RangeRequest::default() };
            let found: RangeResponse = client.call(RANGE, &range).await.unwrap();
            assert_eq!(found.kvs[0].value, value);
            self.rounds[number].fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Waits until each reconnecting client has finished two more rounds, so that none still uses the old
    /// configuration.
    async fn turn_over(&self) {
        for rounds in &self.rounds {
            let now = rounds.load(Ordering::SeqCst);
            while rounds.load(Ordering::SeqCst) < now + 2 {
                assert!(!self.is_over.load(Ordering::SeqCst));
                tokio::task::yield_now().await;
            }
        }
    }

    async fn switch(&self, config: ClientConfig) {
        *self.config.lock().unwrap() = Arc::new(config);
        self.turn_over().await;
    }
}

/// Uses one connection for the whole test: puts, and a watch that must report each of them.
async fn stay(load: Arc<Load>, client: Client) {
    let (mut events, mut sending) = client.open("/etcdserverpb.Watch/Watch", &[]).await.unwrap();
    let create = WatchCreateRequest { key: "stayer".into(), ..WatchCreateRequest::default() };
    let create = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    sending.send_data(framed(&create), false).unwrap();
    events.next().await.unwrap().unwrap();
    while !load.is_over.load(Ordering::SeqCst) {
        let revision = client.put("stayer", "v").await.unwrap();
        let seen = WatchResponse::decode(events.next().await.unwrap().unwrap()).unwrap();
        assert_eq!(seen.events[0].kv.as_ref().unwrap().mod_revision, revision);
    }
}

/// The certificate that the member presents to a new connection of the load.
async fn shown(load: &Load) -> CertificateDer<'static> {
    let config = Arc::clone(&load.config.lock().unwrap());
    let stream = shake(load.address, config).await.unwrap();
    stream.get_ref().1.peer_certificates().unwrap()[0].clone().into_owned()
}

/// Whether a client with this certificate is served.
async fn is_served(load: &Load, trusted: &Authority, identity: &Identity) -> bool {
    let config = config(&[trusted], Some(identity), DEFAULT_VERSIONS);
    let Ok(stream) = shake(load.address, Arc::new(config)).await else { return false };
    match Client::over(stream).await {
        Ok(client) => client.put("guest", "v").await.is_ok(),
        Err(_) => false,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_is_replaced_under_load_and_no_call_fails() {
    const OLD: u64 = 7;
    let dir = tempfile::tempdir().unwrap();
    let files = Files(dir.path().to_owned());
    let (old, new) = (Authority::new(), Authority::new());
    let [old_server, new_server] = [&old, &new].map(|authority| authority.identity("server"));
    let old_client = old.identity_with("client", |params| params.serial_number = Some(OLD.into()));
    let new_client = new.identity("client");
    old_server.write(dir.path(), "server");
    fs::write(files.path("ca.crt"), old.pem()).unwrap();
    fs::write(files.path("crl"), old.revocations(&[1])).unwrap();
    let mut member = files.member();
    let load = Arc::new(Load {
        address: member.address(),
        config: Mutex::new(Arc::new(config(&[&old], Some(&old_client), DEFAULT_VERSIONS))),
        rounds: Default::default(),
        is_over: AtomicBool::new(false),
    });
    let stayer = load.connect().await;
    let mut clients = tokio::task::JoinSet::new();
    clients.spawn(stay(Arc::clone(&load), stayer));
    for number in 0..COMERS {
        clients.spawn(Arc::clone(&load).come_and_go(number));
    }
    load.turn_over().await;

    // The member and its clients trust both CAs, and the clients have new certificates.
    replace(&files.path("ca.crt"), old.pem() + &new.pem());
    load.switch(config(&[&old, &new], Some(&new_client), DEFAULT_VERSIONS)).await;
    // Certificate and key are two files. While they do not match, the member keeps using the old pair.
    replace(&files.path("server.crt"), &new_server.certificate);
    load.turn_over().await;
    assert_eq!(
        shown(&load).await,
        CertificateDer::from_pem_slice(old_server.certificate.as_bytes()).unwrap()
    );
    replace(&files.path("server.key"), &new_server.key);
    assert_eq!(
        shown(&load).await,
        CertificateDer::from_pem_slice(new_server.certificate.as_bytes()).unwrap()
    );
    load.switch(config(&[&new], Some(&new_client), DEFAULT_VERSIONS)).await;
    // The old client certificate is revoked, and then its CA is removed.
    assert!(is_served(&load, &new, &old_client).await);
    replace(&files.path("crl"), old.revocations(&[1, OLD]));
    assert!(!is_served(&load, &new, &old_client).await);
    replace(&files.path("crl"), new.revocations(&[1]));
    assert!(is_served(&load, &new, &old_client).await);
    replace(&files.path("ca.crt"), new.pem());
    assert!(!is_served(&load, &new, &old_client).await);
    load.turn_over().await;

    load.is_over.store(true, Ordering::SeqCst);
    while let Some(ended) = clients.join_next().await {
        ended.unwrap();
    }
}

/// The kind of the second handshake of a client that caches sessions.
async fn second_handshake(address: SocketAddr, mut config: ClientConfig) -> Option<HandshakeKind> {
    config.resumption = Resumption::in_memory_sessions(8);
    let config = Arc::new(config);
    let mut kind = None;
    for _ in 0..2 {
        let stream = shake(address, Arc::clone(&config)).await.ok()?;
        kind = stream.get_ref().1.handshake_kind();
        // The session ticket arrives with the first application data.
        Client::over(stream).await.ok()?.put("k", "v").await.ok()?;
    }
    kind
}

/// Without client certificates there is nothing to verify again, so resumption is safe. With them, each connection must
/// present one.
#[tokio::test]
async fn sessions_are_resumed_only_where_no_certificate_is_asked_for() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    let files = Files(dir.path().to_owned());
    authority.identity("server").write(dir.path(), "server");
    fs::write(files.path("ca.crt"), authority.pem()).unwrap();
    fs::write(files.path("crl"), authority.revocations(&[1])).unwrap();
    let mut open = graven(&files.path("open"));
    open.args(["--listen-client-urls", "https://127.0.0.1:0"]);
    open.arg("--cert-file").arg(files.path("server.crt")).arg("--key-file").arg(files.path("server.key"));
    let (mut open, mut guarded) = (Member::start(open), files.member());
    let (open, guarded) = (open.address(), guarded.address());
    let client = authority.identity("client");
    for version in [&version::TLS13, &version::TLS12] {
        let config = |identity| config(&[&authority], identity, &[version]);
        assert_eq!(second_handshake(open, config(None)).await, Some(HandshakeKind::Resumed), "{version:?}");
        assert_eq!(
            second_handshake(guarded, config(Some(&client))).await,
            Some(HandshakeKind::Full),
            "{version:?}"
        );
    }
    // A new server certificate invalidates the old sessions.
    let mut remembering = config(&[&authority], None, DEFAULT_VERSIONS);
    remembering.resumption = Resumption::in_memory_sessions(8);
    let remembering = Arc::new(remembering);
    let mut kinds = Vec::new();
    for round in 0..3 {
        if round == 2 {
            authority.identity("server").write(dir.path(), "server");
        }
        let stream = shake(open, Arc::clone(&remembering)).await.unwrap();
        kinds.push(stream.get_ref().1.handshake_kind().unwrap());
        Client::over(stream).await.unwrap().put("k", "v").await.unwrap();
    }
    assert_eq!(kinds, [HandshakeKind::Full, HandshakeKind::Resumed, HandshakeKind::Full]);
}
