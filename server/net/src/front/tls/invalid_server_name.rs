//! Handshakes with clients whose server name (SNI) is not a host name, such as `localhost:2379` from some gRPC clients.
//!
//! A listener has one certificate and does not use the name. Go accepts such names, but rustls 0.23 rejects them
//! unconditionally. So rustls gets the `ClientHello` with another type number on that extension, and skips the
//! extension as unknown. Both sides must hash and sign the same transcript, so the number is restored on the way into
//! the transcript's hash and into the check of a TLS 1.2 client's signature. The handshake thus authenticates the bytes
//! that the client has sent; any mistake here makes it fail.
//!
//! Other connections use none of this.

use std::borrow::Cow;
use std::io::{self, ErrorKind};
use std::sync::{Arc, LazyLock};

use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::{
    HandshakeKind, NamedGroup, ServerConfig, ServerConnection, SupportedCipherSuite, Tls12CipherSuite,
    Tls13CipherSuite,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::front::net::NetStream;

/// Extension types. The second is from the range for private use.
const SERVER_NAME: [u8; 2] = [0, 0];
const HIDDEN_SERVER_NAME: [u8; 2] = [0xff, 0x53];
const SUPPORTED_GROUPS: [u8; 2] = [0, 10];

const HANDSHAKE_RECORD: u8 = 22;
const RECORD_HEADER_BYTES: usize = 5;
const MAX_FRAGMENT_BYTES: usize = 1 << 14;
const CLIENT_HELLO: u8 = 1;
const MESSAGE_HEADER_BYTES: usize = 4;
/// The limit of rustls.
const MAX_MESSAGE_BYTES: usize = 1 << 16;

/// Performs the handshake. `received` has the bytes that were already read. `config` must have the cipher suites of
/// [`restoring_provider`], and a verifier that calls [`restore`].
pub(super) async fn accept(
    socket: NetStream,
    received: Vec<u8>,
    config: Arc<ServerConfig>,
) -> io::Result<TlsStream<NetStream>> {
    let connection = ServerConnection::new(Arc::clone(&config)).map_err(io::Error::other)?;
    let mut handshake = Handshake { socket, received, connection };
    handshake.pass_hello().await?;
    if handshake.connection.handshake_kind() == Some(HandshakeKind::FullWithHelloRetryRequest) {
        handshake.pass_hello().await?;
    }
    let rest = std::mem::take(&mut handshake.received);
    handshake.pass(&rest).await?;
    let Handshake { socket, connection, .. } = handshake;
    TlsAcceptor::from(config).accept_with(socket, |unused| *unused = connection).await
}

struct Handshake {
    socket: NetStream,
    /// Read from the socket, and not yet passed to rustls.
    received: Vec<u8>,
    connection: ServerConnection,
}

impl Handshake {
    /// Passes the next `ClientHello` to rustls, with the server name hidden.
    async fn pass_hello(&mut self) -> io::Result<()> {
        let mut hello = Vec::new();
        while first_message(&hello).is_none() {
            let record = self.read_record().await?;
            match &record[RECORD_HEADER_BYTES..] {
                // rustls decides whether an empty record, an alert or ChangeCipherSpec is allowed here.
                fragment if record[0] != HANDSHAKE_RECORD || fragment.is_empty() => {
                    self.pass(&record).await?
                }
                fragment if hello.len() + fragment.len() <= MAX_MESSAGE_BYTES => {
                    hello.extend_from_slice(fragment)
                }
                _ => return Err(io::Error::new(ErrorKind::InvalidData, "tls: the ClientHello is too large")),
            }
        }
        let hello = replace_extension_type(&hello, SERVER_NAME, HIDDEN_SERVER_NAME);
        for fragment in hello.chunks(MAX_FRAGMENT_BYTES) {
            let [high, low] = (fragment.len() as u16).to_be_bytes();
            self.pass(&[&[HANDSHAKE_RECORD, 3, 3, high, low], fragment].concat()).await?;
        }
        Ok(())
    }

    async fn read_record(&mut self) -> io::Result<Vec<u8>> {
        loop {
            if let Some(&[_, _, _, high, low]) = self.received.first_chunk()
                && let bytes = RECORD_HEADER_BYTES + usize::from(u16::from_be_bytes([high, low]))
                && bytes <= self.received.len()
            {
                return Ok(self.received.drain(..bytes).collect());
            }
            if self.socket.read_buf(&mut self.received).await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Passes records to rustls, and sends its response or alert.
    async fn pass(&mut self, mut records: &[u8]) -> io::Result<()> {
        while !records.is_empty() {
            if self.connection.read_tls(&mut records)? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            let processed = self.connection.process_new_packets();
            let mut response = Vec::new();
            while self.connection.wants_write() {
                self.connection.write_tls(&mut response)?;
            }
            let sent = self.socket.write_all(&response).await;
            processed.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            sent?;
        }
        Ok(())
    }
}

/// The groups that the `ClientHello` in these records offers for the key exchange. `None` unless the first record has all
/// of it.
pub(super) fn offered_groups(records: &[u8]) -> Option<Vec<NamedGroup>> {
    let hello = records.get(RECORD_HEADER_BYTES..vector_end(records, RECORD_HEADER_BYTES - 2, 2)?)?;
    // After the extension's type and its length.
    let list = extension_offset(hello, SUPPORTED_GROUPS)? + 4;
    let (groups, _) = hello.get(list + 2..vector_end(hello, list, 2)?)?.as_chunks();
    Some(groups.iter().map(|group| u16::from_be_bytes(*group).into()).collect())
}

/// Restores the server name if these handshake messages start with a `ClientHello`.
pub(super) fn restore(messages: &[u8]) -> Cow<'_, [u8]> {
    replace_extension_type(messages, HIDDEN_SERVER_NAME, SERVER_NAME)
}

fn replace_extension_type(messages: &[u8], from: [u8; 2], to: [u8; 2]) -> Cow<'_, [u8]> {
    let mut messages = Cow::from(messages);
    if let Some(offset) = extension_offset(&messages, from) {
        messages.to_mut()[offset..offset + to.len()].copy_from_slice(&to);
    }
    messages
}

/// Finds an extension in the `ClientHello` at the start of `messages`.
fn extension_offset(messages: &[u8], wanted: [u8; 2]) -> Option<usize> {
    const VERSION_AND_RANDOM_BYTES: usize = 2 + 32;
    let hello = first_message(messages).filter(|message| message[0] == CLIENT_HELLO)?;
    let session_id = MESSAGE_HEADER_BYTES + VERSION_AND_RANDOM_BYTES;
    let cipher_suites = vector_end(hello, session_id, 1)?;
    let compression_methods = vector_end(hello, cipher_suites, 2)?;
    let mut extension = vector_end(hello, compression_methods, 1)? + 2;
    while hello.get(extension..extension + 2)? != wanted {
        extension = vector_end(hello, extension + 2, 2)?;
    }
    Some(extension)
}

/// `None` if the message is incomplete.
fn first_message(messages: &[u8]) -> Option<&[u8]> {
    messages.get(..vector_end(messages, 1, 3)?)
}

/// The offset after the field at `offset`, which starts with its length in `length_bytes` bytes.
fn vector_end(bytes: &[u8], offset: usize, length_bytes: usize) -> Option<usize> {
    let length = bytes.get(offset..offset + length_bytes)?;
    Some(offset + length_bytes + length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)))
}

/// The same provider, except that its transcript hashes call [`restore`].
pub(super) fn restoring_provider(provider: &CryptoProvider) -> CryptoProvider {
    // rustls needs `'static` suites, so they are leaked once.
    static SUITES: LazyLock<Vec<SupportedCipherSuite>> =
        LazyLock::new(|| crate::tls::provider().cipher_suites.into_iter().map(restoring_suite).collect());
    let restoring =
        |suite: &SupportedCipherSuite| SUITES.iter().find(|own| own.suite() == suite.suite()).copied();
    CryptoProvider {
        cipher_suites: provider.cipher_suites.iter().filter_map(restoring).collect(),
        ..provider.clone()
    }
}

fn restoring_suite(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    let common = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(RestoringHash(common.hash_provider))),
        ..*common
    };
    match suite {
        SupportedCipherSuite::Tls12(suite) => {
            SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite {
                common: common(&suite.common),
                ..*suite
            })))
        }
        SupportedCipherSuite::Tls13(suite) => {
            SupportedCipherSuite::Tls13(Box::leak(Box::new(Tls13CipherSuite {
                common: common(&suite.common),
                ..*suite
            })))
        }
    }
}

struct RestoringHash(&'static dyn Hash);

impl Hash for RestoringHash {
    fn start(&self) -> Box<dyn Context> {
        Box::new(RestoringContext(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(data)
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

struct RestoringContext(Box<dyn Context>);

impl Context for RestoringContext {
    /// rustls adds each received message with one call.
    fn update(&mut self, data: &[u8]) {
        self.0.update(&restore(data));
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(RestoringContext(self.0.fork()))
    }

    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }
}

#[cfg(test)]
mod tests {
    use rustls::crypto::aws_lc_rs::kx_group;
    use rustls::version::{TLS12, TLS13};
    use tokio::net::UnixStream;
    use tokio_rustls::TlsConnector;

    use super::super::{ClientAuth, Endpoint, Settings, Tls, Version, base_config};
    use super::*;
    use crate::front::net::Protocols;
    use crate::tls::testing::{TestCa, client_config};

    /// The client's name is valid, because rustls sends no other. `accept` hides it all the same.
    #[tokio::test]
    async fn both_sides_agree_on_the_transcript() {
        let (dir, ca) = (tempfile::tempdir().unwrap(), TestCa::new());
        ca.identity("server").write(dir.path(), "server");
        std::fs::write(dir.path().join("ca"), ca.pem()).unwrap();
        let tls = Tls::open(Settings {
            endpoint: Endpoint::Client,
            certificate: dir.path().join("server.crt"),
            key: dir.path().join("server.key"),
            callers: Some(ClientAuth { authorities: Some(dir.path().join("ca")), ..ClientAuth::default() }),
            suites: Vec::new(),
            versions: (Version::Tls12, Version::Tls13),
        })
        .unwrap();
        let usual = tls.config_for_invalid_server_name(Protocols::EVERYTHING, &[]).unwrap();
        // The client sends no key share for this group at first.
        let p256 =
            CryptoProvider { kx_groups: vec![kx_group::SECP256R1], ..(**usual.crypto_provider()).clone() };
        let retrying =
            Arc::new(base_config(&tls.settings, p256, None, Arc::clone(&usual.cert_resolver)).unwrap());
        for (server, versions, fragment_bytes, kind) in [
            (&usual, &[&TLS12], None, HandshakeKind::Full),
            (&usual, &[&TLS13], None, HandshakeKind::Full),
            (&usual, &[&TLS13], Some(32), HandshakeKind::Full),
            (&retrying, &[&TLS13], None, HandshakeKind::FullWithHelloRetryRequest),
        ] {
            let mut client = client_config(&[&ca], Some(&ca.identity("client")), versions);
            client.max_fragment_size = fragment_bytes;
            let (near, far) = UnixStream::pair().unwrap();
            let connecting =
                TlsConnector::from(Arc::new(client)).connect("localhost".try_into().unwrap(), far);
            let accepting = accept(NetStream::Unix(near), Vec::new(), Arc::clone(server));
            let (mut client, mut server) = tokio::try_join!(connecting, accepting).unwrap();
            let connection = server.get_ref().1;
            assert_eq!((connection.handshake_kind(), connection.server_name()), (Some(kind), None));
            client.write_u8(7).await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), 7);
        }
    }

    #[test]
    fn the_offered_groups_are_read_from_a_complete_record() {
        let config = client_config(&[&TestCa::new()], None, &[&TLS13]);
        let expected: Vec<_> = config.crypto_provider().kx_groups.iter().map(|group| group.name()).collect();
        let mut client =
            rustls::ClientConnection::new(config.into(), "localhost".try_into().unwrap()).unwrap();
        let mut record = Vec::new();
        client.write_tls(&mut record).unwrap();
        assert_eq!(offered_groups(&record), Some(expected));
        (0..record.len()).for_each(|length| assert_eq!(offered_groups(&record[..length]), None));
    }

    #[test]
    fn changes_only_the_extension_type_in_a_complete_hello() {
        let extensions = [0, 10, 0, 2, 0, 0, 0, 0, 0, 1, 7];
        let body = [&[0; 34][..], &[1, 0], &[0, 2, 0, 0], &[1, 0], &[0, 11], &extensions].concat();
        let hello = [&[CLIENT_HELLO, 0, 0, body.len() as u8][..], &body].concat();
        let hide = |bytes: &[u8]| replace_extension_type(bytes, SERVER_NAME, HIDDEN_SERVER_NAME).into_owned();
        let hidden = hide(&hello);
        assert_eq!(hidden, [&hello[..hello.len() - 5], &[0xff, 0x53, 0, 1, 7]].concat());
        assert_eq!(restore(&[&hidden[..], b"next"].concat()), [&hello[..], b"next"].concat());
        for length in 0..hello.len() {
            assert_eq!(hide(&hello[..length]), hello[..length]);
            for byte in [0, 2, 0xff] {
                let mut corrupt = hello.clone();
                corrupt[length] = byte;
                assert_eq!(restore(&hide(&corrupt)), corrupt);
            }
        }
    }
}
