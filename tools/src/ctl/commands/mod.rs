//! The root command of `gravenctl`, with `options` and `version`. The other commands are in the submodules.

/// A command of etcdctl that only lists its subcommands.
macro_rules! overview {
    ($name:literal, $about:literal, $subcommands:expr) => {
        Command {
            usage: $name,
            short: concat!($about, ". Use `{ctl} ", $name, " --help` to see subcommands"),
            long: $about,
            subcommands: $subcommands,
            ..Command::EMPTY
        }
    };
}

mod auth;
mod changes;
mod check;
mod child;
mod console;
mod doctor;
mod du;
mod elect;
mod endpoint;
mod get;
mod history;
mod input;
mod lease;
mod limit;
mod maintenance;
mod make_mirror;
mod member;
mod mutex;
mod role;
mod snapshot;
mod top;
mod txn;
mod undo;
mod user;
mod watch;
mod watch_arguments;
mod watch_stream;
mod witness;
mod write;

#[cfg(feature = "testing")]
pub(crate) fn read_script(text: &[u8]) {
    txn::read(text);
    text.split(|byte| *byte == b'\n').for_each(watch::read);
}

use super::settings::GLOBAL;
use crate::cli::completion::COMPLETION;
use crate::cli::help::HELP;
use crate::cli::{Command, Exit, Invocation, Mode, Removed, flag_table, write_out};

const GROUPS: &[(&str, &str)] = &[
    ("Key-value commands", "changes compaction del deleted get lease put txn undo watch"),
    (
        "Cluster maintenance commands",
        "alarm console defrag doctor downgrade du endpoint limit member move-leader snapshot top witness",
    ),
    ("Concurrency commands", "elect lock"),
    ("Authentication commands", "auth role user"),
    ("Utility commands", "check completion help make-mirror options version"),
];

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
        &write::PUT,
        &write::DEL,
        &txn::TXN,
        &write::COMPACTION,
        &maintenance::ALARM,
        &maintenance::DEFRAG,
        &endpoint::ENDPOINT,
        &member::MOVE_LEADER,
        &watch::WATCH,
        &VERSION,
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
        &maintenance::DOWNGRADE,
        $($own,)*
        &OPTIONS,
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
    groups: GROUPS,
    corrections: CORRECTIONS,
    removed: REMOVED,
    ..Command::EMPTY
};

const fn removed(parent: &'static str, names: &'static [&'static str], replacement: &'static str) -> Removed {
    Removed { parent, names, replacement }
}

/// The commands and flags of etcdctl 3.5 and earlier, including those of its v2 API, and their replacements.
const REMOVED: &[Removed] = &[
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

static OPTIONS: Command =
    Command::without_arguments("options", "Show the global command-line flags", print_options);

fn print_options(_: Invocation<'_>) -> Result<(), Exit> {
    let table = flag_table(&GLOBAL.iter().collect::<Vec<_>>(), None);
    write_out(format!("The following options can be passed to any command:\n\n{table}"));
    Ok(())
}

static VERSION: Command =
    Command::without_arguments("version", "Prints the version of etcdctl", print_version);

/// Prints the emulated etcd version first, in the form that scripts expect.
fn print_version(invocation: Invocation<'_>) -> Result<(), Exit> {
    write_out(b"etcdctl version: 3.7.1\nAPI version: 3.7\n");
    if invocation.mode() == Mode::Native {
        write_out(concat!("gravenctl version: ", env!("CARGO_PKG_VERSION"), "\n"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_lists_each_command_under_one_heading() {
        let mut listed = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| names.split(' ')));
        let mut commands = Vec::from_iter(ROOT.subcommands.iter().map(|command| command.name()));
        listed.sort_unstable();
        commands.sort_unstable();
        assert_eq!(listed, commands);
    }
}
