//! The flags of `compare`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use measure::check_outputs;

use super::command::{Command, check_dir, make_names_unique};
use crate::error::{Error, Result};
use crate::load::{Kind, ReadOptions, ValueSizes, parse_duration, parse_duration_or_zero};

pub(super) const KEY_BYTES: usize = 16;

/// `graven-bench compare`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// The command that starts the first server. It must contain {dir}, {client-port} or {endpoint}, and {peer-port}.
    #[arg(long, value_name = "CMD")]
    a: String,
    /// The command that starts the second server.
    #[arg(long, value_name = "CMD")]
    b: String,
    /// The command that starts a third server.
    #[arg(long, value_name = "CMD")]
    c: Option<String>,
    /// The command that starts a fourth server.
    #[arg(long, value_name = "CMD")]
    d: Option<String>,
    /// The name of the first server in the results. [default: the name of its binary]
    #[arg(long, value_name = "NAME")]
    name_a: Option<String>,
    /// The name of the second server.
    #[arg(long, value_name = "NAME")]
    name_b: Option<String>,
    /// The name of the third server.
    #[arg(long, value_name = "NAME", requires = "c")]
    name_c: Option<String>,
    /// The name of the fourth server.
    #[arg(long, value_name = "NAME", requires = "d")]
    name_d: Option<String>,

    /// The number of members per server. Loads go to the leader. CPU, memory and bytes written are summed over all
    /// members.
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub(super) members: u8,
    /// A directory on the disk to use. Each server gets a new subdirectory in every round.
    #[arg(long, default_value = ".")]
    pub(super) dir: PathBuf,
    /// How many times each server is started and measured.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub(super) rounds: u32,
    /// The loads, which run in this order in every round.
    #[arg(
        long,
        value_enum,
        value_name = "LOAD,...",
        value_delimiter = ',',
        default_value = "put,range,mixed"
    )]
    pub(super) loads: Vec<Workload>,
    /// The client counts to run each load with. Each client has one request in flight.
    #[arg(long, value_name = "COUNT,...", value_delimiter = ',', default_value = "1,64,256", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(super) clients: Vec<u32>,
    /// How many clients share a connection.
    #[arg(long, value_name = "COUNT", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(super) clients_per_connection: u32,
    /// The warm-up time of each load, which is not measured.
    #[arg(long, value_name = "TIME", value_parser = parse_duration_or_zero, default_value = "1s")]
    pub(super) warm_up: Duration,
    /// The measured time of each load.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "5s")]
    pub(super) duration: Duration,
    /// The number of keys. All are written before the measurement.
    #[arg(long, value_name = "COUNT", default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pub(super) key_space: u64,
    /// The size of a value, or a range of sizes (64-1024).
    #[arg(long, value_name = "BYTES", default_value = "256")]
    pub(super) value_size: ValueSizes,
    /// The random seed.
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// How long the disk is probed before and after each server's turn.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "1s")]
    pub(super) probe: Duration,

    /// Write all results to FILE as JSON.
    #[arg(long, value_name = "FILE")]
    pub(super) json: Option<PathBuf>,
    /// Write an HTML report with charts to FILE.
    #[arg(long, value_name = "FILE")]
    pub(super) html: Option<PathBuf>,
}

/// The loads of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Workload {
    /// Puts.
    Put,
    /// Linearizable reads of single keys.
    Range,
    /// Serializable reads of single keys.
    RangeSerializable,
    /// Linearizable reads of single keys on the followers.
    RangeFollowers,
    /// Half puts, half linearizable reads.
    Mixed,
}

impl Workload {
    /// The name on the command line.
    pub(super) fn name(self) -> &'static str {
        match self {
            Workload::Put => "put",
            Workload::Range => "range",
            Workload::RangeSerializable => "range-serializable",
            Workload::RangeFollowers => "range-followers",
            Workload::Mixed => "mixed",
        }
    }

    pub(super) fn kind(self) -> Kind {
        match self {
            Workload::Put => Kind::Put,
            Workload::Range | Workload::RangeFollowers => Kind::Range(ReadOptions::default()),
            Workload::RangeSerializable => {
                Kind::Range(ReadOptions { serializable: true, ..ReadOptions::default() })
            }
            Workload::Mixed => Kind::Mixed { reads: 0.5, options: ReadOptions::default() },
        }
    }
}

impl Arguments {
    /// Validates the flags and returns the server commands.
    pub(super) fn commands(&self) -> Result<Vec<Command>> {
        let given = [
            ('a', Some(&self.a), &self.name_a),
            ('b', Some(&self.b), &self.name_b),
            ('c', self.c.as_ref(), &self.name_c),
            ('d', self.d.as_ref(), &self.name_d),
        ];
        let given = given.into_iter().filter_map(|(letter, line, name)| Some((letter, line?, name)));
        let mut commands = given
            .map(|(letter, line, name)| Command::parse(letter, line, name.as_deref()))
            .collect::<Result<Vec<Command>>>()?;
        make_names_unique(&mut commands);
        if let Some(command) = commands.iter().find(|command| self.members > 1 && !command.forms_cluster()) {
            let what = "has neither {flags} nor {initial-cluster}: its members would not find each other";
            return Err(Error::Usage(format!("{}: {what}", command.flag)));
        }
        if self.members == 1 && self.loads.contains(&Workload::RangeFollowers) {
            return Err(Error::Usage("--loads range-followers needs followers: give --members 3".to_owned()));
        }
        check_dir(&self.dir)?;
        let requested = [("--json", &self.json), ("--html", &self.html)];
        check_outputs(requested.map(|(option, path)| (option, path.as_deref())))?;
        let twice = |clients: &u32| self.clients.iter().filter(|other| *other == clients).count() > 1;
        if let Some(clients) = self.clients.iter().find(|clients| twice(clients)) {
            return Err(Error::Usage(format!("--clients has {clients} twice; give each number once")));
        }
        Ok(commands)
    }

    /// An upper bound on the size of all keys and values.
    pub(super) fn fill_bytes(&self) -> u64 {
        self.key_space.saturating_mul((KEY_BYTES + self.value_size.max) as u64)
    }

    /// The number of connections for `clients` clients.
    pub(super) fn connections(&self, clients: u32) -> usize {
        clients.div_ceil(self.clients_per_connection) as usize
    }
}
