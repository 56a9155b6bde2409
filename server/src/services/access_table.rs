//! Which RPC and which HTTP path a member serves in which state, and to whom. It rejects all that is not listed here.
//!
//! A voter or a replica that has started serves every row. It does so also without a leader, under an alarm and while it
//! stops: its handlers then fail what cannot be done. Each other state has a bit in [`States`], and a row lists the
//! states that serve it too. A member that is in several states serves what all of them serve.
//!
//! A member that has not completed its start may not know yet that authentication is on. So list a row for such a state
//! only if anybody may see its response. `simulation/tests/admission.rs` compares each state with the leader.

use base::mutants::fault;
use net::front::grpc::{self, Call, Metadata, Method, Status};
use state::auth::Access;

use crate::Member;
use crate::member::{LEARNER_NOT_READY, NOT_PROPOSED, StartPhase, Unavailable, WAITS_FOR_PEER};

/// A set of the states in which a member serves less than a voter.
#[derive(Clone, Copy, PartialEq, Eq)]
struct States(u8);

const NO_OTHER: States = States(0);
const STARTING: States = States(1);
const RECEIVES_SNAPSHOT: States = States(1 << 1);
const WAITS_TO_ENABLE_AUTH: States = States(1 << 2);
const WAITING_FOR_PEER: States = States(1 << 3);
/// A learner without `--replica`, for a client that expects a learner of etcd.
const ETCD_LEARNER: States = States(1 << 4);
/// The same, for a client that sends `graven-learner: true`.
const GRAVEN_LEARNER: States = States(1 << 5);
/// A replica whose hash differs from the leader's.
const DIVERGED: States = States(1 << 6);

const LEARNER: States = ETCD_LEARNER.and(GRAVEN_LEARNER);
/// For calls that return no key or value.
const STARTED: States = LEARNER.and(DIVERGED);
/// For calls with which an operator decides whether to force a member. A waiting member names no prefix or client.
const DIAGNOSIS: States = STARTED.and(WAITING_FOR_PEER);
/// For calls that show no more than `/metrics` does.
const STATUS: States = DIAGNOSIS.and(WAITS_TO_ENABLE_AUTH).and(RECEIVES_SNAPSHOT);
const ALWAYS: States = STATUS.and(STARTING);

/// Who may call a method while authentication is on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Callers {
    Anybody,
    /// A caller without a token, or with a valid one.
    Guests,
    Users,
    Root,
    /// It depends on the keys, the lease or the name in the request. The router derives the permission from those.
    ByRequest,
}

/// The row of one of etcd's methods.
fn etcd_row(method: Method) -> (States, Callers) {
    use Callers::*;
    use Method::*;
    match method {
        // A learner's handler rejects a linearizable range.
        Range => (LEARNER, ByRequest),
        RangeStream | Put | DeleteRange | Txn | Watch => (NO_OTHER, ByRequest),
        Compact => (NO_OTHER, Root),

        LeaseGrant => (NO_OTHER, Users),
        LeaseRevoke | LeaseKeepAlive | LeaseTimeToLive | LeaseLeases => (NO_OTHER, ByRequest),
        Lock | Unlock | Campaign | Proclaim | Leader | Observe | Resign => (NO_OTHER, ByRequest),

        MemberList => (WAITING_FOR_PEER.and(DIVERGED), Users),
        MemberAdd | MemberRemove | MemberUpdate | MemberPromote => (NO_OTHER, Root),

        Method::Status => (STATUS, Users),
        Alarm => (NO_OTHER, ByRequest),
        Snapshot => (LEARNER, Root),
        Defragment | Hash | HashKv => (GRAVEN_LEARNER.and(DIVERGED), Root),
        MoveLeader | Downgrade => (NO_OTHER, Root),

        Authenticate => (NO_OTHER, Anybody),
        AuthStatus => (NO_OTHER, Guests),
        UserGet | RoleGet => (NO_OTHER, ByRequest),
        AuthEnable | AuthDisable => (NO_OTHER, Root),
        UserAdd | UserList | UserDelete | UserChangePassword | UserGrantRole | UserRevokeRole => {
            (NO_OTHER, Root)
        }
        RoleAdd | RoleList | RoleDelete | RoleGrantPermission | RoleRevokePermission => (NO_OTHER, Root),

        HealthCheck | HealthList | HealthWatch => (STARTED, Anybody),
    }
}

/// The rows of Graven's own methods, by their paths after `/gravenpb.`.
const OWN_ROWS: &[(&str, States, Callers)] = &[
    ("About/Version", STATUS, Callers::Users),
    ("Replica/Status", STATUS, Callers::Users),
    // Until authentication is on, the handler hides the witness's URL and errors.
    ("Witness/Status", DIAGNOSIS.and(WAITS_TO_ENABLE_AUTH), Callers::Users),
    ("Witness/Failover", DIAGNOSIS.and(WAITS_TO_ENABLE_AUTH), Callers::Users),
    ("Witness/Add", STARTED, Callers::Root),
    ("Witness/Remove", STARTED, Callers::Root),
    ("Doctor/Diagnose", DIAGNOSIS, Callers::Users),
    ("Doctor/Examine", DIAGNOSIS, Callers::Users),
    ("Doctor/Explain", DIAGNOSIS, Callers::Users),
    ("Recorder/Read", DIAGNOSIS, Callers::Users),
    // `gravenctl console`, which shows the findings, starts only if this call succeeds.
    ("Usage/RevisionTimes", DIAGNOSIS, Callers::Users),
    ("Usage/Space", STARTED, Callers::Users),
    ("Usage/Traffic", STARTED, Callers::Users),
    ("Usage/SlowRequests", STARTED, Callers::Users),
    ("Usage/Clients", STARTED, Callers::Root),
    ("Keys/Search", LEARNER, Callers::Users),
    ("Keys/Changes", LEARNER, Callers::Users),
    ("Keys/Deletions", LEARNER, Callers::Users),
    ("Keys/History", LEARNER, Callers::ByRequest),
    ("Kubernetes/Decode", STARTED, Callers::Users),
    ("Limits/Set", STARTED, Callers::Root),
    ("Limits/SetExpiring", STARTED, Callers::Root),
    ("Limits/Remove", STARTED, Callers::Root),
    ("Limits/List", STARTED, Callers::Root),
    ("Limits/Expiries", STARTED, Callers::Root),
    ("Limits/DryRun", STARTED, Callers::Root),
];

/// What a plain HTTP request asks for. Such a request has no credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Page {
    Metrics,
    Probe,
    Version,
    DebugVars,
    /// The files of the console. Its calls are RPCs.
    Console,
    /// The redirects and errors of the JSON gateway. Its calls are RPCs.
    Gateway,
    Unknown,
}

/// Each path includes those below it.
pub(crate) const PAGES: &[(&str, Page)] = &[
    ("/metrics", Page::Metrics),
    ("/health", Page::Probe),
    ("/livez", Page::Probe),
    ("/readyz", Page::Probe),
    ("/version", Page::Version),
    ("/debug/vars", Page::DebugVars),
    ("/console", Page::Console),
    ("/v3", Page::Gateway),
    ("/v3beta", Page::Gateway),
];

/// Who may request a page.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Visitors {
    OfBothPorts,
    OfClientPort,
    /// Those of the client port, and only while authentication is off.
    WithoutAuth,
}

fn page_row(page: Page) -> (States, Visitors) {
    match page {
        Page::Metrics | Page::Probe => (ALWAYS, Visitors::OfBothPorts),
        Page::Version => (ALWAYS, Visitors::OfClientPort),
        // It shows the command line.
        Page::DebugVars => (STARTED, Visitors::WithoutAuth),
        Page::Console | Page::Gateway | Page::Unknown => {
            (DIAGNOSIS.and(WAITS_TO_ENABLE_AUTH), Visitors::OfClientPort)
        }
    }
}

/// Fails if the member does not serve the call's method in its current state.
#[inline]
pub(super) fn check_state(member: &Member, call: &Call<'_>) -> Result<(), Status> {
    fault!(
        AdmissionFault::StreamsIgnoreState,
        if call.method.runs_as_stream() {
            return Ok(());
        }
    );
    fault!(
        AdmissionFault::GatewayIgnoresState,
        if call.metadata.from_gateway && !call.metadata.from_console {
            return Ok(());
        }
    );
    fault!(
        AdmissionFault::ConsoleIgnoresState,
        if call.metadata.from_console {
            return Ok(());
        }
    );
    let current = States::of(member, call.metadata);
    if current == NO_OTHER && call.metadata.extension().is_none() {
        return Ok(());
    }
    check_row(current, call)
}

fn check_row(current: States, call: &Call<'_>) -> Result<(), Status> {
    let own_name = call.metadata.extension().map(own_name);
    let Some((served, _)) = row(call.method, call.metadata.extension()) else {
        let (service, method) = own_name.and_then(|name| name.split_once('/')).unwrap_or_default();
        return Err(Status::unknown_method(service, method));
    };
    let rejects = |state: States| current.without(served).has_any(state);
    if rejects(RECEIVES_SNAPSHOT) && served.has_any(ETCD_LEARNER) {
        Err(LEARNER_NOT_READY)
    } else if rejects(RECEIVES_SNAPSHOT) {
        Err(grpc::NOT_SUPPORTED_FOR_LEARNER)
    } else if rejects(WAITING_FOR_PEER.and(WAITS_TO_ENABLE_AUTH)) && own_name.is_some() {
        Err(WAITS_FOR_PEER)
    } else if rejects(LEARNER) {
        Err(grpc::NOT_SUPPORTED_FOR_LEARNER)
    } else if rejects(DIVERGED) {
        Err(Unavailable::Diverged.status())
    } else if rejects(ALWAYS) {
        Err(NOT_PROPOSED)
    } else {
        Ok(())
    }
}

/// The permission that every request of the method needs. Root's, if the table does not know it.
pub(super) fn listed_access(method: Method, extension: Option<&str>) -> Access<'static> {
    match row(method, extension).map(|(_, callers)| callers) {
        Some(Callers::Anybody) => Access::Open,
        Some(Callers::Guests) => Access::Guest,
        Some(Callers::Users) => Access::Identity,
        Some(Callers::Root | Callers::ByRequest) | None => Access::Admin,
    }
}

fn row(method: Method, extension: Option<&str>) -> Option<(States, Callers)> {
    let Some(path) = extension else { return Some(etcd_row(method)) };
    let &(_, states, callers) = OWN_ROWS.iter().find(|(name, ..)| *name == own_name(path))?;
    Some((states, callers))
}

fn own_name(path: &str) -> &str {
    path.strip_prefix("/gravenpb.").unwrap_or(path)
}

impl Page {
    pub(super) fn of(path: &str) -> Page {
        let is_below =
            |top: &str| path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        PAGES.iter().find(|(top, _)| is_below(top)).map_or(Page::Unknown, |(_, page)| *page)
    }

    pub(super) fn visitors(self) -> Visitors {
        page_row(self).1
    }

    /// Fails if the member does not serve the page in its current state.
    pub(super) fn check_state(self, member: &Member) -> Result<(), Status> {
        fault!(AdmissionFault::PagesIgnoreState, return Ok(()));
        let rejecting = States::of(member, &Metadata::default()).without(page_row(self).0);
        match rejecting {
            NO_OTHER => Ok(()),
            _ if rejecting.has_any(RECEIVES_SNAPSHOT) => Err(LEARNER_NOT_READY),
            _ if rejecting.has_any(STARTING) => Err(NOT_PROPOSED),
            _ => Err(WAITS_FOR_PEER),
        }
    }
}

impl States {
    /// Takes no lock.
    #[inline]
    fn of(member: &Member, metadata: &Metadata) -> States {
        let start = match member.health.availability.start_phase() {
            StartPhase::Serving => NO_OTHER,
            StartPhase::Starting => STARTING,
            StartPhase::ReceivesSnapshot => RECEIVES_SNAPSHOT,
            StartPhase::WaitsForPeer => WAITING_FOR_PEER,
            StartPhase::WaitsToEnableAuth => WAITS_TO_ENABLE_AUTH,
        };
        let role = match member.is_plain_learner() {
            false => NO_OTHER,
            true if metadata.accepts_learner => GRAVEN_LEARNER,
            true => ETCD_LEARNER,
        };
        let data = if member.is_diverged() { DIVERGED } else { NO_OTHER };
        start.and(role).and(data)
    }

    const fn and(self, other: States) -> States {
        States(self.0 | other.0)
    }

    fn without(self, other: States) -> States {
        States(self.0 & !other.0)
    }

    fn has_any(self, other: States) -> bool {
        self.0 & other.0 != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_own_method_has_exactly_one_row() {
        let mut listed: Vec<_> = OWN_ROWS.iter().map(|(name, ..)| *name).collect();
        let mut declared: Vec<_> =
            server_base::admin_api::calls().iter().map(|call| own_name(call.path)).collect();
        listed.sort_unstable();
        declared.sort_unstable();
        assert_eq!(listed, declared);
    }

    #[test]
    fn a_path_includes_only_those_below_it() {
        let pages = ["/readyz", "/readyz/witness", "/readyzz", "/debug", "", "/v3beta/kv"].map(Page::of);
        assert_eq!(
            pages,
            [Page::Probe, Page::Probe, Page::Unknown, Page::Unknown, Page::Unknown, Page::Gateway]
        );
    }
}
