//! Requests one of a peer's streams, reads it, and reconnects when it ends.
//!
//! Rule gone-peer: a peer is reported as gone if its streams in both directions have ended, a new dial is refused, and
//! the stream from another member has stayed open. A proxy in front of the peer ends only the streams that this member
//! has dialed, and a proxy for all members ends the streams of all, so the restart of neither looks like that.
//! Beside a witness there is no other member. The record then decides which member continues.

use std::sync::Arc;
use std::time::{Duration, Instant};

use replication::Message;
use tokio::time::timeout;

use crate::client::{Request, Response};
use crate::codec::{BlockDecoder, DecodeError, Decoder, StreamKind};
use crate::dial::Url;
use crate::error::Error;
use crate::peer::Peer;
use crate::peer::log::{self, StreamEnd};
use crate::rejection::Rejection;
use crate::shared::{self, TransportState};
use crate::stream_reader::StreamReader;
use crate::timeouts::{AdaptiveTimeout, Transfer};
use crate::{Raft, headers, lock};

/// As in etcd.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// After a working stream has ended, this many dials wait only a tenth of the interval.
const QUICK_DIALS: u32 = 3;

/// Messages from a compressed stream are delivered after this many bytes, even if the read has more.
const MAX_DELIVERY_BYTES: usize = 256 << 10;

pub(crate) async fn run(shared: Arc<TransportState>, peer: Arc<Peer>, kind: StreamKind) {
    let Some(raft) = shared.raft().await else { return };
    let mut reader = Reader {
        shared: &shared,
        peer: &peer,
        raft,
        kind,
        was_malformed: false,
        last_entry: 0,
        within_append: AdaptiveTimeout::default(),
    };
    let mut quick_dials = 0;
    loop {
        match peer.at_url(|url| reader.open(url)).await {
            Ok(stream) => {
                let opened = Instant::now();
                peer.reader_opened();
                reader.read_stream(stream).await;
                peer.reader_ended();
                quick_dials = if opened.elapsed() >= RETRY_INTERVAL { QUICK_DIALS } else { 0 };
            }
            Err(error) => {
                reader.report_if_gone(&error);
                shared::log_unreachable(&shared, &peer, &error);
            }
        }
        // Always back off a little, or two members whose streams keep failing would wake each other in a tight loop.
        tokio::time::sleep(RETRY_INTERVAL / 10).await;
        match quick_dials.checked_sub(1) {
            Some(left) => quick_dials = left,
            None => _ = timeout(RETRY_INTERVAL, peer.stream_requested.notified()).await,
        }
    }
}

struct Reader<'a> {
    shared: &'a TransportState,
    peer: &'a Peer,
    raft: Arc<dyn Raft>,
    kind: StreamKind,
    /// The last stream was malformed. The peer counts as active again only after a valid frame.
    was_malformed: bool,
    /// The index of the last entry that has arrived.
    last_entry: u64,
    /// The timeout while an append has arrived in part.
    within_append: AdaptiveTimeout,
}

impl Reader<'_> {
    fn report_if_gone(&self, error: &Error) {
        // A proxy without its backend closes the connection, or responds with one of these codes.
        let is_refused = matches!(
            error,
            Error::Dial { .. } | Error::Tls(_) | Error::Broken(_) | Error::Refused { status: 502 | 503, .. }
        );
        let closed_since = is_refused.then(|| self.peer.dial_refused()).flatten();
        let has_other_stream = |since| lock(&self.shared.membership).has_stream_since(since);
        if closed_since.is_some_and(|since| self.shared.has_witness() || has_other_stream(since)) {
            self.raft.gone(self.peer.id);
        }
    }

    async fn open(&self, url: Url) -> Result<StreamReader, Error> {
        let Reader { shared, peer, .. } = self;
        let options = &shared.options;
        let request = Request::get(format!("/raft/stream/{}/{}", self.kind.name(), shared.label))
            .header(headers::TO, &peer.label)
            .header(headers::ACCEPT_COMPRESSION, headers::ZSTD);
        let request = match shared.options.compression {
            Some(_) => request.header(headers::STREAM_COMPRESSION, headers::ZSTD),
            None => request,
        };
        let request = shared.with_identity(request);
        let wire = shared.client.dialer().connect(&url).await?;
        let mut stream = StreamReader::open(wire, &url, request, options.read_timeout).await?;
        if stream.status != 200 {
            let body = stream.read_to_end().await?;
            let response = Response { status: stream.status, body, headers: stream.headers };
            shared::stream_rejected(shared, peer, &response);
            return Err(shared.error_from(&response));
        }
        let admitted = shared::check_cluster(&stream.headers, options)
            .and_then(|()| shared::check_witness(shared, peer, &stream.headers));
        if let Err(rejection) = admitted {
            shared.record_rejection(peer.id, &rejection, Some(&stream.headers));
            return Err(Error::Broken(rejection.to_string()));
        }
        peer.set_accepts_stored_form(shared.is_own_stored_form(&stream.headers));
        Ok(stream)
    }

    async fn read_stream(&mut self, mut stream: StreamReader) {
        let options = &self.shared.options;
        let mut decoder = Decoder::new(self.kind, options.max_message_bytes());
        let mut blocks = headers::has_stream_compression(&stream.headers).then(BlockDecoder::default);
        let (mut active, mut transfer) = (false, Transfer::Idle);
        log::stream_established(self.peer, StreamEnd::Reader(self.kind));
        self.peer.set_process(self.kind, headers::text(&stream.headers, headers::PROCESS));
        let error = loop {
            if self.kind == StreamKind::Messages && !active && !self.was_malformed {
                active = true;
                self.peer.activate();
            }
            if self.kind == StreamKind::Appends {
                let is_partial =
                    decoder.is_within_frame() || blocks.as_ref().is_some_and(BlockDecoder::is_within_block);
                (transfer, stream.max_silence) = match is_partial {
                    true => (Transfer::Interrupted, self.within_append.get(options.read_timeout)),
                    false => (Transfer::Idle, options.read_timeout),
                };
            }
            match stream.next().await {
                Ok(Some(bytes)) => match self.receive(blocks.as_mut(), &mut decoder, bytes) {
                    Ok(()) => self.was_malformed &= decoder.is_within_frame(),
                    Err(malformed) => break malformed.into(),
                },
                Ok(None) if decoder.is_within_frame() => break DecodeError::Garbled.into(),
                Ok(None) if blocks.as_ref().is_some_and(BlockDecoder::is_within_block) => {
                    break DecodeError::Garbled.into();
                }
                Ok(None) => break Error::Broken("EOF".to_owned()),
                Err(error) => break error,
            }
        };
        self.within_append.on_stream_ended(self.last_entry, transfer);
        self.peer.set_process(self.kind, None);
        log::stream_ended(self.peer, StreamEnd::Reader(self.kind), &error);
        if active {
            self.peer.deactivate(&error);
        }
        if let Error::Malformed(malformed) = error {
            self.was_malformed = true;
            self.shared.record_rejection(self.peer.id, &malformed.into(), None);
        }
    }

    /// Handles the bytes of one read. `blocks` is set if the stream is compressed.
    fn receive(
        &mut self,
        blocks: Option<&mut BlockDecoder>,
        decoder: &mut Decoder,
        mut bytes: &[u8],
    ) -> Result<(), DecodeError> {
        self.peer.received_bytes.inc_by(bytes.len() as u64);
        let Some(blocks) = blocks else {
            decoder.feed(bytes);
            return self.deliver(decoder);
        };
        let mut undelivered = 0;
        while let Some(frames) = blocks.decode(&mut bytes)? {
            decoder.feed(frames);
            undelivered += frames.len();
            if undelivered >= MAX_DELIVERY_BYTES {
                undelivered = 0;
                self.deliver(decoder)?;
            }
        }
        if self.kind == StreamKind::Appends {
            self.peer.set_skips_compression(blocks.is_sender_skipping());
        }
        self.deliver(decoder)
    }

    /// Delivers all complete messages in one batch.
    fn deliver(&mut self, decoder: &mut Decoder) -> Result<(), DecodeError> {
        let mut messages = Vec::new();
        let decoded = self.decode(decoder, &mut messages);
        let last_entry = messages.iter().rev().find_map(|message| message.entries.last());
        self.last_entry = last_entry.map_or(self.last_entry, |entry| entry.index);
        if !messages.is_empty() && self.raft.deliver(messages) > 0 {
            self.shared.record_rejection(self.peer.id, &Rejection::Busy, None);
        }
        decoded
    }

    fn decode(&self, decoder: &mut Decoder, messages: &mut Vec<Message>) -> Result<(), DecodeError> {
        while let Some(decoded) = decoder.decode().transpose() {
            let admitted = match decoded {
                Ok(message) => shared::check_message(self.shared, self.peer, message),
                Err(unknown @ DecodeError::MessageKind(_)) => Err(Rejection::Malformed(unknown)),
                Err(malformed) => return Err(malformed),
            };
            match admitted {
                Ok(message) => messages.push(message),
                Err(rejection) => self.shared.record_rejection(self.peer.id, &rejection, None),
            }
        }
        Ok(())
    }
}
