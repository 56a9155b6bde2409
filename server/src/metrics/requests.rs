//! How long requests take, by kind: as a whole, while they are applied, and while a range is read.
//!
//! What is a success is etcd's idea of it. A request has failed if it was not agreed on, even where what was agreed on is
//! then refused; only of a read the answer counts. An apply has failed if it was refused, but for what is compacted.

use std::time::{Duration, Instant};

use super::latencies::{self, Latencies};

macro_rules! requests {
    ($($name:ident)*) => {
        /// Kinds of requests, by their names in etcd's metrics.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Request {
            $(#[doc = concat!("`", stringify!($name), "`")] $name,)*
        }

        impl Request {
            const ALL: &[Request] = &[$(Request::$name,)*];

            fn name(self) -> &'static str {
                match self { $(Request::$name => stringify!($name),)* }
            }
        }
    };
}

// Those up to `Alarm` have their series from the start.
requests! {
    Range ReadonlyTxn Put DeleteRange Txn Compaction LeaseGrant LeaseRevoke Alarm
    LeaseCheckpoint Authenticate AuthEnable AuthDisable AuthStatus AuthUserAdd AuthUserDelete
    AuthUserChangePassword AuthUserGrantRole AuthUserGet AuthUserRevokeRole AuthRoleAdd AuthRoleGrantPermission
    AuthRoleGet AuthRoleRevokePermission AuthRoleDelete AuthUserList AuthRoleList
    ClusterVersionSet ClusterMemberAttrSet DowngradeInfoSet DowngradeVersionTest LeaseExpire ConfChange
}

const KINDS: usize = Request::ALL.len();

/// Upper bounds from 1 ms to 8.192 s.
type Whole = Latencies<1_000_000, 15>;
/// Upper bounds from 0.1 ms to 52.4288 s.
type Part = Latencies<100_000, 21>;
/// Of what has failed, and of what has not.
type BySuccess<L> = [L; 2];

/// What one thread has counted, on cache lines of its own.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct Times {
    requests: Box<PerKind<Whole>>,
    applies: Box<PerKind<Part>>,
    ranges: BySuccess<Part>,
}

struct PerKind<L>([BySuccess<L>; KINDS]);

impl<L: Default> Default for PerKind<L> {
    fn default() -> PerKind<L> {
        PerKind(std::array::from_fn(|_| BySuccess::default()))
    }
}

/// When a read was asked for, and when it was carried out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadTimes {
    pub(crate) received_at: Instant,
    pub(crate) started: Instant,
    pub(crate) ended: Instant,
}

/// For the one thread whose cells these are.
impl Times {
    /// So many requests of a kind have ended.
    pub(crate) fn request(&self, kind: Request, success: bool, took: Duration, count: u64) {
        self.requests.0[kind as usize][usize::from(success)].add(took, count);
    }

    /// A proposal was applied.
    pub(crate) fn apply(&self, kind: Request, success: bool, took: Duration) {
        self.applies.0[kind as usize][usize::from(success)].add(took, 1);
    }

    /// A range was read.
    pub(crate) fn range(&self, success: bool, took: Duration) {
        self.ranges[usize::from(success)].add(took, 1);
    }
}

/// Writes etcd's families. Each thread's are in `threads`.
pub(super) fn render(threads: &[Times], out: &mut String) {
    const APPLY: &str = "etcd_server_apply_duration_seconds";
    const RANGE: &str = "etcd_server_range_duration_seconds";
    const REQUEST: &str = "etcd_server_request_duration_seconds";
    let by_success = [(1, "true"), (0, "false")];
    latencies::head(out, APPLY, "The latency distributions of v2 apply called by backend.");
    for &kind in Request::ALL {
        for (success, word) in by_success {
            let labels = format!("op=\"{}\",success=\"{word}\",version=\"v3\",", kind.name());
            let cells = threads.iter().map(|times| &times.applies.0[kind as usize][success]);
            let applied = !matches!(kind, Request::Range | Request::ReadonlyTxn);
            latencies::series(out, APPLY, &labels, applied && is_expected(kind), cells);
        }
    }
    latencies::head(out, RANGE, "The latency distributions of txn.Range");
    for (success, word) in by_success {
        let labels = format!("success=\"{word}\",");
        latencies::series(out, RANGE, &labels, true, threads.iter().map(|times| &times.ranges[success]));
    }
    latencies::head(out, REQUEST, "Response latency distribution in seconds for each type.");
    for &kind in Request::ALL {
        for (success, word) in by_success {
            let labels = format!("success=\"{word}\",type=\"{}\",", kind.name());
            let cells = threads.iter().map(|times| &times.requests.0[kind as usize][success]);
            latencies::series(out, REQUEST, &labels, is_expected(kind), cells);
        }
    }
}

/// A rate over a series that begins with its first event misses that event.
fn is_expected(kind: Request) -> bool {
    kind as usize <= Request::Alarm as usize
}
