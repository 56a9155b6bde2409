//! Generates man pages, shell completions and the service configuration, in the layout of `/usr` and `/etc`.
//!
//! They come from the flag definitions, so they cannot get out of date. `tools/package/build` packages them.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, Command, Parser};
use clap_complete::Shell;
use server::flag_table::{Effect, FLAGS, Flag, Kind, env_name};
use server_base::pflag;

/// Generates the files that a Graven installation needs besides its binaries.
#[derive(Parser)]
struct Arguments {
    /// Output directory; created if missing.
    dir: PathBuf,
}

/// The completion file for each shell. `{}` stands for the name of the binary.
const SHELLS: [(Shell, &str); 3] = [
    (Shell::Bash, "usr/share/bash-completion/completions/{}"),
    (Shell::Zsh, "usr/share/zsh/vendor-completions/_{}"),
    (Shell::Fish, "usr/share/fish/vendor_completions.d/{}.fish"),
];

fn main() -> anyhow::Result<()> {
    let dir = Arguments::parse().dir;
    let programs = [
        server_definition().subcommands(proxy_commands()).disable_help_subcommand(true),
        tools::gravenctl_definition(),
        tools::gravenutl_definition(),
        disk::definition(),
        bench::definition(),
    ];
    for program in programs {
        write_completions(&program, &dir)?;
        write_man_pages(program, &dir)?;
    }
    write(&dir.join("etc/default/graven"), environment_file().as_bytes())
}

fn write_completions(program: &Command, dir: &Path) -> anyhow::Result<()> {
    let name = program.get_name();
    for (shell, pattern) in SHELLS {
        let mut text = Vec::new();
        clap_complete::generate(shell, &mut program.clone(), name, &mut text);
        write(&dir.join(pattern.replace("{}", name)), &text)?;
    }
    Ok(())
}

/// Writes a man page for the binary and one for each of its commands.
fn write_man_pages(program: Command, dir: &Path) -> anyhow::Result<()> {
    let pages = dir.join("usr/share/man/man1");
    fs::create_dir_all(&pages).with_context(|| format!("cannot create {}", pages.display()))?;
    clap_mangen::generate_to(program, &pages).context("cannot write man pages")
}

fn write(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let parent = path.parent().context("the path has no parent directory")?;
    fs::create_dir_all(parent).with_context(|| format!("cannot create {}", parent.display()))?;
    fs::write(path, bytes).with_context(|| format!("cannot write {}", path.display()))
}

/// Describes `graven gateway start` and `graven grpc-proxy start` to clap.
fn proxy_commands() -> impl Iterator<Item = Command> {
    features::proxy::DEFINITIONS.iter().map(|proxy| {
        let start = Command::new("start").about(proxy.about).args(proxy.flags.iter().map(proxy_argument));
        Command::new(proxy.name).about(proxy.about).subcommand_required(true).subcommand(start)
    })
}

fn proxy_argument(flag: &pflag::Flag) -> Arg {
    let arg = Arg::new(flag.name).long(flag.name).help(format!("{}{}", flag.usage, flag.kind.default_note()));
    match flag.kind {
        pflag::Kind::Bool(_) => arg.action(ArgAction::SetTrue),
        pflag::Kind::Int(_) | pflag::Kind::Uint(_) => arg.value_name("NUMBER"),
        pflag::Kind::Text(_) => arg.value_name("TEXT"),
        pflag::Kind::Duration(_) => arg.value_name("DURATION"),
        pflag::Kind::List(_) => arg.value_name("TEXT,..."),
    }
}

/// Describes the server's flags to clap. The server itself parses them with Go's rules.
fn server_definition() -> Command {
    Command::new("graven")
        .version(env!("CARGO_PKG_VERSION"))
        .about("A member of a key-value store that speaks etcd's v3 API")
        .long_about(
            "Starts a member. Each flag that is not given is looked up in the environment as ETCD_ and its name in \
             upper case, with _ for -: --data-dir is ETCD_DATA_DIR. Giving both is an error.",
        )
        .disable_version_flag(true)
        .args(FLAGS.iter().map(server_argument))
}

fn server_argument(flag: &'static Flag) -> Arg {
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
fn environment_file() -> String {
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
