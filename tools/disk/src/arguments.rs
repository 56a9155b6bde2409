//! The command line.

use clap::{Parser, Subcommand};

use super::{compare, predict, qualify, recipes, report, watch};

/// What is this disk worth to a control plane?
#[derive(Parser)]
#[command(
    name = "graven-disk",
    version,
    about = "Measures what a disk is worth to a control plane.",
    after_help = EXIT_CODES
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

const EXIT_CODES: &str = "Exit codes: 0 fit (or done, where no verdict was asked for), 1 unfit, 2 could not tell or a \
                          bad request, 130 interrupted (watch, whose end that is: 0).";

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Measures the disk for minutes and says whether it carries a control plane, and of what size.
    #[command(after_help = qualify::phases_help() + "\n" + EXIT_CODES)]
    Qualify(Box<qualify::QualifyArguments>),
    /// Asks whether a sync reaches the medium.
    Honesty(honesty::Arguments),
    /// Keeps measuring, lightly, and shows a histogram to Prometheus.
    Watch(watch::Arguments),
    /// Puts several reports side by side.
    Compare(compare::Arguments),
    /// Shows a report again, as a table or a page.
    Report(report::Arguments),
    /// Follows the known recipes in turns with fio, and shows by how much they differ.
    #[command(hide = true)]
    BesideFio(recipes::BesideFioArguments),
    /// What `qualify` puts under load: a member in a process of its own.
    #[command(hide = true)]
    ServeMember(predict::ServeArguments),
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_holds_together() {
        Cli::command().debug_assert();
    }
}
