//! The types that all phases of `graven-disk qualify` share with each other and with `check`.

use std::time::Duration;

use bench::measure::{Stop, WorkDir, parse_duration};
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use wal::Method;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    pub(crate) written: u64,
    pub(crate) peak_bytes: u64,
    /// The approximate duration on an ordinary disk.
    pub(crate) time: Duration,
}

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// Multiplies the durations of all phases. The default is 1.
    pub(crate) scale: f64,
    /// How the log makes appends durable.
    pub(crate) method: Method,
    pub(crate) target: Target,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Program {
    Graven,
    Etcd,
}

impl Program {
    pub(crate) const ALL: [Program; 2] = [Program::Graven, Program::Etcd];

    pub(crate) fn name(self) -> &'static str {
        ["Graven", "etcd"][self as usize]
    }
}

/// What the verdict is about.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub(crate) struct Target {
    /// The number of Kubernetes nodes whose load the disk must carry [default: 1000].
    #[arg(long, value_name = "COUNT", value_parser = node_count, allow_negative_numbers = true)]
    pub(crate) nodes: Option<u32>,
    /// The program whose verdict sets the exit code [default: graven].
    #[arg(long = "for", value_name = "PROGRAM", ignore_case = true)]
    pub(crate) program: Option<Program>,
}

fn node_count(text: &str) -> Result<u32, &'static str> {
    let count = text.parse::<u32>().ok().filter(|count| (1..=100_000).contains(count));
    count.ok_or("give a number from 1 to 100000, with digits only")
}

/// Parses `--method` by the log's own names.
pub(crate) fn log_method() -> impl TypedValueParser<Value = Method> {
    let values = Method::NAMES.map(|(name, method)| {
        PossibleValue::new(name).help(match method {
            Method::Auto => "The log's own choice",
            Method::Ring => "io_uring, one O_DIRECT write with DSYNC",
            Method::DirectDsync => "O_DIRECT and RWF_DSYNC",
            Method::Dsync => "RWF_DSYNC through the page cache",
            Method::Fdatasync => "write, then fdatasync",
        })
    });
    PossibleValuesParser::new(values).map(|name| Method::from_name(&name).expect("clap has checked the name"))
}

impl Target {
    pub(crate) fn nodes(self) -> u32 {
        self.nodes.unwrap_or(1_000)
    }

    pub(crate) fn program(self) -> Program {
        self.program.unwrap_or(Program::Graven)
    }
}

/// The user's own bounds.
#[derive(clap::Args, Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Thresholds {
    /// Report unfit if the p99 of durable writes exceeds TIME.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) p99: Option<Duration>,
    /// Report unfit if the p99.9 of durable writes exceeds TIME.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) p999: Option<Duration>,
    /// Report unfit unless the disk sustains COUNT puts per second.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..), allow_negative_numbers = true)]
    pub(crate) puts: Option<u64>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings { scale: 1.0, method: Method::Auto, target: Target::default() }
    }
}

impl Settings {
    /// Scales a duration of the default run.
    pub(crate) fn scaled(&self, time: Duration) -> Duration {
        time.mul_f64(self.scale)
    }
}

pub(crate) struct Context {
    pub(crate) settings: Settings,
    pub(crate) stop: Stop,
    /// The only directory that phases write to. It is removed at the end.
    pub(crate) dir: WorkDir,
}
