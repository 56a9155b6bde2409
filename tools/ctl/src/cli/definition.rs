//! A tree of commands as clap describes programs, for man pages and completions. Command lines are read by
//! [`super::flags`].

use clap::{Arg, ArgAction};

use super::flags::{Flag, Kind};
use super::tree::Command;
use text::format_duration;

/// The program `name` with all its commands.
pub(crate) fn definition(name: &'static str, root: &Command) -> clap::Command {
    let words = Words { program: name, corrections: root.corrections };
    describe(root, &words).name(name).version(env!("CARGO_PKG_VERSION")).subcommand_required(true)
}

/// What makes etcd's texts the program's own, as its help has them.
struct Words {
    program: &'static str,
    corrections: &'static [(&'static str, &'static str)],
}

impl Words {
    fn own(&self, text: &str) -> String {
        let text = text.replace("{ctl}", self.program);
        self.corrections.iter().fold(text, |text, (etcds, own)| text.replace(etcds, own))
    }
}

fn describe(command: &Command, words: &Words) -> clap::Command {
    let known = clap::Command::new(command.name())
        .about(words.own(command.short))
        // The tree has its own.
        .disable_help_subcommand(true)
        .args(arguments(command.usage))
        .args(command.flags.iter().map(|one| flag(one, words)))
        .args(command.inherited.iter().map(|one| flag(one, words).global(true)))
        .subcommands(command.subcommands.iter().map(|one| describe(one, words)));
    if command.long.is_empty() { known } else { known.long_about(words.own(command.long)) }
}

/// What a command's usage names besides flags: `<key>` has to be given, `[range_end]` may be.
fn arguments(usage: &'static str) -> Vec<Arg> {
    // Behind a parenthesis there are explanations.
    let mut rest = usage.split('(').next().unwrap_or_default();
    let mut found = Vec::new();
    while let Some(begin) = rest.find(['<', '[']) {
        let (is_required, close) = if rest[begin..].starts_with('<') { (true, '>') } else { (false, ']') };
        let Some(length) = rest[begin..].find(close) else { break };
        let name = &rest[begin + 1..begin + length];
        if !matches!(name, "options" | "--" | "command") {
            found.push(Arg::new(name).required(is_required));
        }
        rest = &rest[begin + length..];
    }
    found
}

fn flag(flag: &Flag, words: &Words) -> Arg {
    let arg = Arg::new(flag.name).long(flag.name).help(words.own(flag.usage));
    let arg = flag.short.map_or(arg.clone(), |short| arg.short(short));
    let valued = |default: String, name: &'static str| {
        let arg = arg.clone().value_name(name);
        if default.is_empty() { arg } else { arg.default_value(default) }
    };
    match flag.kind {
        Kind::Bool(false) => arg.action(ArgAction::SetTrue),
        Kind::Bool(true) => valued("true".to_owned(), "BOOL")
            .value_parser(["true", "false"])
            .num_args(0..=1)
            .require_equals(true),
        Kind::Int(value) => valued(value.to_string(), "NUMBER"),
        Kind::Uint(value) => valued(value.to_string(), "NUMBER"),
        Kind::Text(value) => valued(value.to_owned(), "TEXT"),
        Kind::Duration(nanos) => valued(format_duration(nanos), "DURATION"),
        Kind::List(items) => valued(items.join(","), "TEXT,..."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctl::ROOT;

    /// Every command and flag that the program has, and none that it lacks; clap finds no contradiction.
    #[test]
    fn all_that_the_tree_has_is_described() {
        fn compare(command: &Command, known: &clap::Command) {
            let flags = command.flags.iter().chain(command.inherited);
            let named = known.get_arguments().filter_map(Arg::get_long).collect::<Vec<_>>();
            flags.for_each(|flag| assert!(named.contains(&flag.name), "{} --{}", command.name(), flag.name));
            for below in command.subcommands {
                let found = known.find_subcommand(below.name());
                assert!(found.is_some(), "{} {}", command.name(), below.name());
                found.into_iter().for_each(|found| compare(below, found));
            }
            let help = known.clone().render_long_help().to_string();
            for (etcds, _) in ROOT.corrections.iter().filter(|(etcds, own)| !own.contains(etcds)) {
                assert!(!help.contains(etcds.trim()), "{}: {etcds}", command.name());
            }
        }
        let known = definition("ctl", &ROOT);
        compare(&ROOT, &known);
        known.debug_assert();
    }

    #[test]
    fn arguments_are_read_off_the_usage() {
        let names = |usage| -> Vec<(String, bool)> {
            arguments(usage).iter().map(|one| (one.get_id().to_string(), one.is_required_set())).collect()
        };
        let expected = [("key".to_owned(), true), ("range_end".to_owned(), false)];
        assert_eq!(names("get [options] <key> [range_end]"), expected);
        assert_eq!(
            names("check <data directory | db | segment>"),
            [("data directory | db | segment".to_owned(), true)]
        );
        assert_eq!(names("put [options] <key> (<value> can also be given)"), expected[..1]);
        assert_eq!(names("version"), []);
    }
}
