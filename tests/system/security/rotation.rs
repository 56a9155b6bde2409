//! Certificates, keys, the CA and the revocation list are replaced. Only the connections that they no longer admit end.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use api::etcdserverpb::{
    RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse, watch_request,
};
use cluster_tests::{Plan, eventually};
use harness::test_support::{Process, http, member_command, memory_dir, until};
use net::tls::testing::{Identity, TestCa, client_config};
use prost::Message;
use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, DEFAULT_VERSIONS, HandshakeKind, version};

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::client::{Client, Messages, RANGE, framed, tls_connect, with_timeout};

/// The number of clients that reconnect after every few calls.
const RECONNECTING_CLIENTS: usize = 6;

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

    fn member(&self) -> Process {
        let mut command = member_command(&self.path("data"));
        command.args(["--listen-client-urls", "https://127.0.0.1:0", "--client-cert-auth"]);
        for (flag, name) in [
            ("--cert-file", "server.crt"),
            ("--key-file", "server.key"),
            ("--trusted-ca-file", "ca.crt"),
            ("--client-crl-file", "crl"),
        ] {
            command.arg(flag).arg(self.path(name));
        }
        Process::start(command)
    }
}

struct Load {
    address: SocketAddr,
    /// The trusted CAs and the client certificate for new connections.
    config: Mutex<Arc<ClientConfig>>,
    rounds: [AtomicUsize; RECONNECTING_CLIENTS],
    is_stopped: AtomicBool,
}

impl Load {
    async fn connect(&self) -> Client {
        let config = Arc::clone(&self.config.lock().unwrap());
        Client::over(tls_connect(self.address, config).await.unwrap()).await.unwrap()
    }

    /// Connects, puts, gets and disconnects in a loop.
    async fn reconnect_loop(self: Arc<Load>, number: usize) {
        while !self.is_stopped.load(Ordering::SeqCst) {
            let client = self.connect().await;
            let (key, value) =
                (format!("reconnecting/{number}"), self.rounds[number].load(Ordering::SeqCst).to_string());
            client.put(&key, &value).await.unwrap();
            let range = RangeRequest { key: key.into(), ..RangeRequest::default() };
            let found: RangeResponse = client.call(RANGE, &range).await.unwrap();
            assert_eq!(found.kvs[0].value, value);
            self.rounds[number].fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Waits until each reconnecting client has finished two more rounds, so that none still uses the old
    /// configuration.
    async fn wait_for_new_connections(&self) {
        for rounds in &self.rounds {
            let now = rounds.load(Ordering::SeqCst);
            while rounds.load(Ordering::SeqCst) < now + 2 {
                assert!(!self.is_stopped.load(Ordering::SeqCst));
                tokio::task::yield_now().await;
            }
        }
    }

    async fn switch(&self, config: ClientConfig) {
        *self.config.lock().unwrap() = Arc::new(config);
        self.wait_for_new_connections().await;
    }
}

async fn watch(client: &Client) -> (Messages, h2::SendStream<bytes::Bytes>) {
    let (mut events, mut sending) = client.open("/etcdserverpb.Watch/Watch", &[]).await.unwrap();
    let create = WatchCreateRequest { key: "long-lived".into(), ..WatchCreateRequest::default() };
    let create = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    sending.send_data(framed(&create), false).unwrap();
    events.next().await.unwrap().unwrap();
    (events, sending)
}

/// Uses one connection for the whole test: puts, and a watch that must report each of them.
async fn put_and_watch(load: Arc<Load>, client: Client) {
    let (mut events, _sending) = watch(&client).await;
    while !load.is_stopped.load(Ordering::SeqCst) {
        let revision = client.put("long-lived", "v").await.unwrap();
        let seen = WatchResponse::decode(events.next().await.unwrap().unwrap()).unwrap();
        assert_eq!(seen.events[0].kv.as_ref().unwrap().mod_revision, revision);
    }
}

async fn server_certificate(load: &Load) -> CertificateDer<'static> {
    let config = Arc::clone(&load.config.lock().unwrap());
    let stream = tls_connect(load.address, config).await.unwrap();
    stream.get_ref().1.peer_certificates().unwrap()[0].clone().into_owned()
}

async fn is_served(load: &Load, trusted: &TestCa, identity: &Identity) -> bool {
    let config = client_config(&[trusted], Some(identity), DEFAULT_VERSIONS);
    let Ok(stream) = tls_connect(load.address, Arc::new(config)).await else { return false };
    match Client::over(stream).await {
        Ok(client) => client.put("guest", "v").await.is_ok(),
        Err(_) => false,
    }
}

/// The kind of the second handshake of a client that caches sessions.
async fn second_handshake(address: SocketAddr, mut config: ClientConfig) -> Option<HandshakeKind> {
    config.resumption = Resumption::in_memory_sessions(8);
    let config = Arc::new(config);
    let mut kind = None;
    for _ in 0..2 {
        let stream = tls_connect(address, Arc::clone(&config)).await.ok()?;
        kind = stream.get_ref().1.handshake_kind();
        // The session ticket arrives with the first application data.
        Client::over(stream).await.ok()?.put("k", "v").await.ok()?;
    }
    kind
}

/// Without client certificates there is nothing to verify again, so resumption is safe. With them, each connection must
/// present one.
#[tokio::test]
async fn resumes_sessions_only_without_client_certificates() {
    let (dir, ca) = (memory_dir(), TestCa::new());
    let files = Files(dir.path().to_owned());
    ca.identity("server").write(dir.path(), "server");
    fs::write(files.path("ca.crt"), ca.pem()).unwrap();
    fs::write(files.path("crl"), ca.crl(&[1])).unwrap();
    let mut open = member_command(&files.path("open"));
    open.args(["--listen-client-urls", "https://127.0.0.1:0"]);
    open.arg("--cert-file").arg(files.path("server.crt")).arg("--key-file").arg(files.path("server.key"));
    let (mut open, mut with_client_auth) = (Process::start(open), files.member());
    let (open, with_client_auth) = (open.address(), with_client_auth.address());
    let client = ca.identity("client");
    for version in [&version::TLS13, &version::TLS12] {
        let config = |identity| client_config(&[&ca], identity, &[version]);
        assert_eq!(second_handshake(open, config(None)).await, Some(HandshakeKind::Resumed), "{version:?}");
        assert_eq!(
            second_handshake(with_client_auth, config(Some(&client))).await,
            Some(HandshakeKind::Full),
            "{version:?}"
        );
    }
    // A new server certificate invalidates the old sessions.
    let mut with_session_cache = client_config(&[&ca], None, DEFAULT_VERSIONS);
    with_session_cache.resumption = Resumption::in_memory_sessions(8);
    let with_session_cache = Arc::new(with_session_cache);
    let mut kinds = Vec::new();
    for round in 0..3 {
        if round == 2 {
            ca.identity("server").write(dir.path(), "server");
        }
        let stream = tls_connect(open, Arc::clone(&with_session_cache)).await.unwrap();
        kinds.push(stream.get_ref().1.handshake_kind().unwrap());
        Client::over(stream).await.unwrap().put("k", "v").await.unwrap();
    }
    assert_eq!(kinds, [HandshakeKind::Full, HandshakeKind::Resumed, HandshakeKind::Full]);
}

#[tokio::test]
async fn a_changed_list_or_ca_file_closes_only_the_connections_that_it_no_longer_admits() {
    let (dir, kept, removed) = (memory_dir(), TestCa::new(), TestCa::new());
    let files = Files(dir.path().to_owned());
    kept.identity("server").write(dir.path(), "server");
    fs::write(files.path("ca.crt"), kept.pem() + &removed.pem()).unwrap();
    fs::write(files.path("crl"), kept.crl(&[1])).unwrap();
    let mut member = files.member();
    let address = member.address();
    let connect = async |identity: &Identity, protocol: &str| {
        let mut config = client_config(&[&kept], Some(identity), DEFAULT_VERSIONS);
        config.alpn_protocols = vec![protocol.into()];
        tls_connect(address, Arc::new(config)).await.unwrap()
    };
    let survivor = Client::over(connect(&kept.identity("survivor"), "h2").await).await.unwrap();
    let mut surviving_watch = watch(&survivor).await;

    let revoked = kept.identity_with("revoked", |params| params.serial_number = Some(7.into()));
    for (identity, file, contents) in
        [(revoked, "crl", kept.crl(&[1, 7])), (removed.identity("other"), "ca.crt", kept.pem().into_bytes())]
    {
        let client = Client::over(connect(&identity, "h2").await).await.unwrap();
        let mut lost_watch = watch(&client).await;
        let mut others = Vec::new();
        for request in [
            http::request("GET", "/version", &[("Connection", "keep-alive")], ""),
            http::request("POST", "/v3/watch", &[], r#"{"create_request":{"key":"YQ=="}}"#),
        ] {
            let mut stream = connect(&identity, "http/1.1").await;
            stream.write_all(&request).await.unwrap();
            with_timeout(stream.read_u8()).await.unwrap();
            others.push(stream);
        }
        // The member's own certificate is renewed too, and no further handshake makes it look at the files.
        kept.identity("server").write(dir.path(), "server");
        replace(&files.path(file), contents);

        lost_watch.0.next().await.unwrap_err();
        for mut stream in others {
            let _ = with_timeout(stream.read_to_end(&mut Vec::new())).await;
        }
        assert!(member.line("no longer trusted").contains(r#""connections":3"#), "{}", member.log());
        survivor.put("long-lived", "v").await.unwrap();
        surviving_watch.0.next().await.unwrap().unwrap();
    }
}

/// A member reads raft's messages from connections that it has dialed, so both directions must end.
#[tokio::test]
async fn a_revoked_peer_loses_its_connections_in_both_directions() -> anyhow::Result<()> {
    let mut cluster = Plan::of(3).peer_tls().prepare()?;
    let (ca, dir) = (TestCa::new(), cluster.dir().to_owned());
    fs::write(dir.join("ca.crt"), ca.pem())?;
    fs::write(dir.join("crl"), ca.crl(&[1]))?;
    ca.identity("peer").write(&dir, "peer");
    ca.identity_with("revoked", |params| params.serial_number = Some(7.into())).write(&dir, "revoked");
    cluster[2].set_flag(&format!("--peer-cert-file={}/revoked.crt", dir.display()));
    cluster[2].set_flag(&format!("--peer-key-file={}/revoked.key", dir.display()));
    for number in 0..2 {
        cluster[number].set_flag(&format!("--peer-crl-file={}/crl", dir.display()));
    }
    cluster.start().await?;
    for number in 0..2 {
        let has_streams = |log: String| {
            let lines = log.lines().filter(|line| line.contains("established TCP streaming connection"));
            lines.count() >= 8
        };
        until("all streams are open", async || Ok(has_streams(cluster[number].log()))).await?;
    }

    replace(&dir.join("crl"), ca.crl(&[1, 7]));
    for number in 0..2 {
        let closed = || cluster[number].log().matches("closed connections whose certificate").count();
        until("the listener and the dialer close them", async || Ok(closed() >= 2)).await?;
        cluster[number].logs("certificate serial 07 revoked").await?;
    }
    eventually("a put", async || Ok(cluster[0].client().put("later", "value").await?)).await?;
    assert_eq!(cluster[2].client().get_local("later").await?, None);
    Ok(())
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "long: run by .ci/run long"]
    async fn rotates_all_tls_files_under_load_without_a_failed_call() {
        const OLD: u64 = 7;
        let dir = memory_dir();
        let files = Files(dir.path().to_owned());
        let (old, new) = (TestCa::new(), TestCa::new());
        let [old_server, new_server] = [&old, &new].map(|ca| ca.identity("server"));
        let old_client = old.identity_with("client", |params| params.serial_number = Some(OLD.into()));
        let new_client = new.identity("client");
        old_server.write(dir.path(), "server");
        fs::write(files.path("ca.crt"), old.pem()).unwrap();
        fs::write(files.path("crl"), old.crl(&[1])).unwrap();
        let mut member = files.member();
        let load = Arc::new(Load {
            address: member.address(),
            config: Mutex::new(Arc::new(client_config(&[&old], Some(&old_client), DEFAULT_VERSIONS))),
            rounds: Default::default(),
            is_stopped: AtomicBool::new(false),
        });
        let mut clients = tokio::task::JoinSet::new();
        for number in 0..RECONNECTING_CLIENTS {
            clients.spawn(Arc::clone(&load).reconnect_loop(number));
        }
        load.wait_for_new_connections().await;

        // The member and its clients trust both CAs, and the clients have new certificates.
        replace(&files.path("ca.crt"), old.pem() + &new.pem());
        load.switch(client_config(&[&old, &new], Some(&new_client), DEFAULT_VERSIONS)).await;
        clients.spawn(put_and_watch(Arc::clone(&load), load.connect().await));
        // Certificate and key are two files. While they do not match, the member keeps using the old pair.
        replace(&files.path("server.crt"), &new_server.certificate);
        load.wait_for_new_connections().await;
        assert_eq!(
            server_certificate(&load).await,
            CertificateDer::from_pem_slice(old_server.certificate.as_bytes()).unwrap()
        );
        replace(&files.path("server.key"), &new_server.key);
        assert_eq!(
            server_certificate(&load).await,
            CertificateDer::from_pem_slice(new_server.certificate.as_bytes()).unwrap()
        );
        load.switch(client_config(&[&new], Some(&new_client), DEFAULT_VERSIONS)).await;
        // The old client certificate is revoked, and then its CA is removed.
        assert!(is_served(&load, &new, &old_client).await);
        replace(&files.path("crl"), old.crl(&[1, OLD]));
        assert!(!is_served(&load, &new, &old_client).await);
        replace(&files.path("crl"), new.crl(&[1]));
        assert!(is_served(&load, &new, &old_client).await);
        replace(&files.path("ca.crt"), new.pem());
        assert!(!is_served(&load, &new, &old_client).await);
        load.wait_for_new_connections().await;

        load.is_stopped.store(true, Ordering::SeqCst);
        while let Some(ended) = clients.join_next().await {
            ended.unwrap();
        }
    }
}
