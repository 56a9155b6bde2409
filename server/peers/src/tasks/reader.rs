//! Asks a peer for one of its streams, reads it, and asks again.

use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use tokio::time::timeout;

use crate::codec::{Decoder, Malformed, StreamKind};
use crate::dial::Connection;
use crate::peer::Peer;
use crate::refusals::{Refusal, Topic};
use crate::transport::Shared;
use crate::url::Url;
use crate::{Answer, Error, Raft, Request, admission, body, headers};

/// As in etcd.
const RETRY: Duration = Duration::from_millis(100);

pub(crate) async fn run(shared: Arc<Shared>, peer: Arc<Peer>, kind: StreamKind) {
    let Some(raft) = shared.raft().await else { return };
    let mut reader = Reader { shared: &shared, peer: &peer, raft, kind, garbled: false };
    loop {
        match peer.at_url(|url| reader.open(url)).await {
            Ok((_connection, stream)) => reader.follow(stream).await,
            Err(error) if shared.refusals.is_due(Topic::Unreached, peer.id) => {
                tracing::warn!(remote_peer_id = peer.label, %error, "failed to reach remote peer");
            }
            Err(_) => {}
        }
        // Two members whose streams fail at once must not spur each other on without a pause.
        tokio::time::sleep(RETRY / 10).await;
        let _ = timeout(RETRY, peer.appeared.notified()).await;
    }
}

struct Reader<'a> {
    shared: &'a Shared,
    peer: &'a Peer,
    raft: Arc<dyn Raft>,
    kind: StreamKind,
    /// The last stream could not be read: the next has to prove itself before the peer is called active again.
    garbled: bool,
}

impl Reader<'_> {
    async fn open(&self, url: Url) -> Result<(Connection, Incoming), Error> {
        let Reader { shared, peer, .. } = self;
        let options = &shared.options;
        let request = Request::get(format!("/raft/stream/{}/{}", self.kind.name(), shared.label))
            .header(headers::TO, &peer.label)
            .header(headers::OFFER, headers::ZSTD);
        let request = headers::introduce(request, options).to(&url)?;
        let mut connection = shared.client.dial(&url).await?;
        let response = timeout(options.read_timeout, connection.requests.send_request(request)).await??;
        if response.status() != 200 {
            return Err(shared.refused(&Answer::read(response, options.read_timeout).await?));
        }
        if let Err(refusal) = admission::check_cluster(response.headers(), options) {
            shared.refuse(peer.id, &refusal);
            return Err(Error::Broken(refusal.to_string()));
        }
        peer.set_version(headers::text(response.headers(), headers::VERSION));
        Ok((connection, response.into_body()))
    }

    async fn follow(&mut self, mut stream: Incoming) {
        let options = &self.shared.options;
        let mut decoder = Decoder::new(self.kind, options.message_bytes_max());
        let mut active = false;
        let error = loop {
            if self.kind == StreamKind::Messages && !active && !self.garbled {
                active = true;
                self.peer.activate(self.shared);
            }
            match body::next(&mut stream, options.read_timeout).await {
                Ok(Some(bytes)) => match self.take(&mut decoder, &bytes) {
                    Ok(()) => self.garbled &= decoder.is_within_frame(),
                    Err(malformed) => break malformed.into(),
                },
                Ok(None) if decoder.is_within_frame() => break Malformed::Garbled.into(),
                Ok(None) => break Error::Broken("EOF".to_owned()),
                Err(error) => break error,
            }
        };
        if active {
            self.peer.deactivate(self.shared, &error);
        }
        if let Error::Malformed(malformed) = error {
            self.garbled = true;
            self.shared.refuse(self.peer.id, &malformed.into());
        }
    }

    /// Hands on all messages that these bytes complete, at once.
    fn take(&self, decoder: &mut Decoder, bytes: &[u8]) -> Result<(), Malformed> {
        self.peer.received_bytes.inc_by(bytes.len() as u64);
        decoder.feed(bytes);
        let mut messages = Vec::new();
        while let Some(decoded) = decoder.decode().transpose() {
            let admitted = match decoded {
                Ok(message) => admission::check_message(self.shared, self.peer, message),
                Err(unknown @ Malformed::MessageKind(_)) => Err(Refusal::Malformed(unknown)),
                Err(malformed) => return Err(malformed),
            };
            match admitted {
                Ok(message) => messages.push(message),
                Err(refusal) => self.shared.refuse(self.peer.id, &refusal),
            }
        }
        if !messages.is_empty() && self.raft.deliver(messages) > 0 {
            self.shared.refuse(self.peer.id, &Refusal::Busy);
        }
        Ok(())
    }
}
