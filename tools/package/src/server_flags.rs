//! Describes the server's flags: to clap, and in the environment file of the systemd service. The server itself parses
//! them with Go's rules.

use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, Command};
use server::flag_table::{Effect, FLAGS, Flag, Kind, env_name};

pub(crate) fn definition() -> Command {
    Command::new("graven")
        .version(env!("CARGO_PKG_VERSION"))
        .about("A member of a key-value store that speaks etcd's v3 API")
        .long_about(
            "Starts a member. Each flag that is not given is looked up in the environment as ETCD_ and its name in \
             upper case, with _ for -: --data-dir is ETCD_DATA_DIR. Giving both is an error.",
        )
        .disable_version_flag(true)
        .args(FLAGS.iter().map(argument))
}

fn argument(flag: &'static Flag) -> Arg {
    let about = match flag.effect {
        Effect::Used => flag.help.to_owned(),
        Effect::Inert => format!("{} Accepted, without effect.", flag.help),
    };
    let arg = Arg::new(flag.name).long(flag.name).help(about);
    // Do not suggest flags that have no effect.
    let arg = arg.hide(flag.effect != Effect::Used);
    match flag.kind {
        Kind::Bool if flag.default == "false" => arg.action(ArgAction::SetTrue),
        Kind::Bool => {
            with_default(arg, flag).value_parser(["true", "false"]).require_equals(true).num_args(0..=1)
        }
        Kind::OneOf(choices) => with_default(arg, flag).value_parser(PossibleValuesParser::new(choices)),
        Kind::Text => with_default(arg, flag).value_name("TEXT"),
        Kind::Urls => with_default(arg, flag).value_name("URL,..."),
        Kind::Gates => with_default(arg, flag).value_name("NAME=BOOL,..."),
        Kind::Int | Kind::Uint | Kind::Uint32 => with_default(arg, flag).value_name("NUMBER"),
        Kind::Duration => with_default(arg, flag).value_name("DURATION"),
    }
}

fn with_default(arg: Arg, flag: &'static Flag) -> Arg {
    if flag.default.is_empty() { arg } else { arg.default_value(flag.default) }
}

const HEAD: &str = "\
# Configuration of graven.service: the server's flags as environment variables. See graven(1).
# A line without # in front overrides the default that it shows. After a change: systemctl restart graven
";
/// Must match the default in the systemd unit.
const DATA_DIR: &str = "/var/lib/graven";

/// Generates the environment file of the systemd service: each effective flag as a variable with its default.
pub(crate) fn environment_file() -> String {
    let mut text = HEAD.to_owned();
    for flag in FLAGS.iter().filter(|flag| flag.effect == Effect::Used && flag.name != "version") {
        let (help, default) = match flag.name {
            "data-dir" => ("Path to the data directory.", DATA_DIR),
            _ => (flag.help, flag.default),
        };
        let quote = if default.contains('"') { '\'' } else { '"' };
        text.push_str(&format!("\n# {help}\n#{}={quote}{default}{quote}\n", env_name(flag.name)));
    }
    text
}
