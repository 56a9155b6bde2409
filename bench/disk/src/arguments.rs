//! The command line.

use clap::{Parser, Subcommand};

use super::{check, cluster, compare, endure, predict, qualify, recipes, report, size, watch};

/// Measures whether a disk is fast enough for a control plane.
#[derive(Parser)]
#[command(
    name = "graven-disk",
    version,
    about = "Measures whether a disk is fast enough for a control plane.",
    after_help = EXIT_CODES
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

const EXIT_CODES: &str = "Exit codes: 0 fit (or success, without a verdict), 1 unfit, 2 could not tell or a \
                          bad request, 130 interrupted (0 for watch, which normally ends that way).";

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Says in a minute whether the disk is fit for Graven and for etcd, or judges results of fio or etcd.
    #[command(after_help = EXIT_CODES)]
    Check(check::Arguments),
    /// Measures the disk in detail for a few minutes, and gives the same verdict as check.
    #[command(after_help = qualify::phases_help() + "\n" + EXIT_CODES)]
    Qualify(Box<qualify::QualifyArguments>),
    /// Writes past the disk's cache or credit, judges the steady state, and estimates the wear.
    #[command(after_help = EXIT_CODES)]
    Endure(Box<endure::Arguments>),
    /// Reports whether the byte rates and random reads of the disk suit a store of a given size.
    Size(size::Arguments),
    /// Tests whether a sync really makes data durable.
    Honesty(crate::honesty::Arguments),
    /// Measures continuously with a light load and exports a histogram to Prometheus.
    Watch(watch::Arguments),
    /// Compares several reports side by side.
    Compare(compare::Arguments),
    /// Predicts a cluster's latencies from the reports of its disks and its round-trip times.
    Cluster(cluster::Arguments),
    /// Shows a saved report as tables or as an HTML page.
    Report(report::Arguments),
    /// Runs the known recipes alternately with fio and shows the differences.
    #[command(hide = true)]
    BesideFio(recipes::BesideFioArguments),
    /// Runs the member that `qualify` puts under load.
    #[command(hide = true)]
    ServeMember(predict::ServeArguments),
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_clap_definition_is_consistent() {
        Cli::command().debug_assert();
    }
}
