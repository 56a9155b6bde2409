//! The `lock` command, and the distributed mutex behind it and `elect`.
//!
//! Each contender puts its own key under the name. The key with the lowest create revision owns the mutex; the others
//! wait until all older keys are deleted. If a process dies, its key is deleted when its lease expires.

use std::cell::Cell;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::pin::{Pin, pin};
use std::process::Stdio;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::lease_client::LeaseClient;
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::etcdserverpb::request_op::Request::{RequestPut, RequestRange};
use api::etcdserverpb::response_op::Response;
use api::mvccpb::event::EventType;
use bytes::Bytes;
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{Signal as Signals, SignalKind, signal};
use tokio::sync::oneshot;

use super::child;
use super::lease::keep_alive_until_gone;
use super::watch_stream::{WatchStream, WatchUpdate};
use crate::cli::{Code, Command, Exit, Flag, Invocation, Kind, Mode, write_err};
use crate::ctl::client::{CallError, Retry};
use crate::ctl::print::Output;
use crate::ctl::range::prefix_end;
use crate::ctl::session::Session;

/// In seconds. Used if the user gives no positive TTL.
pub(super) const DEFAULT_TTL: i64 = 60;

pub(super) struct LockRequest<'a> {
    pub(super) name: &'a [u8],
    pub(super) value: &'a [u8],
    pub(super) ttl: i64,
    /// The command to run while holding the mutex. If empty, the mutex is held until a signal arrives.
    pub(super) command: &'a [Vec<u8>],
    pub(super) texts: &'static Texts,
}

/// What `lock` and `elect` word differently.
pub(super) struct Texts {
    /// The environment variables that pass the key and its revision to the command.
    pub(super) variables: [&'static str; 2],
    /// The errors for an expired lease: while waiting, and while holding the mutex.
    pub(super) expired: [&'static str; 2],
    /// The error if the key is gone right after it was acquired.
    pub(super) gone: Option<&'static str>,
}

/// One process's turn at the mutex.
struct Contender<'a> {
    session: &'a Session,
    lock: &'a LockRequest<'a>,
    key: Bytes,
    stop: StopSignals,
    lease_lost: Pin<&'a mut dyn Future<Output = ()>>,
}

pub(super) fn hold(session: &Session, lock: &LockRequest<'_>) -> Result<(), Exit> {
    session.run(async {
        let mut stop = StopSignals::listen()?;
        let request = pb::LeaseGrantRequest { ttl: lock.ttl, id: 0 };
        let lease = session.client.unary(Retry::Yes, None, LeaseClient::lease_grant, &request).await?;
        let mut lease_lost = pin!(lease_lost(session, &lease));
        let key = Bytes::from([lock.name, format!("/{:x}", lease.id).as_bytes()].concat());
        let acquired = tokio::select! {
            biased;
            () = &mut lease_lost => return Err(Exit::error(lock.texts.expired[0])),
            _ = stop.next() => Err(Exit::error("context canceled")),
            acquired = acquire(session, lock, &key, lease.id) => acquired.map_err(Exit::error),
        };
        let mut own = Contender { session, lock, key, stop, lease_lost };
        let result = match acquired {
            Err(exit) => Err(exit),
            Ok(_) if lock.command.is_empty() => show_and_wait(&mut own).await,
            Ok(revision) => execute(&mut own, revision).await,
        };
        // An error of the command takes precedence over an error of the release.
        result.and(release(session, &own.key, lease.id).await.map_err(Exit::error))
    })
}

/// SIGINT and SIGTERM.
pub(super) struct StopSignals {
    interrupt: Signals,
    terminate: Signals,
}

impl StopSignals {
    pub(super) fn listen() -> Result<StopSignals, Exit> {
        let listen = |kind| signal(kind).map_err(Exit::error);
        Ok(StopSignals {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
        })
    }

    pub(super) async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.interrupt.recv() => Signal::INT,
            _ = self.terminate.recv() => Signal::TERM,
        }
    }
}

/// Keeps the lease alive. Returns when the server reports it gone, or has not responded for a whole TTL.
async fn lease_lost(session: &Session, lease: &pb::LeaseGrantResponse) {
    let after = |ttl: i64| Instant::now() + Duration::from_secs(ttl.unsigned_abs());
    let end = Cell::new(after(lease.ttl));
    let on_response = |response: pb::LeaseKeepAliveResponse| {
        end.set(after(response.ttl));
        Ok(())
    };
    let overdue = async {
        while end.get() > Instant::now() {
            tokio::time::sleep_until(end.get().into()).await;
        }
    };
    tokio::select! {
        _ = keep_alive_until_gone(session, lease.id, &on_response) => {}
        () = overdue => {}
    }
}

/// Puts the key and waits until no older key is left. Returns a revision at which the mutex was held.
async fn acquire(
    session: &Session,
    lock: &LockRequest<'_>,
    key: &Bytes,
    lease: i64,
) -> Result<i64, CallError> {
    let own = pb::RangeRequest { key: key.clone(), ..Default::default() };
    let is_absent = pb::Compare {
        key: key.clone(),
        target: CompareTarget::Create.into(),
        result: CompareResult::Equal.into(),
        target_union: Some(TargetUnion::CreateRevision(0)),
        ..Default::default()
    };
    let value = Bytes::copy_from_slice(lock.value);
    let put = pb::PutRequest { key: key.clone(), value, lease, ..Default::default() };
    let request = pb::TxnRequest {
        compare: vec![is_absent],
        success: vec![pb::RequestOp { request: Some(RequestPut(put)) }],
        // The key exists if an earlier attempt succeeded but its response was lost.
        failure: vec![pb::RequestOp { request: Some(RequestRange(own.clone())) }],
    };
    let response = session.client.unary(Retry::Yes, None, KvClient::txn, &request).await?;
    let revision = response.header.unwrap_or_default().revision;
    let known = response.responses.first().and_then(|op| match &op.response {
        Some(Response::ResponseRange(range)) => range.kvs.first().map(|kv| kv.create_revision),
        _ => None,
    });
    let created = known.unwrap_or(revision);
    let prefix = Bytes::from([lock.name, b"/"].concat());
    let mut has_waited = false;
    loop {
        let older = pb::RangeRequest {
            key: prefix.clone(),
            range_end: prefix_end(&prefix),
            limit: 1,
            sort_order: SortOrder::Descend.into(),
            sort_target: SortTarget::Create.into(),
            max_create_revision: created - 1,
            ..Default::default()
        };
        let older = session.client.unary(Retry::Yes, None, KvClient::range, &older).await?;
        let now = older.header.unwrap_or_default().revision;
        match older.kvs.into_iter().next() {
            Some(kv) => wait_for_deletion(session, kv.key, now).await?,
            None => return Ok(if has_waited { now } else { revision }),
        }
        has_waited = true;
    }
}

async fn wait_for_deletion(session: &Session, key: Bytes, revision: i64) -> Result<(), CallError> {
    let mut stream = WatchStream::of_range(&session.client, key, Bytes::new(), revision);
    loop {
        for WatchUpdate { response, end, .. } in stream.next().await {
            let is_deleted = response.events.iter().any(|event| event.r#type() == EventType::Delete);
            // After a compaction, the caller has to read the keys again.
            if is_deleted || response.compact_revision > 0 {
                return Ok(());
            }
            if let Some(why) = end {
                return Err(tonic::Status::failed_precondition(why).into());
            }
        }
    }
}

async fn show_and_wait(own: &mut Contender<'_>) -> Result<(), Exit> {
    let Contender { session, lock, key, stop, lease_lost } = own;
    let request = pb::RangeRequest { key: key.clone(), ..Default::default() };
    let response = session.client.unary(Retry::Yes, None, KvClient::range, &request).await?;
    if let (true, Some(gone)) = (response.kvs.is_empty(), lock.texts.gone) {
        return Err(Exit::error(gone));
    }
    session.print(&Output::Get(response))?;
    tokio::select! {
        _ = stop.next() => Ok(()),
        () = lease_lost => Err(Exit::error(lock.texts.expired[1])),
    }
}

/// Runs the command to completion. In native mode the command inherits stdin, and gets SIGTERM when this process does
/// or when the lease is lost. etcdctl lets it keep running.
async fn execute(own: &mut Contender<'_>, revision: i64) -> Result<(), Exit> {
    let Contender { session, lock, key, stop, lease_lost } = own;
    let is_native = session.style.mode == Mode::Native;
    let mut command = child::command(lock.command);
    if !is_native {
        command.stdin(Stdio::null());
    }
    let key = OsStr::from_bytes(key).to_owned();
    for (name, value) in lock.texts.variables.into_iter().zip([key, revision.to_string().into()]) {
        // With nested locks, etcdctl's command sees the variables of the outer lock.
        if is_native || std::env::var_os(name).is_none() {
            command.env(name, value);
        }
    }
    let name = &lock.command[0];
    let mut child = command.spawn().map_err(|error| Exit::error(child::spawn_error(name, &error)))?;
    let pid = Pid::from_child(&child);
    let (sender, mut ended) = oneshot::channel();
    std::thread::spawn(move || sender.send(child.wait()));
    let mut is_lost = false;
    let status = loop {
        tokio::select! {
            biased;
            status = &mut ended => break status.expect("the thread always sends the exit status"),
            signal = stop.next() => {
                // The terminal has already sent SIGINT to the command.
                if is_native && signal == Signal::TERM {
                    let _ = kill_process(pid, signal);
                }
            }
            () = lease_lost.as_mut(), if !is_lost => {
                is_lost = true;
                if is_native {
                    write_err(&format!("{}: ending the command\n", lock.texts.expired[1]));
                    let _ = kill_process(pid, Signal::TERM);
                }
            }
        }
    };
    let status = status.map_err(Exit::error)?;
    if is_lost && is_native {
        return Err(Exit::error(lock.texts.expired[1]));
    }
    // Go reports exit code -1 for a signal.
    let code = status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(255);
    child::failure(status).map_or(Ok(()), |why| Err(Exit::new(Code::Other(code), why)))
}

/// Deletes the key, so that the next contender need not wait for the lease to expire. etcdctl does not revoke the
/// lease, and retries forever if no endpoint responds.
async fn release(session: &Session, key: &Bytes, lease: i64) -> Result<(), CallError> {
    let is_native = session.style.mode == Mode::Native;
    let (client, deadline) = (&session.client, session.deadline().filter(|_| is_native));
    let request = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
    client.unary(Retry::Yes, deadline, KvClient::delete_range, &request).await?;
    if is_native {
        let request = pb::LeaseRevokeRequest { id: lease };
        // The lease may have expired already.
        let _ = client.unary(Retry::Yes, deadline, LeaseClient::lease_revoke, &request).await;
    }
    Ok(())
}

pub(super) static LOCK: Command = Command {
    usage: "lock <lockname> [exec-command arg1 arg2 ...]",
    short: "Acquires a named lock",
    flags: &[Flag::new("ttl", Kind::Int(10), "timeout for session")],
    ..Command::running(run)
};

const TEXTS: Texts = Texts {
    variables: ["ETCD_LOCK_KEY", "ETCD_LOCK_REV"],
    expired: ["mutex: session is expired", "session expired"],
    gone: Some("lock lost on init"),
};

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    if invocation.args.is_empty() {
        return Err(Exit::bad_args("lock takes a lock name argument and an optional command to execute"));
    }
    let session = Session::open(&mut invocation)?;
    let ttl = Some(invocation.flags.int("ttl")).filter(|ttl| *ttl > 0).unwrap_or(DEFAULT_TTL);
    let (name, command) = (&invocation.args[0], &invocation.args[1..]);
    hold(&session, &LockRequest { name, value: b"", ttl, command, texts: &TEXTS })
}
