//! The types that all phases of `graven-disk qualify` share with each other and with `check`.

use std::time::Duration;

use bench::measure::{Stop, WorkDir};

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
    /// Whether the run is only a smoke test.
    pub(crate) quick: bool,
    /// How the log makes appends durable.
    pub(crate) method: wal::Method,
    pub(crate) thresholds: Thresholds,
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

impl Target {
    pub(crate) fn nodes(self) -> u32 {
        self.nodes.unwrap_or(1_000)
    }

    pub(crate) fn program(self) -> Program {
        self.program.unwrap_or(Program::Graven)
    }
}

/// The user's limits from `--p99`, `--p999` and `--puts`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Thresholds {
    pub(crate) p99: Option<Duration>,
    pub(crate) p999: Option<Duration>,
    pub(crate) puts: Option<u64>,
}

impl Default for Settings {
    fn default() -> Settings {
        let (thresholds, target) = Default::default();
        Settings { scale: 1.0, quick: false, method: wal::Method::Auto, thresholds, target }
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
