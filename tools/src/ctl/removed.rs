//! The commands and flags of etcdctl 3.5 and earlier, including those of its v2 API, and their replacements.

use crate::cli::removed::Removed;

const fn removed(parent: &'static str, names: &'static [&'static str], replacement: &'static str) -> Removed {
    Removed { parent, names, replacement }
}

pub(super) const REMOVED: &[Removed] = &[
    removed("snapshot", &["status"], "`gravenutl snapshot status`"),
    removed("snapshot", &["restore"], "`gravenutl snapshot restore`"),
    removed("defrag", &["--data-dir"], "`gravenutl defrag --data-dir` for a stopped member"),
    removed("", &["migrate"], "etcdctl 3.4 to convert v2 data, which Graven does not store"),
    removed("", &["backup"], "`gravenctl snapshot save`"),
    removed("", &["cluster-health"], "`gravenctl endpoint health --cluster`"),
    removed("", &["ls"], "`gravenctl get --prefix --keys-only`"),
    removed("", &["set", "update"], "`gravenctl put`"),
    removed("", &["mk"], "`gravenctl txn` with the condition `create(\"KEY\") = \"0\"`"),
    removed("", &["mkdir", "setdir", "updatedir"], "keys with a common prefix, which need no directory"),
    removed("", &["rm"], "`gravenctl del`"),
    removed("", &["rmdir"], "`gravenctl del --prefix`"),
    removed("", &["exec-watch"], "`gravenctl watch KEY -- COMMAND`"),
    removed("user", &["remove"], "`gravenctl user delete`"),
    removed("role", &["remove"], "`gravenctl role delete`"),
    removed("", &["--peers", "-C", "--endpoint"], "--endpoints"),
    removed("", &["--no-sync"], "--endpoints alone, because other members are never contacted"),
    removed("", &["--ca-file"], "--cacert"),
    removed("", &["--cert-file"], "--cert"),
    removed("", &["--key-file"], "--key"),
    removed("", &["--username", "-u"], "--user"),
    removed("", &["--timeout"], "--dial-timeout"),
    removed("", &["--total-timeout"], "--command-timeout"),
    removed("", &["--output", "-o"], "--write-out"),
    removed("", &["-D"], "--discovery-srv"),
    removed("get", &["--quorum", "-q"], "--consistency"),
    removed("get", &["--sort"], "--sort-by and --order"),
    removed("watch", &["--recursive", "-r"], "--prefix"),
    removed("watch", &["--after-index"], "--rev"),
    removed("watch", &["--forever", "-f"], "`gravenctl watch` without it, which never stops by itself"),
    removed("user grant-role", &["--roles"], "`gravenctl user grant-role USER ROLE`"),
    removed("user revoke-role", &["--roles"], "`gravenctl user revoke-role USER ROLE`"),
    removed(
        "role grant-permission",
        &["--path", "--read", "--write", "--readwrite", "--rw"],
        "`gravenctl role grant-permission ROLE read|write|readwrite KEY`",
    ),
    removed(
        "role revoke-permission",
        &["--path", "--read", "--write", "--readwrite", "--rw"],
        "`gravenctl role revoke-permission ROLE KEY`",
    ),
];
