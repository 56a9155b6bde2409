//! Generates man pages, shell completions and the service configuration, in the layout of `/usr` and `/etc`.
//!
//! They come from the flag definitions, so they cannot get out of date. `tools/package/build` packages them.

mod server_flags;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Arg, ArgAction, Command, Parser};
use clap_complete::Shell;
use server_base::pflag::{Flag, Kind};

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
        server_flags::definition().subcommands(proxy_commands()).disable_help_subcommand(true),
        tools::gravenctl_definition(),
        tools::gravenutl_definition(),
        disk::definition(),
        bench::definition(),
    ];
    for program in programs {
        write_completions(&program, &dir)?;
        write_man_pages(program, &dir)?;
    }
    write(&dir.join("etc/default/graven"), server_flags::environment_file().as_bytes())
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

fn proxy_argument(flag: &Flag) -> Arg {
    let arg = Arg::new(flag.name).long(flag.name).help(format!("{}{}", flag.usage, flag.kind.default_note()));
    match flag.kind {
        Kind::Bool(_) => arg.action(ArgAction::SetTrue),
        Kind::Int(_) | Kind::Uint(_) => arg.value_name("NUMBER"),
        Kind::Text(_) => arg.value_name("TEXT"),
        Kind::Duration(_) => arg.value_name("DURATION"),
        Kind::List(_) => arg.value_name("TEXT,..."),
    }
}
