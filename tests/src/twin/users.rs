//! The twin run for users and roles: both servers receive the same logins, changes and requests from every user.
//!
//! First each caller sends each kind of request, then random requests follow. Responses are compared byte by byte,
//! without the ids in their headers. Tokens, sizes and times are only checked for presence. A quarter of the requests
//! goes through the gateway, whose responses are compared as JSON.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use api::authpb::Permission;
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::*;
use bytes::Bytes;
use harness::test_support::TIMEOUT;
use prost::Message;

use super::endpoint::Target;
use super::run::{Options, Report};
use super::step::*;
use crate::{SeededRng, raw};

const USERS: [&str; 6] = ["root", "ann", "bob", "cat", "dan", ""];
const ROLES: [&str; 5] = ["root", "one", "two", "three", ""];
const KEYS: [&str; 8] = ["a", "b", "b\0", "c", "d", "dd", "e", "f"];
const ENDS: [&str; 9] = ["", "", "", "b", "c", "d", "f", "g", "\0"];
/// All have a long TTL, so that none expires during the run.
const LEASES: [i64; 4] = [11, 12, 13, 14];
/// The number of sessions that are kept, over all users.
const MAX_SESSIONS: usize = 12;
/// A login that fails with [`TOO_MANY`] is retried after this delay.
const BACKOFF: Duration = Duration::from_millis(50);
const TOO_MANY: &str = "etcdserver: too many requests";

/// A login, with the token of each server.
#[derive(Clone, Debug)]
struct Session {
    name: String,
    tokens: [String; 2],
}

struct Run {
    targets: [Target; 2],
    rng: SeededRng,
    sessions: Vec<Session>,
    report: Report,
    differences: Vec<String>,
    has_planted_fault: bool,
    is_proxy: bool,
}

/// Runs to the end. The first difference is returned as an error. Both servers must be empty.
pub async fn run(options: &Options) -> anyhow::Result<Report> {
    let targets = [Target::connect(&options.reference).await?, Target::connect(&options.subject).await?];
    let (rng, report) = (SeededRng::new(options.seed), Report::default());
    let (sessions, differences, has_planted_fault) =
        (Vec::new(), Vec::new(), options.planted_fault.is_some());
    let mut run =
        Run { targets, rng, sessions, report, differences, has_planted_fault, is_proxy: options.is_proxy };
    run.begin().await.with_context(|| format!("at the beginning of seed {}", options.seed))?;
    run.verify()?;
    for number in 1..=options.requests {
        run.next().await.with_context(|| format!("request {number} of seed {}", options.seed))?;
        run.verify().with_context(|| format!("request {number} of seed {}", options.seed))?;
    }
    ensure!(run.report.errors.len() > 15, "too few requests were rejected: {:?}", run.report.errors);
    Ok(run.report)
}

impl Run {
    /// Creates users and roles of every kind, and sends each kind of request as each caller, with authentication
    /// disabled and enabled.
    async fn begin(&mut self) -> anyhow::Result<()> {
        // A reversed range is used only here, where the order of the grants is known. See `keys`.
        let every = [vec![range("c", "b")], every_kind()].concat();
        for step in &every {
            self.exchange(None, step).await?;
        }
        for step in [
            user_add("root", "root"),
            user_add("ann", "ann"),
            user_add("bob", "bob"),
            user_add("cat", "cat"),
            add("dan", "left over", true),
            auth_enable(),
            grant_role("root", "root"),
            role_add("one"),
            role_add("two"),
            role_add("root"),
            grant("one", 0, "a", "c"),
            grant("one", 0, "c", "e"),
            grant("two", 1, "b", "\0"),
            grant("two", 2, "f", ""),
            grant_role("ann", "one"),
            grant_role("bob", "two"),
            put("a", 11),
            put("e", 12),
            auth_enable(),
        ] {
            self.exchange(None, &step).await?;
        }
        for name in ["root", "ann", "bob", "cat", "dan", "nobody"] {
            self.log_in(name, name).await?;
            self.log_in(name, "wrong").await?;
        }
        self.grant_many().await?;
        let mut callers: Vec<Option<Session>> = self.sessions.iter().cloned().map(Some).collect();
        callers.insert(0, None);
        for text in ["", "x", "abcdefghijklmnop.1", "a.b.c"] {
            callers
                .push(Some(Session { name: format!("token {text:?}"), tokens: [text; 2].map(Into::into) }));
        }
        // Root comes last, because its changes affect all users.
        callers.sort_by_key(|caller| caller.as_ref().is_some_and(|caller| caller.name == "root"));
        for caller in &callers {
            for step in &every {
                self.exchange(caller.as_ref(), step).await?;
                self.exchange(caller.as_ref(), &step.clone().in_json()).await?;
            }
        }
        Ok(())
    }

    /// Grants so many permissions with equal keys that etcd's sort is no longer stable.
    async fn grant_many(&mut self) -> anyhow::Result<()> {
        let root = self.sessions.first().cloned();
        self.exchange(root.as_ref(), &role_add("many")).await?;
        for number in 0..70 {
            let (key, end) = keys(&mut self.rng);
            self.exchange(root.as_ref(), &grant("many", number % 3, key, end)).await?;
        }
        self.exchange(root.as_ref(), &role_get("many")).await.map(drop)
    }

    async fn next(&mut self) -> anyhow::Result<()> {
        if self.rng.one_in(150) {
            return self.reenable_auth().await;
        }
        if self.rng.one_in(80) || self.sessions.is_empty() {
            let name = *self.rng.pick(&USERS);
            // Usually the password that the user was created with.
            let password = if self.rng.one_in(5) { "new" } else { name };
            return self.log_in(name, password).await;
        }
        let root = self.sessions.iter().rposition(|session| session.name == "root");
        let caller = match (root, self.rng.below(5)) {
            (Some(root), 0 | 1) => Some(self.sessions[root].clone()),
            (_, 2) if self.rng.one_in(4) => None,
            _ => Some(self.rng.pick(&self.sessions).clone()),
        };
        if self.rng.one_in(60) {
            return self.run_election(caller.as_ref()).await;
        }
        let step = self.any();
        self.exchange_either_way(caller.as_ref(), step).await.map(drop)
    }

    /// Enables authentication and logs in again. By chance alone it would mostly be disabled, and most tokens invalid.
    async fn reenable_auth(&mut self) -> anyhow::Result<()> {
        for step in [user_add("root", "root"), grant_role("root", "root"), auth_enable()] {
            self.exchange(None, &step).await?;
        }
        self.sessions.drain(..self.sessions.len().saturating_sub(2));
        for name in ["ann", "bob", "root"] {
            self.log_in(name, name).await?;
        }
        Ok(())
    }

    /// A whole election from Campaign to Resign, which independent random steps would rarely complete.
    async fn run_election(&mut self, caller: Option<&Session>) -> anyhow::Result<()> {
        let lease = *self.rng.pick(&LEASES);
        let won = self.exchange_either_way(caller, campaign(lease, "one")).await?;
        if !won.is_error() {
            for step in [proclaim(lease, won.revision, "two"), observe(lease), resign(lease, won.revision)] {
                self.exchange_either_way(caller, step).await?;
            }
        }
        Ok(())
    }

    async fn exchange_either_way(&mut self, caller: Option<&Session>, step: Step) -> anyhow::Result<Summary> {
        let step = if self.rng.one_in(4) { step.in_json() } else { step };
        self.exchange(caller, &step).await
    }

    fn any(&mut self) -> Step {
        let rng = &mut self.rng;
        let (user, role) = (*rng.pick(&USERS), *rng.pick(&ROLES));
        let (key, end) = keys(rng);
        let (lease, kind) = (*rng.pick(&LEASES), rng.below(3) as i32);
        match rng.weighted(&[2, 1, 3, 1, 2, 1, 6, 3, 1, 1, 40, 8, 3, 12]) {
            0 => add(user, user, user != "root" && rng.one_in(6)),
            1 if user != "root" => user_delete(user),
            2 => grant_role(user, role),
            3 => revoke_role(user, role),
            4 => role_add(role),
            5 => role_delete(role),
            6 => grant(role, kind, key, end),
            7 => revoke(role, key, end),
            8 if user != "root" => change_password(user, if rng.one_in(2) { "new" } else { user }),
            9 => {
                if rng.one_in(3) {
                    auth_disable()
                } else {
                    auth_enable()
                }
            }
            10 => match rng.below(5) {
                0 => range(key, end),
                1 => {
                    let request = put_request(key, if rng.one_in(3) { lease } else { 0 }, rng.one_in(3));
                    step("/etcdserverpb.KV/Put", &request, Compared::Response)
                }
                2 => delete(key, end, rng.one_in(2)),
                3 => watch(key, end),
                _ => {
                    let depth = rng.below(3);
                    let txn = txn(rng, depth);
                    step("/etcdserverpb.KV/Txn", &txn, Compared::Response)
                }
            },
            11 => any_lock_or_election(rng, lease, self.report.revision),
            // Mostly deactivations, so that alarms do not last long.
            12 => alarm(if rng.one_in(10) { 1 } else { 2 }, rng.between(1, 2) as i32),
            _ => {
                let all = every_kind();
                rng.pick(&all).clone()
            }
        }
    }

    async fn log_in(&mut self, name: &str, password: &str) -> anyhow::Result<()> {
        let request = AuthenticateRequest { name: name.into(), password: password.into() };
        let sent = step("/etcdserverpb.Auth/Authenticate", &request, Compared::Success);
        let call = |at: usize| raw::call(&self.targets[at].channel, sent.path, sent.request.clone(), None);
        let mut responses = [call(0).await, call(1).await];
        // The subject limits the rate of wrong passwords.
        let by = Instant::now() + TIMEOUT;
        while Instant::now() < by && responses[1].as_ref().is_err_and(|status| status.message() == TOO_MANY) {
            tokio::time::sleep(BACKOFF).await;
            responses[1] = call(1).await;
        }
        if let [Ok(one), Ok(other)] = &responses {
            let token = |response: &Bytes| {
                AuthenticateResponse::decode(response.clone()).map(|response| response.token)
            };
            let tokens = [token(one)?, token(other)?];
            let is_well_formed = tokens.iter().all(|token| {
                token.split_once('.').is_some_and(|(letters, index)| {
                    letters.len() >= 16
                        && letters.bytes().all(|letter| letter.is_ascii_alphabetic())
                        && index.parse::<u64>().is_ok()
                })
            });
            ensure!(is_well_formed, "tokens are letters and an index: {tokens:?}");
            if self.sessions.len() == MAX_SESSIONS {
                self.sessions.remove(self.rng.below(MAX_SESSIONS));
            }
            self.sessions.push(Session { name: name.into(), tokens });
        }
        let [reference, subject] = responses;
        self.compare(None, &sent, &summarize(&sent, reference)?, summarize(&sent, subject)?);
        Ok(())
    }

    /// Returns the response of the reference.
    async fn exchange(&mut self, caller: Option<&Session>, step: &Step) -> anyhow::Result<Summary> {
        let step = if self.is_proxy { &step.in_grpc() } else { step };
        let call = |at: usize| self.targets[at].call(step, caller.map(|caller| caller.tokens[at].as_str()));
        let (reference, subject) = tokio::try_join!(call(0), call(1)).with_context(|| format!("{step:?}"))?;
        self.compare(caller, step, &reference, subject);
        Ok(reference)
    }

    fn compare(&mut self, caller: Option<&Session>, step: &Step, reference: &Summary, mut subject: Summary) {
        if self.has_planted_fault && subject.text.starts_with("PermissionDenied") {
            subject.text.push('!');
        }
        self.report.in_json += usize::from(step.is_json);
        self.report.revision = self.report.revision.max(reference.revision);
        let count = self.report.requests.entry(step.name()).or_default();
        count.0 += 1;
        let rejected = reference.is_error();
        count.1 += usize::from(rejected);
        if rejected {
            *self.report.errors.entry(reference.text.clone()).or_default() += 1;
        }
        if *reference != subject {
            let name = caller.map_or("nobody", |caller| &caller.name);
            let (path, text) = (step.path, &step.text);
            self.differences.push(format!(
                "{name} asks {path} {text}\nreference {}\n  subject {}",
                reference.text, subject.text
            ));
        }
    }

    /// Fails with all differences so far, so that those of the initial table are reported together.
    fn verify(&self) -> anyhow::Result<()> {
        match self.differences.len() {
            0 => Ok(()),
            count => bail!("{count} answers differ\n{}", self.differences.join("\n")),
        }
    }
}

/// Each kind of request at least once, ordered so that none interferes with the next.
fn every_kind() -> Vec<Step> {
    use Compared::{Keys, Response, Success, Whole};
    let none = Permission::default();
    let perm = AuthRoleGrantPermissionRequest { name: "one".into(), perm: None };
    let lease = |id: i64| LeaseTimeToLiveRequest { id, keys: true };
    let mut all = vec![
        step("/etcdserverpb.Auth/AuthStatus", &AuthStatusRequest {}, Response),
        range("a", ""),
        range("a", "b"),
        range("b", "e"),
        range("\0", "\0"),
        put("b", 0),
        put("d", 11),
        put("d", 12),
        put("f", 99),
        delete("f", "", false),
        delete("c", "d", true),
        delete("b", "\0", false),
        watch("", ""),
        watch("a", ""),
        watch("a", "\0"),
        watch("b", "d"),
        watch("\0", "\0"),
        step("/etcdserverpb.KV/Txn", &TxnRequest::default(), Response),
        step("/etcdserverpb.KV/Compact", &CompactionRequest { revision: 1 << 40, physical: false }, Response),
        step("/etcdserverpb.Cluster/MemberList", &MemberListRequest::default(), Success),
        status(),
        alarm(0, 0),
        step("/etcdserverpb.Maintenance/Alarm", &AlarmRequest { action: 1, ..Default::default() }, Response),
        step(
            "/etcdserverpb.Maintenance/Alarm",
            &AlarmRequest { action: 2, member_id: 5, alarm: 1 },
            Response,
        ),
        step("/etcdserverpb.Maintenance/Hash", &HashRequest {}, Success),
        step("/etcdserverpb.Maintenance/HashKV", &HashKvRequest { revision: 0 }, Response),
        defragment(),
        step("/grpc.health.v1.Health/Check", &api::health::HealthCheckRequest::default(), Whole),
        step("/etcdserverpb.Lease/LeaseTimeToLive", &LeaseTimeToLiveRequest { id: 11, keys: false }, Keys),
        step("/etcdserverpb.Lease/LeaseTimeToLive", &lease(11), Keys),
        step("/etcdserverpb.Lease/LeaseTimeToLive", &lease(12), Keys),
        step("/etcdserverpb.Lease/LeaseTimeToLive", &lease(99), Keys),
        step("/etcdserverpb.Lease/LeaseLeases", &LeaseLeasesRequest {}, Success),
        user_get("ann"),
        user_get("nobody"),
        user_get(""),
        role_get("one"),
        role_get("root"),
        role_get("none"),
        step("/etcdserverpb.Auth/UserList", &AuthUserListRequest {}, Response),
        step("/etcdserverpb.Auth/RoleList", &AuthRoleListRequest {}, Response),
        step("/etcdserverpb.Auth/RoleGrantPermission", &perm, Response),
        step(
            "/etcdserverpb.Auth/RoleGrantPermission",
            &AuthRoleGrantPermissionRequest { perm: Some(none), ..perm.clone() },
            Response,
        ),
        grant("none", 0, "a", ""),
        grant("one", 0, "b", "a"),
        grant("one", 0, "b", "b"),
        grant("one", 7, "b", ""),
        revoke("one", "b", ""),
        revoke("one", "x", ""),
        revoke("none", "x", ""),
        user_add("", "x"),
        add("new", "x", true),
        user_add("new", &"x".repeat(73)),
        user_delete("new"),
        user_delete("new"),
        change_password("nobody", "x"),
        change_password("dan", "x"),
        grant_role("nobody", "one"),
        grant_role("cat", "none"),
        revoke_role("cat", "one"),
        revoke_role("root", "root"),
        user_delete("root"),
        role_delete("root"),
        role_delete("none"),
        role_add("new"),
        role_add("new"),
        role_add(""),
        grant_role("cat", "new"),
        role_delete("new"),
        user_get("cat"),
    ];
    for id in LEASES {
        let grant = LeaseGrantRequest { ttl: 1_000_000, id };
        all.push(step("/etcdserverpb.Lease/LeaseGrant", &grant, Response));
        let kept = LeaseKeepAliveRequest { id };
        all.push(step("/etcdserverpb.Lease/LeaseKeepAlive", &kept, Response));
    }
    for id in [13, 99] {
        all.push(step("/etcdserverpb.Lease/LeaseRevoke", &LeaseRevokeRequest { id }, Response));
    }
    all
}

/// A key or a range, but never a reversed range: whether etcd permits that depends on the order of the grants.
fn keys(rng: &mut SeededRng) -> (&'static str, &'static str) {
    let (key, end) = (*rng.pick(&KEYS), *rng.pick(&ENDS));
    (key, if end == "\0" || end > key { end } else { "" })
}

fn txn(rng: &mut SeededRng, depth: usize) -> TxnRequest {
    let ops = |rng: &mut SeededRng| -> Vec<RequestOp> {
        let count = rng.below(3);
        (0..count).map(|_| RequestOp { request: Some(op(rng, depth)) }).collect()
    };
    let (success, failure) = (ops(rng), ops(rng));
    let compare = match rng.one_in(2) {
        true => {
            let (key, end) = keys(rng);
            vec![Compare { key: key.into(), range_end: end.into(), ..Compare::default() }]
        }
        false => Vec::new(),
    };
    TxnRequest { compare, success, failure }
}

fn op(rng: &mut SeededRng, depth: usize) -> Op {
    let (key, end) = keys(rng);
    let (key, range_end) = (Bytes::from(key), Bytes::from(end));
    match rng.below(if depth > 0 { 4 } else { 3 }) {
        0 => Op::RequestRange(RangeRequest { key, range_end, ..RangeRequest::default() }),
        1 => {
            let lease = if rng.one_in(3) { *rng.pick(&LEASES) } else { 0 };
            Op::RequestPut(PutRequest { key, lease, prev_kv: rng.one_in(3), ..PutRequest::default() })
        }
        2 => Op::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: rng.one_in(2) }),
        _ => Op::RequestTxn(txn(rng, depth - 1)),
    }
}
