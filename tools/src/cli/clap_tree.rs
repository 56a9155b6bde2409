//! Converts a command tree to a clap definition for man pages and completions. `pflag` does the parsing.

use base::text::format_duration;
use clap::{Arg, ArgAction};

use super::{Command, Flag, Kind};

pub(crate) fn clap_definition(name: &'static str, root: &Command) -> clap::Command {
    // Adapts etcd's help texts to this binary: its name and the help corrections.
    let own = |text: &str| root.corrected(text.replace("{ctl}", name));
    describe(root, &own).name(name).version(env!("CARGO_PKG_VERSION")).subcommand_required(true)
}

fn describe(command: &Command, own: &dyn Fn(&str) -> String) -> clap::Command {
    let definition = clap::Command::new(command.name())
        .about(own(command.short))
        // The tree has its own `help` command.
        .disable_help_subcommand(true)
        .args(arguments(command.usage))
        .args(command.flags.iter().map(|one| flag(one, own)))
        .args(command.inherited.iter().map(|one| flag(one, own).global(true)))
        .subcommands(command.subcommands.iter().map(|one| describe(one, own)));
    if command.long.is_empty() { definition } else { definition.long_about(own(command.long)) }
}

/// The positional arguments in a usage line: `<key>` is required, `[range_end]` is optional.
fn arguments(usage: &'static str) -> Vec<Arg> {
    // Text after a parenthesis is only an explanation.
    let mut rest = usage.split('(').next().unwrap_or_default();
    let mut result = Vec::new();
    while let Some(begin) = rest.find(['<', '[']) {
        let (is_required, close) = if rest[begin..].starts_with('<') { (true, '>') } else { (false, ']') };
        let Some(length) = rest[begin..].find(close) else { break };
        let name = &rest[begin + 1..begin + length];
        if !matches!(name, "options" | "--" | "command") {
            result.push(Arg::new(name).required(is_required));
        }
        rest = &rest[begin + length..];
    }
    result
}

fn flag(flag: &Flag, own: &dyn Fn(&str) -> String) -> Arg {
    let arg = Arg::new(flag.name).long(flag.name).short(flag.short).help(own(flag.usage));
    let with_value = |default: String, name: &'static str| {
        let arg = arg.clone().value_name(name);
        if default.is_empty() { arg } else { arg.default_value(default) }
    };
    match flag.kind {
        Kind::Bool(false) => arg.action(ArgAction::SetTrue),
        Kind::Bool(true) => with_value("true".to_owned(), "BOOL")
            .value_parser(["true", "false"])
            .num_args(0..=1)
            .require_equals(true),
        Kind::Int(value) => with_value(value.to_string(), "NUMBER"),
        Kind::Uint(value) => with_value(value.to_string(), "NUMBER"),
        Kind::Text(value) => with_value(value.to_owned(), "TEXT"),
        Kind::Duration(nanos) => with_value(format_duration(nanos), "DURATION"),
        Kind::List(items) => with_value(items.join(","), "TEXT,..."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctl::ROOT;

    /// The definition has every command and flag, and passes clap's consistency checks.
    #[test]
    fn describes_every_command_and_flag() {
        fn compare(command: &Command, definition: &clap::Command) {
            let flags = command.flags.iter().chain(command.inherited);
            let named = definition.get_arguments().filter_map(Arg::get_long).collect::<Vec<_>>();
            flags.for_each(|flag| assert!(named.contains(&flag.name), "{} --{}", command.name(), flag.name));
            for below in command.subcommands {
                let result = definition.find_subcommand(below.name());
                assert!(result.is_some(), "{} {}", command.name(), below.name());
                result.into_iter().for_each(|result| compare(below, result));
            }
            let help = definition.clone().render_long_help().to_string();
            for (etcd_variant, _) in
                ROOT.corrections.iter().filter(|(etcd_variant, own)| !own.contains(etcd_variant))
            {
                assert!(!help.contains(etcd_variant.trim()), "{}: {etcd_variant}", command.name());
            }
        }
        let definition = clap_definition("ctl", &ROOT);
        compare(&ROOT, &definition);
        definition.debug_assert();
    }

    #[test]
    fn derives_arguments_from_the_usage_line() {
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
