//! The `make-mirror` command: copies keys and all later changes to another cluster, until it is stopped.
//!
//! It copies the keys at one revision, then applies later revisions in order. All writes are safe to retry.
//!
//! Keys share a revision in the destination only if they changed together in the source. A Kubernetes informer resumes
//! after the last revision that it has seen, so it would miss the other keys of a revision.

use std::cell::Cell;
use std::time::Duration;

use api::etcdserverpb as pb;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::request_op::Request;
use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use bytes::Bytes;
use prost::Message;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::history::revision_of;
use super::watch_stream::{WatchStream, WatchUpdate};
use crate::cli::{Command, Exit, Flag, Flags, Invocation, Kind, Mode, switch, text_flag, write_line};
use crate::ctl::client::{CallError, Client, Retry};
use crate::ctl::concurrent::{MAX_CALLS, MAX_CALLS_BYTES, batches, try_concurrently};
use crate::ctl::password;
use crate::ctl::range::{Extent, bounds};
use crate::ctl::session::Session;
use crate::ctl::settings::{GLOBAL, Settings};

pub(super) static MAKE_MIRROR: Command = Command {
    usage: "make-mirror [options] <destination>",
    short: "Makes a mirror at the destination etcd cluster",
    flags: &[
        text_flag("prefix", "Key-value prefix to mirror"),
        Flag::new("rev", Kind::Int(0), "Specify the kv revision to start to mirror"),
        Flag::new(
            "max-txn-ops",
            Kind::Uint(128),
            "Maximum number of operations permitted in a transaction during syncing updates.",
        ),
        text_flag(
            "dest-prefix",
            "destination prefix to mirror a prefix to a different prefix in the destination cluster",
        ),
        switch("no-dest-prefix", "mirror key-values to the root of the destination cluster"),
        text_flag(
            "dest-cert",
            "Identify secure client using this TLS certificate file for the destination cluster",
        ),
        text_flag("dest-key", "Identify secure client using this TLS key file"),
        text_flag("dest-cacert", "Verify certificates of TLS enabled secure servers using this CA bundle"),
        Flag::new(
            "dest-insecure-transport",
            Kind::Bool(true),
            "Disable transport security for client connections",
        ),
        text_flag(
            "dest-user",
            "Destination username[:password] for authentication (prompt if password is not supplied)",
        ),
        text_flag(
            "dest-password",
            "Destination password for authentication (if this option is used, --user option shouldn't include password)",
        ),
    ],
    ..Command::running(run)
};

const PAGE_KEYS: i64 = 1000;
/// The maximum size of a txn, below the default request limit of a server.
const MAX_TXN_BYTES: usize = 3 << 19;
const TXN_OVERHEAD_BYTES: usize = 64 << 10;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

struct Mirror<'a> {
    session: &'a Session,
    destination: Client,
    prefix: Vec<u8>,
    destination_prefix: Vec<u8>,
    max_txn_ops: usize,
    copied: Cell<u64>,
}

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [endpoint] = invocation.arguments("make-mirror takes one destination argument")?;
    let mode = invocation.mode();
    let settings = destination(&invocation.flags, &endpoint, mode)?;
    let session = Session::open(&mut invocation)?;
    let destination = Client::new(settings)?;
    session.run(destination.authenticate(session.deadline()))?;
    let flags = &invocation.flags;
    let (prefix, destination_prefix) = (flags.text("prefix"), flags.text("dest-prefix"));
    let has_none = flags.bool("no-dest-prefix");
    if has_none && !destination_prefix.is_empty() {
        let message = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
        return Err(Exit::bad_args(message));
    }
    // The revision before the first change to mirror.
    let since = (flags.int("rev") - 1).max(0);
    // With `--rev`, etcdctl drops the prefix by mistake.
    let keeps = !has_none && (since == 0 || mode == Mode::Native);
    let destination_prefix = if keeps && destination_prefix.is_empty() { prefix } else { destination_prefix };
    let mirror = Mirror {
        session: &session,
        destination,
        prefix: prefix.into(),
        destination_prefix: destination_prefix.into(),
        max_txn_ops: usize::try_from(flags.uint("max-txn-ops")).unwrap_or(usize::MAX).max(1),
        copied: Cell::new(0),
    };
    session.run(async {
        let report = async {
            loop {
                tokio::time::sleep(PROGRESS_INTERVAL).await;
                write_line(mirror.copied.get());
            }
        };
        tokio::select! {
            end = mirror.follow(since) => end,
            () = report => Ok(()),
        }
    })
}

/// Builds the destination's settings by mapping the `--dest-*` flags to the global flags.
fn destination(flags: &Flags, endpoint: &[u8], mode: Mode) -> Result<Settings, Exit> {
    let mut global = Flags::new(&GLOBAL);
    let mut set = |name, value: &[u8]| global.set(name, value).map_err(Exit::bad_args);
    set("endpoints", endpoint)?;
    for (name, own) in [
        ("cert", "dest-cert"),
        ("key", "dest-key"),
        ("cacert", "dest-cacert"),
        ("insecure-transport", "dest-insecure-transport"),
        ("user", "dest-user"),
        ("password", "dest-password"),
        ("dial-timeout", "dial-timeout"),
        ("keepalive-time", "keepalive-time"),
        ("keepalive-timeout", "keepalive-timeout"),
        ("max-request-bytes", "max-request-bytes"),
        ("max-recv-bytes", "max-recv-bytes"),
    ] {
        let value = flags.shown(own);
        if !value.is_empty() {
            set(name, value.as_bytes())?;
        }
    }
    Settings::from_flags(&global, mode, || password::prompt("Destination Password: ", mode))
}

impl Mirror<'_> {
    /// Copies all keys if `since` is 0, then mirrors the changes after that revision. Returns only on failure.
    async fn follow(&self, mut since: i64) -> Result<(), Exit> {
        if since == 0 {
            since = self.copy().await?;
        }
        let (key, range_end) = bounds(&self.prefix, Extent::Prefix);
        let mut stream = WatchStream::of_range(&self.session.client, key, range_end, since + 1);
        loop {
            for WatchUpdate { response, end, .. } in stream.next().await {
                for changes in response.events.chunk_by(|a, b| revision_of(a) == revision_of(b)) {
                    self.store(changes).await?;
                }
                if let Some(why) = end {
                    // etcdctl reports no reason other than compaction.
                    let is_hidden = self.session.style.mode == Mode::Etcd && response.compact_revision == 0;
                    return Err(Exit::error(if is_hidden { "<nil>" } else { &why }));
                }
            }
        }
    }

    /// Copies all keys at the current revision and returns that revision.
    async fn copy(&self) -> Result<i64, CallError> {
        // A user who may read the prefix may also read this key.
        let key = if self.prefix.is_empty() { &b"foo"[..] } else { &self.prefix[..] };
        let now = pb::RangeRequest { key: Bytes::copy_from_slice(key), ..Default::default() };
        let now = self.session.client.unary(Retry::Yes, None, KvClient::range, &now).await?;
        let revision = now.header.unwrap_or_default().revision;
        let (key, range_end) = bounds(&self.prefix, Extent::Prefix);
        let mut request =
            pb::RangeRequest { key, range_end, limit: PAGE_KEYS, revision, ..Default::default() };
        loop {
            let page = self.session.client.unary(Retry::Yes, None, KvClient::range, &request).await?;
            let last = page.kvs.last().map(|kv| kv.key.clone());
            self.put_each(page.kvs).await?;
            match last {
                Some(last) if page.more => request.key = [&last[..], b"\0"].concat().into(),
                _ => return Ok(revision),
            }
        }
    }

    fn change(&self, event: &Event) -> Request {
        let kv = event.kv.clone().unwrap_or_default();
        match event.r#type() {
            EventType::Put => Request::RequestPut(self.put(kv)),
            EventType::Delete => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key: self.destination_key(&kv.key),
                ..Default::default()
            }),
        }
    }

    fn put(&self, kv: KeyValue) -> pb::PutRequest {
        pb::PutRequest { key: self.destination_key(&kv.key), value: kv.value, ..Default::default() }
    }

    /// Writes each key with a revision of its own.
    async fn put_each(&self, kvs: Vec<KeyValue>) -> Result<(), CallError> {
        let puts = kvs.into_iter().map(|kv| self.put(kv));
        for batch in batches(puts, Message::encoded_len, MAX_CALLS, MAX_CALLS_BYTES) {
            let responses = try_concurrently(&self.destination, None, KvClient::put, &batch).await;
            for (put, response) in batch.into_iter().zip(responses) {
                if response.is_none() {
                    self.send(put, KvClient::put).await?;
                }
                self.copied.set(self.copied.get() + 1);
            }
        }
        Ok(())
    }

    fn destination_key(&self, key: &[u8]) -> Bytes {
        let rest = key.strip_prefix(&self.prefix[..]).unwrap_or(key);
        [&self.destination_prefix[..], rest].concat().into()
    }

    /// Writes one revision of the source in as few txns as possible. A single operation needs no txn, so its request
    /// keeps its original size.
    async fn store(&self, changes: &[Event]) -> Result<(), CallError> {
        let requests = changes.iter().map(|event| self.change(event));
        let max_bytes = MAX_TXN_BYTES - TXN_OVERHEAD_BYTES;
        for mut batch in batches(requests, Request::encoded_len, self.max_txn_ops, max_bytes) {
            let count = batch.len() as u64;
            match batch.pop() {
                Some(Request::RequestPut(put)) if batch.is_empty() => self.send(put, KvClient::put).await?,
                Some(Request::RequestDeleteRange(delete)) if batch.is_empty() => {
                    self.send(delete, KvClient::delete_range).await?;
                }
                last => {
                    let all = batch.into_iter().chain(last);
                    let success = all.map(|request| pb::RequestOp { request: Some(request) }).collect();
                    self.send(pb::TxnRequest { success, ..Default::default() }, KvClient::txn).await?;
                }
            }
            self.copied.set(self.copied.get() + count);
        }
        Ok(())
    }

    async fn send<M: Message + Clone, T>(
        &self,
        message: M,
        method: impl AsyncFn(&mut KvClient<Channel>, tonic::Request<M>) -> Result<Response<T>, Status>,
    ) -> Result<(), CallError> {
        self.destination.check_size(&message)?;
        self.destination.unary(Retry::Yes, None, method, &message).await.map(drop)
    }
}
