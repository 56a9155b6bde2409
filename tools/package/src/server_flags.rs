//! Describes the server's flags to clap. The server itself parses them with Go's rules.

use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, Command};
use server::flag_table::{Effect, FLAGS, Flag, Kind};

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
        Effect::Absent => format!("{} Not supported yet.", flag.help),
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
