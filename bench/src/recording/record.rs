//! `record`: saves the keys at one revision, and then every later change.
//!
//! It only reads: the calls are Authenticate, Status, MemberList, Range and Watch. A recording has no gaps. After a
//! lost connection it continues at the next revision, and it ends with an error if that revision is compacted.

use std::io::BufWriter;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse};
use api::mvccpb::KeyValue;
use bytes::Bytes;
use clap::Args;
use prost::Message;
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use server_base::output::{Content, Output};
use server_base::prefix::end_of;
use state::compression::Compression;

use super::write_change;
use crate::client::{
    Client, Credentials, Events, Failure, Method, Outcome, Servers, Target, call_unary, is_token_rejection,
    log_in,
};
use crate::error::{Error, Result};
use crate::measure::{
    Stop, check_outputs, is_stream, note, open_output, parse_duration_or_zero, print_line, units,
};
use crate::runner::POLL_INTERVAL;

const PAGE_KEYS: i64 = 200;
/// A silent watch is checked this often, because a frozen or isolated member does not close it.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long no server may be reachable before the recording ends.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// With `--prefix`, the last revision may have no event. After `--duration`, this much silence then ends the watch.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
const COMPRESSION_LEVEL: i32 = 3;
/// In the keys of Kubernetes' Secrets, whatever its `--etcd-prefix`.
const SECRETS: &[u8] = b"/secrets/";

/// `graven-bench record`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// The file to create, or - for stdout. Values of keys with /secrets/ in their name become random bytes.
    file: PathBuf,
    /// Record changes for this long; 0 saves only the keys. [default: until Ctrl-C]
    #[arg(long, value_name = "TIME", value_parser = parse_duration_or_zero)]
    duration: Option<Duration>,
    /// Begin with the keys at this past revision, and include all changes since. [default: the current revision]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..i64::MAX))]
    from_revision: Option<i64>,
    /// Record only the keys with this prefix.
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
    prefix: String,
    /// Further prefixes whose values become random bytes, separated by commas. Give those of the members' flag.
    #[arg(long, value_name = "KEYS")]
    uncompressed_prefixes: Vec<String>,
    #[command(flatten)]
    servers: Servers,
}

struct Recorder<'a> {
    arguments: &'a Arguments,
    target: Target,
    credentials: Option<Credentials>,
    stop: Stop,
    out: zstd::Encoder<'static, BufWriter<Output>>,
    /// Knows the secret prefixes.
    compression: Compression,
    random: ChaCha8Rng,
    /// The revision up to which the file is complete.
    revision: i64,
    /// The cluster of the keys. Its revisions mean nothing in another one.
    cluster_id: u64,
    keys: u64,
    changes: u64,
    /// When a server last responded.
    reached_at: Instant,
}

/// How one watch ended.
enum WatchEnd {
    Done,
    /// Another watch can continue.
    Lost(String),
}

/// # Errors
/// If the keys cannot be read completely, no file is left. A later error keeps the changes up to then.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let path = &arguments.file;
    if path.is_file() && !is_stream(path) {
        return Err(Error::Usage(format!("{} exists; give the name of a new file", path.display())));
    }
    check_outputs([("record", Some(path.as_path()))])?;
    let stop = Stop::listen()?;
    let (mut target, credentials) = (arguments.servers.target()?, arguments.servers.credentials()?);
    log_in(&mut target, credentials.as_ref())?;
    let file = open_output(path, Content::UserData)?;
    let mut out =
        zstd::Encoder::new(BufWriter::new(file), COMPRESSION_LEVEL).map_err(Error::io("write", path))?;
    out.include_checksum(true).map_err(Error::io("write", path))?;
    let mut recorder = Recorder {
        arguments,
        target,
        credentials,
        stop,
        out,
        compression: Compression::of_flags(true, &arguments.uncompressed_prefixes.join(",")),
        random: ChaCha8Rng::seed_from_u64(0),
        revision: arguments.from_revision.unwrap_or(0),
        cluster_id: 0,
        keys: 0,
        changes: 0,
        reached_at: Instant::now(),
    };
    recorder.save_keys()?;
    let first = recorder.revision;
    note(format_args!("saved {} keys at revision {first}", units::number(recorder.keys as f64)));
    let result = recorder.save_changes();
    let Recorder { out, revision, keys, changes, .. } = recorder;
    let file = out.finish().and_then(|out| Ok(out.into_inner()?));
    file.and_then(Output::complete).map_err(Error::io("write", path))?;
    print_line(format_args!(
        "{}: {} keys at revision {first}, and {} changes up to revision {revision}",
        path.display(),
        units::number(keys as f64),
        units::number(changes as f64)
    ));
    result
}

impl Recorder<'_> {
    /// The first key and the end of the recorded range.
    fn range(&self) -> (Bytes, Bytes) {
        let prefix = self.arguments.prefix.as_bytes();
        (Bytes::copy_from_slice(if prefix.is_empty() { b"\0" } else { prefix }), end_of(prefix).into())
    }

    fn save_keys(&mut self) -> Result<()> {
        let mut client = Client::connect(&self.target, 1)?;
        let (key, range_end) = self.range();
        let mut request = RangeRequest { key, range_end, limit: PAGE_KEYS, ..RangeRequest::default() };
        loop {
            self.stop.check()?;
            request.revision = self.revision;
            let page: RangeResponse = call_unary(&mut client, 0, Method::Range, &request)
                .map_err(|why| Error::Usage(format!("cannot read the keys: {why}; nothing was saved")))?;
            let header = page.header.unwrap_or_default();
            self.cluster_id = header.cluster_id;
            if self.revision == 0 {
                self.revision = header.revision;
            }
            page.kvs.iter().try_for_each(|kv| self.write(kv, Some(&kv.value)))?;
            self.keys += page.kvs.len() as u64;
            let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
            request.key = [&last.key[..], b"\0"].concat().into();
        }
    }

    fn write(&mut self, kv: &KeyValue, value: Option<&[u8]>) -> Result<()> {
        let is_secret =
            self.compression.is_secret(&kv.key) || kv.key.windows(SECRETS.len()).any(|part| part == SECRETS);
        // A member compresses no secret, so random bytes cost it the same.
        let mut random = value.filter(|_| is_secret).map(|value| vec![0; value.len()]);
        random.iter_mut().for_each(|bytes| self.random.fill_bytes(bytes));
        write_change(&mut self.out, &kv.key, random.as_deref().or(value))
            .map_err(Error::io("write", &self.arguments.file))
    }

    fn save_changes(&mut self) -> Result<()> {
        if self.arguments.duration == Some(Duration::ZERO) && self.arguments.from_revision.is_none() {
            return Ok(());
        }
        let end = self.arguments.duration.map(|duration| Instant::now() + duration);
        self.reached_at = Instant::now();
        let mut noted_at = None;
        for attempt in 0.. {
            let WatchEnd::Lost(why) = self.watch(attempt, end)? else { break };
            if noted_at.replace(self.reached_at) != Some(self.reached_at) {
                note(format_args!("{why}; reconnecting to continue after revision {}", self.revision));
            }
            if self.stop.sleep(RETRY_INTERVAL).is_err() || self.reached_at.elapsed() > RECONNECT_TIMEOUT {
                return Err(self.ended_early(&why));
            }
        }
        Ok(())
    }

    fn ended_early(&self, why: &str) -> Error {
        Error::ServerLost(format!("{why}; the recording ends early, at revision {}", self.revision))
    }

    fn connect(&self, attempt: usize) -> Result<Client> {
        let mut target = Target { token: None, ..self.target.only(attempt) };
        log_in(&mut target, self.credentials.as_ref())?;
        Client::connect(&target, 1)
    }

    /// The current revision, by a linearizable read on a client that has no watch.
    fn current_revision(&mut self, client: &mut Client) -> Result<Result<i64, Failure>> {
        let request = RangeRequest { key: self.range().0, count_only: true, ..RangeRequest::default() };
        let header = match call_unary::<RangeResponse>(client, 0, Method::Range, &request) {
            Ok(response) => response.header.unwrap_or_default(),
            Err(failure) => return Ok(Err(failure)),
        };
        if header.cluster_id != self.cluster_id || header.revision < self.revision {
            return Err(self.ended_early("the cluster was replaced or restored"));
        }
        self.reached_at = Instant::now();
        Ok(Ok(header.revision))
    }

    /// Watches on one endpoint until `end`, Ctrl-C, or the loss of the member.
    fn watch(&mut self, attempt: usize, end: Option<Instant>) -> Result<WatchEnd> {
        let (mut client, mut checks) = match (self.connect(attempt), self.connect(attempt)) {
            (Ok(client), Ok(checks)) => (client, checks),
            (Err(error), _) | (_, Err(error)) => return Ok(WatchEnd::Lost(error.to_string())),
        };
        if let Err(failure) = self.current_revision(&mut checks)? {
            return Ok(WatchEnd::Lost(failure.to_string()));
        }
        let (key, range_end) = self.range();
        let start_revision = self.revision.saturating_add(1);
        let create = WatchCreateRequest { key, range_end, start_revision, watch_id: 1, ..Default::default() };
        let stream = client.open(0, Method::Watch, 0);
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        client.send(stream, &request.encode_to_vec());
        let (mut events, mut heard_at) = (Events::new(), Instant::now());
        // The revision when the duration ended.
        let mut last_revision = None;
        while self.stop.check().is_ok() {
            let polled = client.poll(Instant::now() + POLL_INTERVAL, &mut events);
            polled.map_err(|error| Error::Wrong(format!("cannot wait for changes: {error}")))?;
            for event in events.iter() {
                heard_at = event.at;
                self.reached_at = event.at;
                let lost = match event.outcome {
                    Outcome::Message(message) => self.save_events(message)?,
                    Outcome::Failed(failure) => Some(failure.to_string()),
                    Outcome::Ended | Outcome::Response(_) => Some("the server ended the watch".to_owned()),
                };
                if let Some(why) = lost {
                    return Ok(WatchEnd::Lost(why));
                }
            }
            let is_quiet = !self.arguments.prefix.is_empty() && heard_at.elapsed() > QUIET_PERIOD;
            if last_revision.is_some_and(|last| self.revision >= last || is_quiet) {
                break;
            }
            let is_ending = last_revision.is_none() && end.is_some_and(|end| Instant::now() >= end);
            if is_ending || self.reached_at.elapsed() > CHECK_INTERVAL {
                match self.current_revision(&mut checks)? {
                    Ok(revision) if is_ending => (last_revision, heard_at) = (Some(revision), Instant::now()),
                    Ok(_) => {}
                    Err(failure) => return Ok(WatchEnd::Lost(failure.to_string())),
                }
            }
        }
        Ok(WatchEnd::Done)
    }

    /// Saves the events of a response, which has whole revisions. Returns a reason if the watch must be opened again.
    fn save_events(&mut self, message: &[u8]) -> Result<Option<String>> {
        let response =
            WatchResponse::decode(message).map_err(|_| self.ended_early("a response is malformed"))?;
        if response.compact_revision > 0 && response.cancel_reason.is_empty() {
            let why = format!("the changes before revision {} are compacted", response.compact_revision);
            return Err(self.ended_early(&why));
        }
        if response.canceled {
            let why = format!("the watch was canceled: {}", response.cancel_reason);
            let may_continue = self.credentials.is_some() && is_token_rejection(why.as_bytes());
            return if may_continue { Ok(Some(why)) } else { Err(self.ended_early(&why)) };
        }
        for event in &response.events {
            let Some(kv) = &event.kv else { return Err(self.ended_early("an event has no key")) };
            self.write(kv, (event.r#type == 0).then_some(&kv.value[..]))?;
            self.revision = kv.mod_revision;
            self.changes += 1;
        }
        Ok(None)
    }
}
