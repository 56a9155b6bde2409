//! The commands of `gravenctl`, one file per command or command group.

/// A command of etcdctl that only lists its subcommands.
macro_rules! overview {
    ($name:literal, $about:literal, $group:expr, $subcommands:expr) => {
        Command {
            usage: $name,
            short: concat!($about, ". Use `{ctl} ", $name, " --help` to see subcommands"),
            long: $about,
            group: Some($group),
            subcommands: $subcommands,
            ..Command::EMPTY
        }
    };
}

mod alarm;
mod auth;
mod backup_log;
mod changes;
mod check;
mod child;
mod compaction;
mod console;
mod defrag;
mod del;
mod doctor;
mod downgrade;
mod du;
mod elect;
mod endpoint;
mod get;
mod help;
mod history;
mod input;
mod learners;
mod lease;
mod limit;
mod make_mirror;
mod member;
mod mutex;
mod put;
mod role;
mod snapshot;
mod targets;
mod top;
mod txn;
mod undo;
mod user;
mod watch;
mod watch_stream;
mod witness;

#[cfg(feature = "testing")]
pub(crate) fn read_script(text: &[u8]) {
    txn::read(text);
    text.split(|byte| *byte == b'\n').for_each(watch::read);
}

use super::removed::REMOVED;
use super::settings::GLOBAL;
use crate::cli::Command;
use crate::cli::completion::COMPLETION;
use crate::cli::help::HELP;

/// Mistakes in etcdctl's help and their replacements, in the order of the commands.
const CORRECTIONS: &[(&str, &str)] = &[
    (
        "
If <lease> isn't given as a command line argument and '--ignore-lease' is not specified,
this command tries to read the value from standard input.
",
        "",
    ),
    (
        "Only write values when using the \"simple\" output format",
        "Only write values when using the \"simple\" output format; of a single key into a file or a pipe, its bytes and nothing else",
    ),
    ("success requests (get, put, delete)", "success requests (get, put, del)"),
    ("failure requests (get, put, delete)", "failure requests (get, put, del)"),
    ("and cobrautl.Exits immediately", "and exits immediately"),
    (
        "are endpoint, ID, version, db size, is leader, is learner, raft term, raft index, raft applied index, errors.",
        "are endpoint, ID, version, storage version, db size, in use, percentage not in use, quota, is leader, is learner,
raft term, raft index, raft applied index, errors, downgrade target version, downgrade enabled.",
    ),
    (
        "If true, read password from stdin instead of interactive terminal",
        "Ask for the password at the terminal; if false, a line of stdin is the password",
    ),
    (
        "Read password from stdin instead of interactive terminal",
        "Ask for the password at the terminal; if false, a line of stdin is the password",
    ),
    ("elect <election-name> [proposal]", "elect <election-name> [proposal [exec-command arg1 arg2 ...]]"),
    ("print byte strings as hex encoded strings", "print byte strings as hex encoded strings, and ids as text"),
    ("Prints the version of etcdctl", "Prints the versions of gravenctl and of the etcdctl it follows"),
];

/// etcdctl's commands in its order, which determines the order of suggestions, with the given `get` and further ones.
macro_rules! commands {
    ($get:expr $(, $own:expr)*) => {&[
        $get,
        &put::PUT,
        &del::DEL,
        &txn::TXN,
        &compaction::COMPACTION,
        &alarm::ALARM,
        &defrag::DEFRAG,
        &endpoint::ENDPOINT,
        &member::MOVE_LEADER,
        &watch::WATCH,
        &help::VERSION,
        &lease::LEASE,
        &member::MEMBER,
        &snapshot::SNAPSHOT,
        &make_mirror::MAKE_MIRROR,
        &mutex::LOCK,
        &elect::ELECT,
        &auth::AUTH,
        &user::USER,
        &role::ROLE,
        &check::CHECK,
        &COMPLETION,
        &downgrade::DOWNGRADE,
        $($own,)*
        &help::OPTIONS,
        &HELP,
    ]};
}

pub(crate) static ROOT: Command = Command {
    subcommands: commands![
        &get::NATIVE_GET,
        &changes::CHANGES,
        &console::CONSOLE,
        &undo::DELETED,
        &doctor::DOCTOR,
        &du::DU,
        &limit::LIMIT,
        &top::TOP,
        &undo::UNDO,
        &witness::WITNESS
    ],
    etcd_variant: Some(&ETCDCTL),
    ..COMMON
};

/// Omits Graven's own commands, so that the help and the unique prefixes are those of etcdctl.
static ETCDCTL: Command = Command { subcommands: commands![&get::GET], ..COMMON };

const COMMON: Command = Command {
    short: "A simple command line client for etcd3.",
    inherited: &GLOBAL,
    corrections: CORRECTIONS,
    removed: REMOVED,
    ..Command::EMPTY
};
