//! The remedy for each kind of symptom, whether a rule sees it in the present or the record shows it.

pub(crate) fn remedy(code: &str) -> &'static str {
    match code {
        "member-crashed" => {
            "Read the end of the member's log. If it has no error, look for the OOM killer in the kernel's log, and \
             for a failed liveness probe."
        }
        "member-restarted" => "Unless that was intended, check the service manager or the liveness probe.",
        "member-paused" => "Check its CPU limit, swapping, and pauses of its container or virtual machine.",
        "member-lagging" => {
            "This ends by itself after a restart or a snapshot. Otherwise check its disk, CPU and network."
        }
        "member-complains" => "The member's log has the full lines.",
        "keys-deleted" => {
            "Unless that was intended, `gravenctl deleted` lists the deletions and how to undo them."
        }
        "resource-leak" => {
            "A client may be leaking them. Find it with `gravenctl top`, and restart or fix it."
        }
        "disk-full" => "Remove other files from the disk, or enlarge it. The member needs no restart.",
        "leader-changes" => {
            "Unless members were restarted or `move-leader` was called, look for stalls of disks, CPU limits and \
             packet loss. --election-timeout should be ten round trips between members or more."
        }
        "disk-slow" => {
            "Look for other programs on the disk and for a limit of IOPS. `graven-disk check DIR` tests a disk, and \
             --wal-dir puts the log on a faster one."
        }
        "disk-stalled" => {
            "Check the volume, the kernel's log, and snapshots or backups of the volume. If the disk does not \
             recover, replace the member."
        }
        "slow-network" => "Check the network between these members, and their CPU limits.",
        "backup-failing" => {
            "Check --backup-key-file, and the address, the credentials and the space of --backup-url."
        }
        "next-start-fails" => {
            "The member still uses what it opened earlier. Correct that before it restarts."
        }
        "limit-rejects" => "`gravenctl limit list` shows what each limit has rejected.",
        "stuck-watcher" => {
            "The client acts on outdated data, and a compaction will cancel its watch. Restart or fix it."
        }
        "wrong-passwords" => "A client may be guessing passwords. The member's log names the user.",
        "quota-exceeded" => {
            "`gravenctl du` shows what fills the quota. Stop the writer, or raise --quota-backend-bytes."
        }
        "slow-requests" | "requests-failed" => {
            "Start with what changed at the same time. `gravenctl top` shows the load and the slow requests. If \
             nothing else changed, check the disks and the network."
        }
        _ => {
            "Unless that was intended, ask what was deployed or changed then. `gravenctl top` shows the clients."
        }
    }
}
