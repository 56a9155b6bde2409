//! The command tree. Lookup follows cobra's rules, including unique prefixes.
//!
//! The tree also has advice for command lines that were written for earlier versions of etcd's tools.

use std::path::PathBuf;

use super::{Code, Exit, Flag, Flags, Kind};

type Run = fn(Invocation<'_>) -> Result<(), Exit>;

/// Selects the behavior in cases where etcd's tools have a bug or a harmful default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Invoked as `gravenctl` or `gravenutl`: corrects these cases.
    Native,
    /// Invoked as `etcdctl` or `etcdutl`: behaves identically, bugs included, because scripts may rely on them.
    Etcd,
}

/// The name under which the binary was invoked, and the resulting mode.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Program {
    pub(crate) name: &'static str,
    pub(crate) mode: Mode,
}

impl Program {
    /// etcdutl prints only the usage as its help, and prints usage errors twice.
    pub(crate) fn is_etcdutl(self) -> bool {
        self.name == "etcdutl"
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arguments {
    /// The command checks their number itself.
    Accepted,
    /// The command has none. etcd's tools silently ignore them.
    Rejected,
}

pub(crate) struct Command {
    /// The first word is the name of the command.
    pub(crate) usage: &'static str,
    pub(crate) short: &'static str,
    /// If empty, the help shows `short`.
    pub(crate) long: &'static str,
    /// Example command lines. `{ctl}` stands for the name of the binary.
    pub(crate) examples: &'static str,
    pub(crate) flags: &'static [Flag],
    /// The names of those flags that the help omits under etcd's name, because etcd's tool does not have them.
    pub(crate) native_flags: &'static [&'static str],
    /// Flags that all subcommands accept too.
    pub(crate) inherited: &'static [Flag],
    pub(crate) subcommands: &'static [&'static Command],
    pub(crate) arguments: Arguments,
    /// Do not append `[flags]` to `usage`.
    pub(crate) is_usage_complete: bool,
    /// `None` only prints the list of subcommands.
    pub(crate) run: Option<Run>,
    pub(crate) usage_error: Code,
    /// Root only: the tree to use under etcd's name, if etcd's tool has fewer commands.
    pub(crate) etcd_variant: Option<&'static Command>,
    /// Root only: the headings of the help, each with the names of its commands.
    pub(crate) groups: &'static [(&'static str, &'static str)],
    /// Root only: pairs of a mistake in etcd's help and its replacement in native mode.
    pub(crate) corrections: &'static [(&'static str, &'static str)],
    /// Root only: the commands and flags of earlier versions.
    pub(crate) removed: &'static [Removed],
}

impl Command {
    pub(crate) const EMPTY: Command = Command {
        usage: "",
        short: "",
        long: "",
        examples: "",
        flags: &[],
        native_flags: &[],
        inherited: &[],
        subcommands: &[],
        arguments: Arguments::Accepted,
        is_usage_complete: false,
        run: None,
        usage_error: Code::Error,
        etcd_variant: None,
        groups: &[],
        corrections: &[],
        removed: &[],
    };

    /// The defaults of a command that is more than a list of subcommands.
    pub(crate) const fn running(run: Run) -> Command {
        Command { run: Some(run), ..Command::EMPTY }
    }

    /// A command without flags or subcommands.
    pub(crate) const fn new(usage: &'static str, short: &'static str, run: Run) -> Command {
        Command { usage, short, ..Command::running(run) }
    }

    pub(crate) fn name(&self) -> &'static str {
        self.usage.split(' ').next().unwrap_or_default()
    }

    /// Applies the help corrections of a root.
    pub(crate) fn corrected(&self, help: String) -> String {
        self.corrections.iter().fold(help, |text, (etcd_variant, own)| text.replace(etcd_variant, own))
    }

    /// A command without arguments, flags or subcommands.
    pub(crate) const fn without_arguments(name: &'static str, short: &'static str, run: Run) -> Command {
        Command { arguments: Arguments::Rejected, ..Command::new(name, short, run) }
    }

    /// Finds a subcommand by its name or by a unique prefix.
    fn subcommand(&self, name: &[u8]) -> Option<&'static Command> {
        if let Some(exact) = self.subcommands.iter().find(|command| command.name().as_bytes() == name) {
            return Some(exact);
        }
        let mut begin = self.subcommands.iter().filter(|command| command.name().as_bytes().starts_with(name));
        let unique = begin.next().filter(|_| begin.next().is_none()).copied();
        // A command of our own does not make etcd's abbreviation of another one ambiguous.
        unique.or_else(|| self.subcommand(self.etcd_variant?.subcommand(name)?.name().as_bytes()))
    }
}

/// A resolved command with its flags and arguments.
pub(crate) struct Invocation<'a> {
    pub(crate) path: &'a Path,
    pub(crate) flags: Flags,
    pub(crate) args: Vec<Vec<u8>>,
    /// The unparsed command line, without the name of the binary.
    pub(crate) raw: &'a [Vec<u8>],
}

impl Invocation<'_> {
    pub(crate) fn mode(&self) -> Mode {
        self.path.program.mode
    }

    /// Fails with `message` unless there are exactly `N` arguments.
    pub(crate) fn arguments<const N: usize>(&self, message: &str) -> Result<[Vec<u8>; N], Exit> {
        self.args.clone().try_into().map_err(|_| Exit::bad_args(message))
    }

    pub(crate) fn reject_arguments(&self, message: &str) -> Result<(), Exit> {
        self.arguments::<0>(message).map(drop)
    }

    /// `None` if the flag is empty.
    pub(crate) fn path_flag(&self, name: &str) -> Option<PathBuf> {
        Some(self.flags.text(name)).filter(|path| !path.is_empty()).map(PathBuf::from)
    }
}

/// A command and its parents, root first.
pub(crate) struct Path {
    pub(crate) program: Program,
    pub(crate) commands: Vec<&'static Command>,
}

/// Accepted by every command.
pub(crate) static HELP: Flag = Flag::with_short("help", 'h', Kind::Bool(false), "");

impl Path {
    pub(crate) fn command(&self) -> &'static Command {
        self.commands.last().expect("a path always contains the root")
    }

    /// Applies the help corrections in native mode.
    pub(crate) fn corrected(&self, help: String) -> String {
        match self.program.mode {
            Mode::Native => self.commands[0].corrected(help),
            Mode::Etcd => help,
        }
    }

    /// The full command name, such as `gravenctl lease grant`.
    pub(crate) fn names(&self) -> String {
        let below = self.commands[1..].iter().map(|command| command.name());
        std::iter::once(self.program.name).chain(below).collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn inherited(&self) -> impl Iterator<Item = &'static Flag> {
        let (_, parents) = self.commands.split_last().expect("a path always contains the root");
        parents.iter().flat_map(|command| command.inherited)
    }

    pub(crate) fn own(&self) -> impl Iterator<Item = &'static Flag> {
        self.command().flags.iter().chain(self.command().inherited)
    }

    /// All flags of the command except `--help`.
    pub(crate) fn flags(&self) -> Flags {
        Flags::new(self.own().chain(self.inherited()))
    }

    /// Resolves the deepest command that `args` name. Returns its path and the remaining arguments.
    pub(crate) fn find(program: Program, root: &'static Command, args: &[Vec<u8>]) -> (Path, Vec<Vec<u8>>) {
        let mut path = Path { program, commands: vec![root] };
        let mut args = args.to_vec();
        loop {
            let positionals = path.positionals(&args);
            let Some(next) = positionals.first().and_then(|&at| path.command().subcommand(&args[at])) else {
                return (path, args);
            };
            args.remove(positionals[0]);
            path.commands.push(next);
        }
    }

    /// The indexes of the arguments that are neither flags nor flag values. An unknown flag is assumed to have a value.
    pub(crate) fn positionals(&self, args: &[Vec<u8>]) -> Vec<usize> {
        // As in cobra, only the root knows `--help` during command lookup.
        let help = (self.commands.len() == 1).then_some(&HELP);
        let flags: Vec<_> = self.own().chain(self.inherited()).chain(help).collect();
        let mut positionals = Vec::new();
        let mut at = 0;
        while let Some(arg) = args.get(at) {
            let takes_next = match arg.as_slice() {
                b"--" => break,
                [b'-', b'-', name @ ..] if !name.contains(&b'=') => {
                    !flags.iter().any(|flag| flag.name.as_bytes() == name && flag.is_boolean())
                }
                [b'-', letter] if *letter != b'=' => {
                    !flags.iter().any(|flag| flag.short == Some(char::from(*letter)) && flag.is_boolean())
                }
                [b'-', ..] | [] => false,
                _ => {
                    positionals.push(at);
                    false
                }
            };
            at += 1 + usize::from(takes_next);
        }
        positionals
    }
}

/// Commands within edit distance two of `typed`, or that start with it, in the order of the tree.
pub(crate) fn suggestions(root: &Command, typed: &str) -> Vec<&'static str> {
    let lower = typed.to_lowercase();
    let close = |name: &&str| {
        strsim::levenshtein(&lower, &name.to_lowercase()) <= 2 || name.to_lowercase().starts_with(&lower)
    };
    // cobra never suggests help.
    root.subcommands
        .iter()
        .map(|command| command.name())
        .filter(|name| *name != "help")
        .filter(close)
        .collect()
}

/// A command or a flag that an earlier version had.
pub(crate) struct Removed {
    /// The names of the command below the root, such as `snapshot`. A flag's entry also applies to the subcommands.
    pub(crate) parent: &'static str,
    /// The command's name, or the flag with its dashes, and their aliases.
    pub(crate) names: &'static [&'static str],
    /// Completes the sentence "use ...".
    pub(crate) replacement: &'static str,
}

/// The advice for `name` as a subcommand of `path`.
pub(super) fn command_advice(path: &Path, name: &[u8]) -> Option<String> {
    let parent = parent(path);
    let removed = removed_entries(path).find(|removed| removed.parent == parent && removed.matches(name));
    let removed = removed.filter(|_| !name.starts_with(b"-"))?;
    let name = String::from_utf8_lossy(name);
    Some(format!("\"{} {name}\" does not exist in this version; use {}", path.names(), removed.replacement))
}

/// One line of advice for each removed flag in `args`. Each starts with a line break.
pub(super) fn flag_advice(path: &Path, args: &[Vec<u8>]) -> String {
    let parent = parent(path);
    let advice = args.iter().take_while(|arg| *arg != b"--").filter_map(|arg| {
        let flag = arg.split(|byte| *byte == b'=').next().filter(|flag| flag.starts_with(b"-"))?;
        let removed = removed_entries(path)
            .find(|removed| parent.starts_with(removed.parent) && removed.matches(flag))?;
        let flag = String::from_utf8_lossy(flag);
        Some(format!("\n{flag} does not exist in this version; use {}", removed.replacement))
    });
    advice.collect()
}

impl Removed {
    fn matches(&self, word: &[u8]) -> bool {
        self.names.iter().any(|name| name.as_bytes() == word)
    }
}

/// Under etcd's name, the output is that of etcd's tool.
fn removed_entries(path: &Path) -> impl Iterator<Item = &'static Removed> {
    let is_native = path.program.mode == Mode::Native;
    path.commands[0].removed.iter().filter(move |_| is_native)
}

fn parent(path: &Path) -> String {
    path.commands[1..].iter().map(|command| command.name()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctl::ROOT;

    fn find(line: &str) -> (String, String) {
        let args: Vec<_> = line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
        let (path, rest) = Path::find(Program { name: "ctl", mode: Mode::Native }, &ROOT, &args);
        (path.names(), String::from_utf8(rest.join(&b' ')).unwrap())
    }

    #[test]
    fn accepts_flags_before_the_command() {
        for (line, names, rest) in [
            ("get a b", "ctl get", "a b"),
            ("-w json get a", "ctl get", "-w json a"),
            ("--endpoints get get a", "ctl get", "--endpoints get a"),
            ("--hex get a", "ctl get", "--hex a"),
            ("lease --hex grant 5", "ctl lease grant", "--hex 5"),
            ("--unknown x get a", "ctl get", "--unknown x a"),
            ("-- get a", "ctl", "-- get a"),
            ("endpoint --cluster status", "ctl endpoint status", "--cluster"),
        ] {
            assert_eq!(find(line), (names.to_owned(), rest.to_owned()), "{line}");
        }
    }

    #[test]
    fn resolves_only_unique_prefixes() {
        for (line, names) in [
            ("g a", "ctl get"),
            ("mem l", "ctl member list"),
            ("m", "ctl"),
            ("l", "ctl"),
            ("le tim 1", "ctl lease timetolive"),
            ("comp 1", "ctl"),
            ("compa 1", "ctl compaction"),
            ("e s", "ctl"),
            ("en s", "ctl endpoint status"),
        ] {
            assert_eq!(find(line).0, names, "{line}");
        }
    }

    #[test]
    fn suggests_similar_commands() {
        assert_eq!(suggestions(&ROOT, "gett"), ["get"]);
        assert_eq!(suggestions(&ROOT, "le"), ["get", "del", "lease", "role", "du"]);
        assert_eq!(suggestions(&ROOT, "delx"), ["del"]);
        assert_eq!(suggestions(&ROOT, "nothing-like-it"), [""; 0]);
    }
}
