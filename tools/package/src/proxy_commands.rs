//! Describes `graven gateway start` and `graven grpc-proxy start` to clap.

use clap::{Arg, ArgAction, Command};
use server_base::pflag::{Flag, Kind};

pub(crate) fn definitions() -> impl Iterator<Item = Command> {
    features::proxy::DEFINITIONS.iter().map(|proxy| {
        let start = Command::new("start").about(proxy.about).args(proxy.flags.iter().map(argument));
        Command::new(proxy.name).about(proxy.about).subcommand_required(true).subcommand(start)
    })
}

fn argument(flag: &Flag) -> Arg {
    let arg = Arg::new(flag.name).long(flag.name).help(format!("{}{}", flag.usage, flag.kind.default_note()));
    match flag.kind {
        Kind::Bool(_) => arg.action(ArgAction::SetTrue),
        Kind::Int(_) | Kind::Uint(_) => arg.value_name("NUMBER"),
        Kind::Text(_) => arg.value_name("TEXT"),
        Kind::Duration(_) => arg.value_name("DURATION"),
        Kind::List(_) => arg.value_name("TEXT,..."),
    }
}
