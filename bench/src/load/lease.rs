//! `lease`: each client grants a lease, attaches keys, sends keep-alives, revokes it, and starts again. Each request is
//! a separate operation with its own latency.
//!
//! The client chooses the lease ids, so that it can revoke a lease even if the grant got no response. As in etcd's
//! client, all keep-alives of a connection share one stream.
//!
//! A lease must live for at least its TTL after the last grant or keep-alive was sent. An earlier expiry is a wrong
//! response. A later one is only a failure, because the load generator was late.
//!
//! All granted leases are revoked at the end, also after Ctrl-C.
//!
//! The remaining leases are revoked after the load.

use std::collections::VecDeque;
use std::time::{Duration, Instant, SystemTime};

use clap::Args;

use super::driver::{Log, OpResult, Problem, Reply, STREAM_TAG, Scenario, Step, Turn};
use super::job::Source;
use super::plan::Plan;
use super::stats::Stats;
use super::wire::{self, Field, Fields, Violation, check_read, check_write, encode};
use crate::client::{Client, Event, Events, Failure, Method, Outcome, StreamId};

/// Lease grants, keep-alives and revokes.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct LeaseLoad {
    /// The TTL of each lease in seconds. Servers grant at least two or three.
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(i64).range(2..=9_000_000_000))]
    pub(crate) ttl: i64,
    /// The number of keep-alives for each lease before it is revoked.
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    pub(crate) keep_alives: u32,
    /// The number of keys attached to each lease. The revoke deletes them.
    #[arg(long, value_name = "COUNT", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=1_000))]
    pub(crate) keys_per_lease: u32,
}

impl LeaseLoad {
    pub(super) fn details(&self) -> Vec<String> {
        let mut text = vec![format!("TTL {} s", self.ttl), format!("kept alive {} times", self.keep_alives)];
        match self.keys_per_lease {
            0 => {}
            1 => text.push("1 key per lease".to_owned()),
            keys => text.push(format!("{keys} keys per lease")),
        }
        text
    }
}

static KINDS: [&str; 4] = ["grant", "keep-alive", "revoke", "put"];
const GRANT: usize = 0;
const KEEP_ALIVE: usize = 1;
const REVOKE: usize = 2;
const PUT: usize = 3;

const EXPIRED_EARLY: Violation = "wrong response: a lease expired before its TTL";
const KEEP_ALIVE_TOO_LATE: &str = "a lease expired because its renewal was sent too late";
/// gRPC's `NotFound`.
const NOT_FOUND: u32 = 5;
/// Canceled, Unknown, DeadlineExceeded and Unavailable: the request may still have been applied.
const INDETERMINATE_CODES: [u32; 4] = [1, 2, 4, 14];

pub(super) struct Leases {
    load: LeaseLoad,
    source: Source,
    /// The id of the most recently requested lease.
    next: i64,
    clients: Vec<ClientState>,
    /// By connection.
    streams: Vec<Stream>,
    /// Leases that may exist on the server although no client holds them.
    orphans: Vec<i64>,
    /// The highest revision received so far.
    max_revision: i64,
    key: Vec<u8>,
    value: Vec<u8>,
    message: Vec<u8>,
}

/// The keep-alive stream of a connection, which is opened on first use.
#[derive(Clone, Default)]
struct Stream {
    id: Option<StreamId>,
    /// The clients that wait for a response, in request order.
    waiting: VecDeque<usize>,
}

#[derive(Clone)]
struct ClientState {
    lease: Option<Lease>,
    /// An index into [`KINDS`].
    kind: usize,
    /// The lease id in the request. `lease` is set only after the grant succeeds.
    id: i64,
    sent: Instant,
    max_revision: i64,
}

#[derive(Clone, Copy)]
struct Lease {
    id: i64,
    /// The granted TTL, in seconds.
    ttl: i64,
    /// When the last successful grant or keep-alive was sent.
    renewed: Instant,
    puts_left: u32,
    keep_alives_left: u32,
}

impl Lease {
    fn may_have_expired(&self, at: Instant) -> bool {
        at >= self.renewed + Duration::from_secs(self.ttl.unsigned_abs())
    }
}

impl Leases {
    pub(super) fn new(plan: &Plan, load: LeaseLoad, thread: usize, clients: usize) -> Leases {
        let state = ClientState { lease: None, kind: GRANT, id: 0, sent: Instant::now(), max_revision: 0 };
        Leases {
            load,
            source: plan.source(thread),
            next: first_id(thread),
            clients: vec![state; clients],
            streams: vec![Stream::default(); plan.share(thread, plan.connections)],
            orphans: Vec::new(),
            max_revision: 0,
            key: Vec::new(),
            value: Vec::new(),
            message: Vec::new(),
        }
    }

    /// The kind of a client's next request.
    fn choose(&mut self, client: usize, now: Instant) -> usize {
        match &mut self.clients[client].lease {
            None => GRANT,
            // The client was delayed for longer than the TTL.
            Some(lease) if lease.may_have_expired(now) => REVOKE,
            Some(Lease { puts_left: left @ 1.., .. }) => {
                *left -= 1;
                PUT
            }
            Some(Lease { keep_alives_left: left @ 1.., .. }) => {
                *left -= 1;
                KEEP_ALIVE
            }
            Some(_) => REVOKE,
        }
    }

    /// Checks a unary response and returns its revision.
    fn check(&mut self, client: usize, response: &[u8]) -> Result<i64, Violation> {
        let ClientState { kind, id, sent, max_revision, ref mut lease } = self.clients[client];
        match kind {
            GRANT => {
                let granted = granted(response)?;
                if granted.id != id {
                    // That lease must be revoked too.
                    self.orphans.push(granted.id);
                    return Err("wrong response: a lease was granted with a different ID than requested");
                }
                if granted.ttl < self.load.ttl {
                    self.orphans.push(id);
                    return Err("wrong response: a lease was granted with a shorter TTL than requested");
                }
                *lease = Some(Lease {
                    id,
                    ttl: granted.ttl,
                    renewed: sent,
                    puts_left: self.load.keys_per_lease,
                    keep_alives_left: self.load.keep_alives,
                });
                Ok(granted.revision)
            }
            REVOKE => {
                *lease = None;
                revision(response)
            }
            _ => check_write(wire::revision(response)?, max_revision),
        }
    }

    /// Checks a keep-alive response that has the right lease id.
    fn kept_alive(&mut self, client: usize, granted: &LeaseResponse, at: Instant) -> OpResult {
        let ClientState { sent, lease, .. } = &mut self.clients[client];
        let held = lease
            .as_mut()
            .ok_or("wrong response: a keep-alive succeeded for a lease that the client does not hold")?;
        if granted.ttl <= 0 {
            let problem = lease_not_found(held, at);
            // Revoke it at the end, in case it still exists.
            self.orphans.push(held.id);
            *lease = None;
            return Err(problem);
        }
        if granted.ttl != held.ttl {
            return Err("wrong response: a keep-alive returned a different TTL than was granted".into());
        }
        held.renewed = *sent;
        Ok(Step::Success(KEEP_ALIVE))
    }

    fn keep_alive(&mut self, grpc: &mut Client, connection: usize, client: usize) {
        self.message.clear();
        encode::number(1, self.clients[client].id.cast_unsigned(), &mut self.message);
        let Stream { id, waiting } = &mut self.streams[connection];
        let stream = *id.get_or_insert_with(|| grpc.open(connection, Method::LeaseKeepAlive, STREAM_TAG));
        waiting.push_back(client);
        grpc.send(stream, &self.message);
    }

    fn failed(&mut self, client: usize, failure: &Failure, at: Instant) -> Problem {
        let ClientState { kind, id, lease, .. } = &mut self.clients[client];
        if let Some(held) = lease.take_if(|_| matches!(failure, Failure::Status { code: NOT_FOUND, .. })) {
            return lease_not_found(&held, at);
        }
        let is_certain =
            matches!(failure, Failure::Status { code, .. } if !INDETERMINATE_CODES.contains(code));
        // The lease may or may not exist now, so no later response about it can be judged.
        if matches!(*kind, GRANT | REVOKE) && !is_certain {
            self.orphans.push(*id);
            *lease = None;
        }
        failure.into()
    }
}

/// A missing lease is a wrong response unless its TTL may have passed.
fn lease_not_found(lease: &Lease, at: Instant) -> Problem {
    if lease.may_have_expired(at) {
        Problem::Failed(Failure::Status { code: NOT_FOUND, message: KEEP_ALIVE_TOO_LATE.to_owned() })
    } else {
        Problem::Wrong(EXPIRED_EARLY)
    }
}

impl Scenario for Leases {
    fn kinds(&self) -> &'static [&'static str] {
        if self.load.keys_per_lease > 0 { &KINDS } else { &KINDS[..PUT] }
    }

    fn begin(&mut self, grpc: &mut Client, Turn { client, connection, .. }: Turn) {
        let now = Instant::now();
        let kind = self.choose(client, now);
        if kind == GRANT {
            self.next += 1;
        }
        let state = &mut self.clients[client];
        let id = state.lease.map_or(self.next, |lease| lease.id);
        *state = ClientState { lease: state.lease, kind, id, sent: now, max_revision: self.max_revision };
        let (message, number) = (&mut self.message, id.cast_unsigned());
        message.clear();
        let method = match kind {
            GRANT => {
                encode::number(1, self.load.ttl.cast_unsigned(), message);
                encode::number(2, number, message);
                Method::LeaseGrant
            }
            KEEP_ALIVE => return self.keep_alive(grpc, connection, client),
            REVOKE => {
                encode::number(1, number, message);
                Method::LeaseRevoke
            }
            _ => {
                self.source.key(&mut self.key);
                self.source.value(&self.key, &mut self.value);
                encode::put(&self.key, &self.value, message);
                encode::number(3, number, message);
                Method::Put
            }
        };
        grpc.call(connection, method, message, client as u64);
    }

    fn on_reply(&mut self, _: &mut Client, reply: Reply<'_>, _: &mut Log) -> OpResult {
        let response = reply.response.map_err(|failure| self.failed(reply.client, failure, reply.at))?;
        self.max_revision = self.check(reply.client, response)?.max(self.max_revision);
        Ok(Step::Success(self.clients[reply.client].kind))
    }

    fn on_stream(&mut self, grpc: &mut Client, event: &Event<'_>, log: &mut Log) -> Result<(), String> {
        let stream = &mut self.streams[event.connection];
        let failure = match event.outcome {
            Outcome::Message(response) => {
                let granted = granted(response);
                let id = granted.as_ref().map_or(0, |granted| granted.id);
                // The server responds in request order, so a response with an unknown id is attributed to the first
                // waiting client.
                let requested = stream.waiting.iter().position(|client| self.clients[*client].id == id);
                let Some(client) = stream.waiting.remove(requested.unwrap_or(0)) else { return Ok(()) };
                let result = match granted {
                    Ok(granted) if requested.is_some() => self.kept_alive(client, &granted, event.at),
                    Ok(_) => {
                        Err("wrong response: a keep-alive response is for a different lease than requested"
                            .into())
                    }
                    Err(why) => Err(why.into()),
                };
                log.finished.push((client, result));
                return Ok(());
            }
            Outcome::Failed(failure) => failure,
            Outcome::Ended => &Failure::Invalid("the server closed the keep-alive stream"),
            Outcome::Response(_) => unreachable!("only streams have these tags"),
        };
        for client in std::mem::take(stream).waiting {
            match failure {
                Failure::TokenReplaced => self.keep_alive(grpc, event.connection, client),
                _ => log.finished.push((client, Err(failure.into()))),
            }
        }
        Ok(())
    }

    fn needs_drain(&self) -> bool {
        true
    }

    fn close(&mut self, grpc: &mut Client, log: &mut Log) {
        self.streams.iter_mut().filter_map(|stream| stream.id.take()).for_each(|stream| grpc.finish(stream));
        let own = self.clients.iter().filter_map(|state| {
            // A grant without a response may have succeeded.
            state.lease.map(|lease| lease.id).or((state.kind == GRANT && state.id != 0).then_some(state.id))
        });
        let mut left: Vec<i64> = own.chain(self.orphans.iter().copied()).collect();
        left.sort_unstable();
        left.dedup();
        revoke(grpc, &left, &mut log.stats);
    }
}

/// A `LeaseGrantResponse` or `LeaseKeepAliveResponse`.
struct LeaseResponse {
    revision: i64,
    id: i64,
    ttl: i64,
}

fn granted(response: &[u8]) -> Result<LeaseResponse, Violation> {
    let mut granted = LeaseResponse { revision: revision(response)?, id: 0, ttl: 0 };
    let mut fields = Fields(response);
    while let Some(field) = fields.next()? {
        match field {
            (2, Field::Number(id)) => granted.id = id.cast_signed(),
            (3, Field::Number(ttl)) => granted.ttl = ttl.cast_signed(),
            _ => {}
        }
    }
    Ok(granted)
}

fn revision(response: &[u8]) -> Result<i64, Violation> {
    check_read(wire::revision(response)?, 0)
}

/// Differs between runs, to avoid the leases of a killed or concurrent run.
fn first_id(thread: usize) -> i64 {
    let nanos = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64;
    // Each of at most 256 threads gets 2^54 ids, so the result stays positive.
    let scattered = nanos.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 10;
    ((thread as u64) << 54 | scattered).cast_signed()
}

/// The limit on the whole cleanup.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_REVOKES: usize = 256;

/// No call or stream of the load has this tag. Their events may still arrive.
const REVOKE_TAG: u64 = 1 << 41;
/// The name of the counter in the results.
const REVOKED: &str = "leases revoked at the end of the load";

/// Revokes `leases` over the remaining connections, and records the failures.
fn revoke(grpc: &mut Client, leases: &[i64], stats: &mut Stats) {
    let deadline = Instant::now() + REVOKE_TIMEOUT;
    let alive: Vec<usize> = (0..grpc.connections()).filter(|one| grpc.is_alive(*one)).collect();
    let (mut events, mut message) = (Events::new(), Vec::new());
    let (mut sent, mut done, mut revoked) = (0, 0, 0);
    let mut failed = |text: &str, count: usize| {
        if count > 0 {
            stats.add_failures(&format!("not revoked at the end of the load: {text}"), count as u64);
        }
    };
    if alive.is_empty() {
        return failed("all connections were lost", leases.len());
    }
    while done < leases.len() && Instant::now() < deadline {
        while sent < leases.len() && sent - done < MAX_REVOKES {
            message.clear();
            encode::number(1, leases[sent].cast_unsigned(), &mut message);
            grpc.call(alive[sent % alive.len()], Method::LeaseRevoke, &message, REVOKE_TAG);
            sent += 1;
        }
        if let Err(error) = grpc.poll(deadline, &mut events) {
            failed(&error.to_string(), leases.len() - done);
            return;
        }
        for event in events.iter().filter(|event| event.tag == REVOKE_TAG) {
            match event.outcome {
                Outcome::Response(_) => revoked += 1,
                // The lease was never granted, or has expired.
                Outcome::Failed(Failure::Status { code: NOT_FOUND, .. }) => {}
                Outcome::Failed(failure) => failed(&failure.to_string(), 1),
                Outcome::Message(_) | Outcome::Ended => unreachable!("only unary calls are made here"),
            }
            done += 1;
        }
    }
    failed("no response", leases.len() - done);
    stats.count(REVOKED, revoked);
}
