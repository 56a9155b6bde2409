//! The `lock` command.

use super::super::exit::Exit;
use super::super::flags::{Flag, Kind};
use super::super::session::Session;
use super::super::tree::{Action, Command, Group, Invocation};
use super::mutex::{DEFAULT_TTL, LockRequest, hold};

pub(super) static LOCK: Command = Command {
    usage: "lock <lockname> [exec-command arg1 arg2 ...]",
    short: "Acquires a named lock",
    group: Some(Group::Concurrency),
    flags: &[Flag::new("ttl", Kind::Int(10), "timeout for session")],
    action: Action::Run(run),
    ..Command::EMPTY
};

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    if invocation.args.is_empty() {
        return Err(Exit::bad_args("lock takes a lock name argument and an optional command to execute"));
    }
    let session = Session::open(&mut invocation)?;
    let ttl = invocation.flags.int("ttl");
    hold(
        &session,
        &LockRequest {
            name: &invocation.args[0],
            value: b"",
            ttl: if ttl > 0 { ttl } else { DEFAULT_TTL },
            command: &invocation.args[1..],
            variables: ["ETCD_LOCK_KEY", "ETCD_LOCK_REV"],
            expired: ["mutex: session is expired", "session expired"],
            gone: Some("lock lost on init"),
        },
    )
}
