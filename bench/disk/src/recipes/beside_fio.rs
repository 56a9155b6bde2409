//! A hidden command that validates the recipes against fio. Both run the same job alternately, so that noise affects
//! them equally. The result is the median ratio of their percentiles.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bench::measure;
use bench::measure::units::{micros, number};
use bench::measure::{DirOwner, Error, Result, Stop, Table, WorkDir, guard, note, print_line};
use clap::Args;

use super::{Job, RECIPES, run_job};
use crate::Outcome;

/// Options of `graven-disk beside-fio`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// Directory on the disk to measure.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Number of rounds; each runs both tools once.
    #[arg(long, default_value_t = 11, value_parser = clap::value_parser!(u16).range(1..=999))]
    rounds: u16,
    /// Writes per run.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u64).range(100..=100_000))]
    writes: u64,
}

const MAKER: DirOwner = DirOwner { program: "graven-disk-fio", option: "another DIR" };

/// p50 and p99 of the syncs, in microseconds.
type Figures = [f64; 2];

pub(crate) fn run(arguments: &Arguments) -> Result<Outcome> {
    guard::check_dir(&arguments.dir, true)?;
    if !measure::fio::is_installed() {
        return Err(Error::Usage("fio is not installed: install it".to_owned()));
    }
    let largest = RECIPES.iter().map(|recipe| recipe.job.bytes as u64 * arguments.writes).max().unwrap_or(0);
    let written = largest.saturating_mul(2 * RECIPES.len() as u64 * arguments.rounds as u64);
    guard::check_space_for_new_files(&arguments.dir, largest, written, "give fewer --writes")?;
    let stop = Stop::listen()?;
    let dir = WorkDir::create(&arguments.dir, MAKER)?;
    let mut table = Table::labeled(0, ["recipe", "", "ours", "fio", "ours / fio", "least", "most"]);
    for recipe in RECIPES {
        let job = Job { total: recipe.job.bytes as u64 * arguments.writes, bytes: recipe.job.bytes };
        let mut pairs: Vec<(Figures, Figures)> = Vec::new();
        for round in 0..arguments.rounds {
            stop.check()?;
            // Alternate which tool runs first.
            let pair = if round % 2 == 0 {
                let ours = ours(job, dir.path(), &stop)?;
                (ours, fio(job, dir.path())?)
            } else {
                let fio = fio(job, dir.path())?;
                (ours(job, dir.path(), &stop)?, fio)
            };
            note(format_args!("{}: round {round}: ours {:.0?}, fio {:.0?}", recipe.name, pair.0, pair.1));
            pairs.push(pair);
        }
        for (index, share) in ["p50", "p99"].into_iter().enumerate() {
            let ratios = sorted(pairs.iter().map(|(ours, fio)| ours[index] / fio[index]));
            let middle = |values: Vec<f64>| values[values.len() / 2];
            table.row([
                recipe.name.to_owned(),
                share.to_owned(),
                micros(middle(sorted(pairs.iter().map(|pair| pair.0[index])))),
                micros(middle(sorted(pairs.iter().map(|pair| pair.1[index])))),
                number(ratios[ratios.len() / 2]),
                number(ratios[0]),
                number(ratios[ratios.len() - 1]),
            ]);
        }
    }
    print_line(table);
    Ok(Outcome::Fit)
}

fn sorted(values: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values
}

fn ours(job: Job, dir: &Path, stop: &Stop) -> Result<Figures> {
    let result = run_job(job, dir, Duration::from_secs(600), stop)?;
    Ok([0.5, 0.99].map(|share| result.sync.micros(share)))
}

/// Runs the published fio command line with a different file size.
fn fio(job: Job, dir: &Path) -> Result<Figures> {
    let mut command = measure::fio::command(dir);
    command
        .args(["--name=recipe", "--rw=write", "--ioengine=sync", "--fdatasync=1"])
        .arg(format!("--size={}", job.total))
        .arg(format!("--bs={}", job.bytes));
    let report = measure::fio::report(&mut command)?;
    let file = dir.join(measure::fio::FILE);
    std::fs::remove_file(&file).map_err(Error::io("remove", &file))?;
    let shares = &report["jobs"][0]["sync"]["lat_ns"]["percentile"];
    let figure = |share: &str| {
        let nanos = shares[share].as_f64();
        nanos
            .map(|nanos| nanos / 1e3)
            .ok_or_else(|| Error::Wrong("fio's report has no sync percentiles".to_owned()))
    };
    Ok([figure("50.000000")?, figure("99.000000")?])
}
