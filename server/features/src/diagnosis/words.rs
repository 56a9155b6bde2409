//! The words of findings and tables: names, durations, reasons and remedies.

use base::text;
use server_base::admin_api::gravenpb::{MemberReport, ReplicaFacts, ReplicaStatusResponse};

/// A member's name, or its id if it has none.
pub fn display_name(member: &MemberReport) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() }
}

/// Adds the first capital and the final period.
pub(crate) fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    format!("{}{}.", letters.next().unwrap_or_default().to_uppercase(), letters.as_str())
}

/// A duration in one unit, with about two digits.
pub fn duration(micros: u64) -> String {
    const SECOND: u64 = 1_000_000;
    const MINUTE: u64 = 60 * SECOND;
    const HOUR: u64 = 60 * MINUTE;
    let units = [
        (48 * HOUR, 24 * HOUR, "days"),
        (2 * HOUR, HOUR, "h"),
        (2 * MINUTE, MINUTE, "min"),
        (SECOND, SECOND, "s"),
    ];
    let (_, unit, name) = units.into_iter().find(|(from, ..)| micros >= *from).unwrap_or((0, 1000, "ms"));
    let value = micros as f64 / unit as f64;
    let decimals = if value < 1.0 { 2 } else { usize::from(value < 10.0 && unit <= SECOND) };
    format!("{value:.decimals$} {name}")
}

pub(crate) fn millis(millis: u64) -> String {
    duration(millis.saturating_mul(1000))
}

/// A figure of the record, whose unit is "bytes", "us" or none.
pub(crate) fn amount(value: f64, unit: &str) -> String {
    match unit {
        "bytes" => text::byte_size(value as u64),
        "us" => duration(value as u64),
        _ if value < 10.0 && value.fract() > 0.0 => format!("{value:.1}"),
        _ => text::count(value.round() as u64),
    }
}

/// In UTC, as in the log.
pub(crate) fn time_of_day(time_ms: i64) -> String {
    let second = (time_ms / 1000).rem_euclid(24 * 3600);
    format!("{:02}:{:02}:{:02}", second / 3600, second / 60 % 60, second % 60)
}

pub(crate) fn moment(time_ms: i64, now_ms: i64) -> String {
    format!("{} UTC ({} ago)", time_of_day(time_ms), millis(now_ms.abs_diff(time_ms).max(1000)))
}

pub(crate) fn names(members: &[&MemberReport]) -> String {
    members.iter().map(|member| display_name(member)).collect::<Vec<_>>().join(", ")
}

/// The name is empty if the caller may not see it.
pub(crate) fn client(name: &str) -> String {
    if name.is_empty() { "a client".to_owned() } else { format!("the client {name}") }
}

/// The prefix is empty if the caller may not see it. Backticks are escaped, because they mark commands.
pub(crate) fn under(prefix: &[u8]) -> String {
    let quoted = text::quote(prefix).replace('`', "\\x60");
    if prefix.is_empty() { String::new() } else { format!(" under {quoted}") }
}

/// Whether `code` is one of the words of `codes`.
pub(crate) fn is_among(code: &str, codes: &str) -> bool {
    codes.split_whitespace().any(|one| one == code)
}

// What the gRPC code of a rejected request means, for the rules and for the record.

/// `doctor` calls these itself, perhaps without the permission.
pub(crate) const OWN_METHODS: [&str; 7] =
    ["Status", "MemberList", "HashKV", "Diagnose", "Examine", "Explain", "Read"];

pub(crate) fn remedy_for_rejection(method: &str, code: &str) -> Option<&'static str> {
    Some(match code {
        "PermissionDenied" => "Compare the client's keys with `gravenctl role get ROLE`.",
        "Unauthenticated" => "Check that clients log in again, and that --auth-token has the same keys.",
        "InvalidArgument" if method == "Authenticate" => "Check the client's user name and password.",
        "InvalidArgument" => {
            "Read the client's error: it may exceed --max-request-bytes or --max-txn-ops, or lack credentials."
        }
        "ResourceExhausted" => {
            "Read the client's error: it may name the request's size, the quota, the disk, overload or a limit."
        }
        "OutOfRange" if method == "LeaseGrant" => "Find the client that asks for too long a TTL.",
        "OutOfRange" => "Look for early compactions or, if the revision is a future one, for a restore.",
        "NotFound" if !method.starts_with("Member") => "Find the client whose lease has ended.",
        _ => return None,
    })
}

/// The remedy for each kind of symptom, whether a rule sees it in the present or the record shows it.
pub(crate) fn remedy(code: &str) -> &'static str {
    match code {
        "member-crashed" => "Read its log, and look for disk errors, the OOM killer or a liveness probe.",
        "member-restarted" => "Unless that was intended, ask its service manager why it ended.",
        "member-paused" => "Check for swapping, busy CPUs, and pauses of its container or virtual machine.",
        "cpu-throttled" => {
            "Raise or remove that quota: a container's CPU limit, or CPUQuota= in systemd. It may be set on a parent \
             cgroup, and be used up by other processes there."
        }
        "io-throttled" => {
            "Raise or remove that limit: io.max or blkio.throttle of the cgroup, or IOWriteIOPSMax= and the like in \
             systemd. It may be set on a parent cgroup, and be used up by other processes there."
        }
        "member-lagging" => "Unless it has just started, check its disk, CPU and network.",
        "member-complains" => "The member's log has the full lines.",
        "keys-deleted" => "`gravenctl deleted` lists the deletions and how to undo them.",
        "resource-leak" => "Unless that is intended, find the client with `gravenctl top`.",
        "disk-full" => "Remove other files from the disk, or enlarge it. The member needs no restart.",
        "leader-changes" | "election" | "leader-lost" => {
            "Unless restarts or `move-leader` explain it, look for disk stalls and packet loss. \
             --election-timeout should be ten round trips between members or more."
        }
        "disk-slow" => {
            "Look for other programs on the disk and for the volume's limit of IOPS. `graven-disk check DIR` tests a disk, and \
             --wal-dir puts the log on a faster one."
        }
        "disk-stalled" => {
            "Check the volume, the kernel's log, and snapshots or backups of the volume. If the disk does not \
             recover, replace the member."
        }
        "network-partition" => "Check firewalls, routes and peer certificates between these members.",
        "connections-lost" => "Unless a member restarted, check firewalls and proxies between them.",
        "peer-unreachable" => "Check that member's log for that time, and the network to it.",
        "clock-jumped" => "Check NTP on that machine, and whether it was suspended.",
        "handshakes-failed" => "The member's log has the address and the reason.",
        "slow-network" => "Check the network between these members.",
        "backup-failing" => "Check --backup-url, its credentials and space, and --backup-key-file.",
        "audit-failing" => "Check the space and the speed of --audit-log-path, or the reader of its pipe.",
        "next-start-fails" => "Correct that before the member restarts.",
        "limit-rejects" => "`gravenctl limit list` shows what each limit has rejected.",
        "lock-contended" => "Unless they are standbys, check the holder: the lock's oldest key.",
        "requests-unsuccessful" => {
            "Check that client for an old revision or login, late renewals or a hot key."
        }
        "stuck-watcher" => "Check that client and its network. A compaction may cancel its watch.",
        "clients-disconnected" => "Check that client's network, and its pings (--grpc-keepalive-min-time).",
        "stream-limit" => "Further calls wait in the client, so raise the flag or use more connections.",
        "unknown-path" => "Correct that client's URL or version; the v2 API is not served.",
        "wrong-passwords" => "Find the user in the log: its password is outdated, or being guessed.",
        "quota-exceeded" => "Find what filled the quota with `gravenctl du`.",
        "slow-requests" | "requests-failed" => "Check the load with `gravenctl top`, then disks and network.",
        _ => "Unless that was intended, ask what changed then; `gravenctl top` shows the clients.",
    }
}

// What a replica reports about itself, in the words that all tools use.

/// `None` unless the member is a replica.
pub fn replica_facts(status: &ReplicaStatusResponse) -> Option<ReplicaFacts> {
    status.is_replica.then_some(ReplicaFacts {
        lag_ms: status.is_staleness_known.then_some(status.staleness_ms),
        is_diverged: status.is_diverged,
        is_over_quota: status.is_over_quota,
    })
}

/// The lag for a table.
pub fn lag_text(replica: ReplicaFacts) -> String {
    replica.lag_ms.map_or_else(|| "unknown".to_owned(), millis)
}

/// The lag as a sentence, without a capital and a period.
pub fn age_of_data(replica: ReplicaFacts) -> String {
    match replica.lag_ms {
        Some(lag_ms) => format!("the replica's data is up to {} old", millis(lag_ms)),
        None => "the replica's data is of unknown age".to_owned(),
    }
}

/// Only a replica itself knows that it is one, so this includes a learner that has run before and reports nothing.
pub(crate) fn may_be_replica(member: &MemberReport) -> bool {
    member.is_learner
        && member.facts.as_ref().map_or(!member.name.is_empty(), |facts| facts.replica.is_some())
}

// Why writes wait or get `too many requests`, in the words that the log, the metrics and the findings share.

/// The stage that does not keep up with the writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overload {
    /// Too many changes are in memory.
    Checkpoint,
    /// The history has grown too much during a compaction.
    Compaction,
    /// Too many committed entries are not applied.
    Apply,
    /// Too many proposals are pending.
    #[default]
    Log,
}

impl Overload {
    /// In the order of their values.
    pub const ALL: [Overload; 4] = [Self::Checkpoint, Self::Compaction, Self::Apply, Self::Log];

    /// The `method` of the `FailedRequests` whose `code` is a [label](Self::label).
    pub const METHOD: &str = "overload";

    /// The label `cause` of the metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::Checkpoint => "checkpoint",
            Self::Compaction => "compaction",
            Self::Apply => "apply",
            Self::Log => "log",
        }
    }

    /// Whether `graven_refused_for_memory_total` counts it too.
    pub fn is_of_database(self) -> bool {
        matches!(self, Self::Checkpoint | Self::Compaction)
    }

    /// A part of a sentence.
    pub fn summary(self) -> &'static str {
        match self {
            Self::Checkpoint => "checkpoints do not keep up",
            Self::Compaction => "a compaction does not keep up",
            Self::Apply => "committed entries are not applied fast enough",
            Self::Log => "too many writes are in flight",
        }
    }

    /// What an operator does.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Checkpoint => {
                "Use a faster disk for the database, or more CPU time for compression. For small values, raise --checkpoint-bytes if there is memory for it."
            }
            Self::Compaction => {
                "Limit the writes with `gravenctl limit`, or give the database a faster disk or more CPU time."
            }
            Self::Apply => {
                "Find expensive writes with `gravenctl top`, or give the member more CPU time and page cache."
            }
            Self::Log => "Check the log's disk and the links to the peers, or send fewer writes at a time.",
        }
    }
}
