//! What the gRPC code of a rejected request means, for the rules and for the record.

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
