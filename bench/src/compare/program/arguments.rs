//! The flags of `graven-compare`.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::builder::ArgPredicate;
use clap::{Parser, ValueEnum};

use super::command::{Command, check_dir, make_names_unique};
use super::cores::Cores;
use crate::error::{Error, Result};
use crate::load::{Kind, OPEN_CLIENTS, ReadOptions, STAMP_BYTES, ValueSizes, WatchOptions, rate};
use crate::measure::{check_outputs_beside, parse_duration, parse_duration_or_zero, value_name};

pub(super) const KEY_BYTES: usize = 16;
/// The connections of an open loop to each member that gets requests.
const OPEN_CONNECTIONS: usize = 2;
/// The page size of Kubernetes' clients.
pub(super) const LIST_PAGE: u32 = 500;
const MAX_WATCHED_KEYS: u64 = 10_000;
/// Like three API servers.
const WATCHERS_PER_KEY: u32 = 3;

const HELP: &str = "The shell runs each command, with {dir} replaced by a new directory, {client-port} and {peer-port} by free ports, \
and {endpoint} by 127.0.0.1:PORT:\n  --b 'etcd --data-dir {dir}/data --listen-client-urls http://{endpoint} --advertise-client-urls http://{endpoint} \
--listen-peer-urls http://127.0.0.1:{peer-port}'\n\nWith --members the command runs once per member, with {name} and \
{initial-cluster}. {flags} expands to all flags that a member without TLS needs:\n  --b 'etcd {flags}'\n\n\
A command with https://{endpoint} is measured over TLS, with generated certificates: \
{cert} and {key}, and their CA {cacert}.\n\nExit codes: 0 compared, 1 a server does not sync or requests failed, 2 the request cannot be \
carried out or a server exited midway, 130 interrupted.";

/// Compares two servers in turns on one disk: requests/s, latency, CPU, memory, bytes written.
#[derive(Parser, Clone, Debug)]
#[command(name = "graven-compare", version, after_help = HELP)]
pub(super) struct Arguments {
    /// The command that starts the first server. It must contain {flags}, or else {dir}, {client-port} or {endpoint},
    /// and {peer-port}.
    #[arg(long, value_name = "CMD")]
    a: String,
    /// The command that starts the second server.
    #[arg(long, value_name = "CMD", required_unless_present = "cores")]
    b: Option<String>,
    /// The name of the first server in the results. [default: the name of its binary]
    #[arg(long, value_name = "NAME")]
    name_a: Option<String>,
    /// The name of the second server.
    #[arg(long, value_name = "NAME")]
    name_b: Option<String>,

    /// The number of members per server. CPU, context switches, memory and bytes written are summed over all members.
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub(super) members: u8,
    /// Measure each server on these numbers of cores, with the client on the other cores. Without numbers: 1, 2, 4
    /// and so on up to half of the cores, and all of them.
    #[arg(long, value_name = "COUNT,...", value_delimiter = ',', num_args = 0..=1, value_parser = clap::value_parser!(u16).range(1..))]
    cores: Option<Vec<u16>>,
    /// A directory on the disk to use. Each server gets a new subdirectory in every round.
    #[arg(long, default_value = ".")]
    pub(super) dir: PathBuf,
    /// One directory for each member, on that member's own disk, instead of --dir.
    #[arg(long, value_name = "DIR,...", value_delimiter = ',', conflicts_with_all = ["dir", "sync_latency"])]
    pub(super) member_dirs: Vec<PathBuf>,
    /// Give each member a simulated disk below --dir whose syncs take this long: one time for all members, or one for
    /// each. Needs graven-layer, root and /dev/fuse.
    #[arg(long, value_name = "TIME,...", value_delimiter = ',', value_parser = parse_duration_or_zero)]
    pub(super) sync_latency: Vec<Duration>,
    /// The sync latency of the slow member in mixed-slow-follower and mixed-slow-leader.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "100ms", requires = "sync_latency")]
    pub(super) slow_sync_latency: Duration,
    /// Limit the writes to each simulated disk to this many bytes per second (25MiB/s).
    #[arg(long, value_name = "RATE", value_parser = byte_rate, requires = "sync_latency")]
    pub(super) byte_rate: Option<u64>,
    /// The round-trip time between members. Their traffic passes a relay, which also counts its bytes.
    #[arg(long, value_name = "TIME", value_parser = parse_duration_or_zero)]
    pub(super) round_trip: Option<Duration>,
    /// The program that mounts the simulated disks. [default: graven-layer, next to this binary or on the PATH]
    #[arg(long, value_name = "PROGRAM", requires = "sync_latency")]
    pub(super) layer: Option<PathBuf>,
    /// Move the leadership to this member before each load. [default: 1 if the members have disks of their own]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..=9))]
    leader: Option<u8>,
    /// The members that get the requests: leader, followers, all, or their numbers (1,2).
    #[arg(long, value_name = "MEMBERS", default_value = "leader")]
    pub(super) clients_at: ClientsAt,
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
    /// Instead of --loads, write this file from `graven-bench record` to an empty store, without a warm-up, and report the bytes
    /// written, stored and sent. --clients takes one number, by default 64.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["loads", "key_space", "value_size"])]
    pub(super) replay: Option<PathBuf>,
    /// Replay this many whole copies, instead of for --duration.
    #[arg(long, value_name = "COUNT", requires = "replay", conflicts_with = "duration", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) copies: Option<u32>,
    /// The time between two compactions in the load sustained.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10s")]
    pub(super) compact_every: Duration,
    /// How often the leader fails in leader-killed and leader-frozen, in each round.
    #[arg(long, value_name = "COUNT", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(super) failures: u32,
    /// The client counts to run each load with. Each client has one request in flight.
    #[arg(long, value_name = "COUNT,...", value_delimiter = ',', default_value = "1,64,256", default_value_if("replay", ArgPredicate::IsPresent, "64"), default_value_if("loads", "sustained", "256"), value_parser = clap::value_parser!(u32).range(1..=100_000))]
    clients: Vec<u32>,
    /// How many clients share a connection.
    #[arg(long, value_name = "COUNT", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(super) clients_per_connection: u32,
    /// Open loop: each load sends this many requests per second at random times, whether or not earlier ones have
    /// completed.
    #[arg(long, value_name = "PER_SECOND", value_parser = rate, conflicts_with_all = ["clients", "clients_per_connection"])]
    pub(super) rate: Option<f64>,
    /// The warm-up time of each load, which is not measured.
    #[arg(long, value_name = "TIME", value_parser = parse_duration_or_zero, default_value = "1s", default_value_if("loads", "sustained", "0"))]
    pub(super) warm_up: Duration,
    /// The measured time of each load.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "5s", default_value_if("loads", "sustained", "100s"))]
    pub(super) duration: Duration,
    /// The number of keys. All are written before the measurement, except for the load sustained.
    #[arg(long, value_name = "COUNT", default_value_t = 20_000, default_value_if("loads", "sustained", "5000000"), value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pub(super) key_space: u64,
    /// The size of a random value, a range of sizes (64-1024), or `pods` for generated pods of 3 to 20 KB.
    #[arg(long, value_name = "BYTES", default_value = "256")]
    pub(super) value_size: ValueSizes,
    /// The random seed.
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// How long the disk is probed before and after each server's turn.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "1s")]
    pub(super) probe: Duration,
    /// How often a turn is repeated if the disk's speed changed during it, or it had more than 5 % of steal time.
    #[arg(long, value_name = "COUNT", default_value_t = 2)]
    pub(super) retries: u8,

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
    /// Linearizable reads of single keys on the followers.
    RangeFollowers,
    /// Half puts, half linearizable reads.
    Mixed,
    /// Like mixed, while one follower's syncs take --slow-sync-latency. Requests go to the other members.
    MixedSlowFollower,
    /// Like mixed, while the leader's syncs take --slow-sync-latency. Requests go to the other members.
    MixedSlowLeader,
    /// Puts at the followers, while the leader is killed --failures times.
    LeaderKilled,
    /// Puts at the followers, while the leader is frozen with SIGSTOP --failures times.
    LeaderFrozen,
    /// Lists of all keys in pages of 500. Each page counts as a request.
    List,
    /// Puts to at most 10,000 keys, each of which has three watchers with prev-kv. Each event counts as a request.
    Watch,
    /// Puts to an empty store that is compacted regularly. It runs alone, by default for 100 s without a warm-up, with
    /// 256 clients on 5,000,000 keys.
    Sustained,
    /// Like mixed at --rate: alone, then beside a compaction of one old version of each key.
    BesideCompaction,
    /// Like mixed at --rate: alone, then beside a defragmentation after such a compaction.
    BesideDefrag,
    /// Like mixed at --rate, before and beside Graven's next checkpoint.
    BesideCheckpoint,
    /// Like mixed at --rate, before and beside the next full copy of Graven's continuous backup.
    BesideBackup,
    /// Like mixed at --rate: alone, then beside the download of a snapshot.
    BesideSnapshot,
    /// Like mixed at --rate: alone, then beside one client of the load list.
    BesideLists,
    /// Like mixed at --rate: alone, then beside the replacement of a follower by an empty member.
    BesideNewFollower,
    /// Like mixed at --rate: alone, then beside a thread that only uses a CPU, as a disturbing client does.
    BesideBusyThread,
}

impl Workload {
    /// The name on the command line.
    pub(super) fn name(self) -> String {
        value_name(self)
    }

    /// Whether the load runs beside a task of maintenance.
    pub(super) fn has_task(self) -> bool {
        self.name().starts_with("beside-")
    }

    pub(super) fn is_failover(self) -> bool {
        matches!(self, Workload::LeaderKilled | Workload::LeaderFrozen)
    }

    pub(super) fn has_slow_member(self) -> bool {
        matches!(self, Workload::MixedSlowFollower | Workload::MixedSlowLeader)
    }

    pub(super) fn kind(self, key_space: u64) -> Kind {
        match self {
            Workload::List => Kind::List { page: LIST_PAGE },
            Workload::Watch => {
                let watched_keys = key_space.min(MAX_WATCHED_KEYS) as u32;
                let watchers = watched_keys * WATCHERS_PER_KEY;
                Kind::Watch(WatchOptions { streams: WATCHERS_PER_KEY, watchers, watched_keys, prev_kv: true })
            }
            Workload::Put | Workload::Sustained | Workload::LeaderKilled | Workload::LeaderFrozen => {
                Kind::Put
            }
            Workload::Range | Workload::RangeFollowers => Kind::Range(ReadOptions::default()),
            _ => Kind::Mixed { reads: 0.5, options: ReadOptions::default() },
        }
    }
}

fn byte_rate(text: &str) -> Result<u64, &'static str> {
    let text = text.strip_suffix("/s").unwrap_or(text);
    let parse = |(unit, shift): (&str, u32)| {
        text.strip_suffix(unit)?.parse::<u32>().ok().map(|count| u64::from(count) << shift)
    };
    let bytes = [("KiB", 10), ("MiB", 20), ("GiB", 30)].into_iter().find_map(parse);
    bytes
        .filter(|bytes| *bytes > 0)
        .ok_or("give a whole number of KiB, MiB or GiB per second, such as 25MiB/s")
}

impl Arguments {
    /// Validates the flags and returns the server commands.
    pub(super) fn commands(&self) -> Result<Vec<Command>> {
        let mut commands = vec![Command::parse('a', &self.a, self.name_a.as_deref())?];
        commands.extend(
            self.b.as_ref().map(|line| Command::parse('b', line, self.name_b.as_deref())).transpose()?,
        );
        make_names_unique(&mut commands);
        for command in &commands {
            let lacks =
                |what: &str| Err(Error::Usage(format!("{}: has neither {{flags}} nor {what}", command.flag)));
            if self.members > 1 && !command.has("{initial-cluster}") {
                return lacks("{initial-cluster}: its members would not find each other");
            }
            if self.round_trip.is_some() && !command.has("{advertised-peer-port}") {
                return lacks("{advertised-peer-port}, which --round-trip needs");
            }
        }
        self.check_loads().and_then(|()| self.check_members()).map_err(Error::Usage)?;
        self.dirs().1.iter().try_for_each(|dir| check_dir(self.dirs().0, dir))?;
        let requested = [("--json", &self.json), ("--html", &self.html)];
        check_outputs_beside(
            self.replay.as_deref(),
            requested.map(|(option, path)| (option, path.as_deref())),
        )?;
        self.on_cores(commands)
    }

    /// With `--cores`, repeats each command for each number of cores.
    fn on_cores(&self, commands: Vec<Command>) -> Result<Vec<Command>> {
        let Some(counts) = &self.cores else { return Ok(commands) };
        if let Some(load) =
            self.loads.iter().find(|load| load.is_failover() || **load == Workload::BesideNewFollower)
        {
            return Err(Error::Usage(format!("--cores cannot be used with --loads {}", load.name())));
        }
        let all = Cores::for_counts(counts)?;
        Ok(commands.iter().flat_map(|command| all.iter().map(move |cores| command.on(cores))).collect())
    }

    fn check_loads(&self) -> Result<(), String> {
        if self.replay.is_some() && self.clients.len() > 1 {
            return Err("--replay needs an empty store: give one number as --clients".to_owned());
        }
        if self.is_sustained() && (self.loads.len() > 1 || self.client_counts().len() > 1) {
            let remedy = "give no other load, and one number as --clients";
            return Err(format!("--loads sustained needs an empty store: {remedy}"));
        }
        if let Some(load) = self.loads.iter().find(|load| load.has_task() && self.rate.is_none()) {
            return Err(format!("--loads {} is an open loop: give --rate", load.name()));
        }
        if self.loads.contains(&Workload::Watch) && self.value_size.min < STAMP_BYTES {
            let why = "to identify the put of an event";
            return Err(format!("--loads watch needs a --value-size of at least {STAMP_BYTES} {why}"));
        }
        let twice = |clients: &&u32| self.clients.iter().filter(|other| other == clients).count() > 1;
        let repeated = self.clients.iter().find(twice);
        repeated
            .map_or(Ok(()), |clients| Err(format!("--clients has {clients} twice; give each number once")))
    }

    /// Checks the flags that depend on the number of members.
    fn check_members(&self) -> Result<(), String> {
        let members = usize::from(self.members);
        let (latencies, dirs) = (self.sync_latency.len(), self.member_dirs.len());
        if latencies > 1 && latencies != members {
            return Err(format!(
                "--sync-latency has {latencies} values and --members is {members}; give one value, or one for each \
                 member"
            ));
        }
        if dirs > 0 && dirs != members {
            return Err(format!(
                "--member-dirs has {dirs} entries and --members is {members}; give one directory for each member"
            ));
        }
        if let Some(leader) = self.leader.filter(|leader| *leader > self.members) {
            return Err(format!("--leader {leader}: there is no such member with --members {members}"));
        }
        if members == 1 && self.loads.contains(&Workload::RangeFollowers) {
            return Err("--loads range-followers needs followers: give --members 3".to_owned());
        }
        if self.round_trip.is_some() && members == 1 {
            return Err("--round-trip needs a cluster: give --members 3".to_owned());
        }
        if let Some(load) = self.loads.iter().find(|load| load.is_failover() && members < 3) {
            return Err(format!(
                "--loads {} needs a majority without the leader: give --members 3",
                load.name()
            ));
        }
        if self.loads.contains(&Workload::BesideNewFollower)
            && (members < 3 || self.clients_at != ClientsAt::Leader)
        {
            return Err("--loads beside-new-follower needs --members 3, and --clients-at leader".to_owned());
        }
        let clients_at = self.clients_at.members(0, members);
        if clients_at.is_empty() || clients_at.iter().any(|member| *member >= members) {
            return Err(format!(
                "--clients-at {}: there is no such member with --members {members}",
                self.clients_at
            ));
        }
        match self.loads.iter().find(|load| load.has_slow_member()) {
            Some(load) if members == 1 || latencies == 0 => Err(format!(
                "--loads {} needs a cluster on simulated disks: give --members 3 and --sync-latency",
                load.name()
            )),
            _ => Ok(()),
        }
    }

    /// The directories to work in, and the flag that gave them.
    pub(super) fn dirs(&self) -> (&'static str, &[PathBuf]) {
        if self.member_dirs.is_empty() {
            ("--dir", std::slice::from_ref(&self.dir))
        } else {
            ("--member-dirs", &self.member_dirs)
        }
    }

    /// The sync latency of each member. Empty without simulated disks.
    pub(super) fn sync_latencies(&self) -> Vec<Duration> {
        self.sync_latency.iter().copied().cycle().take(self.members.into()).collect()
    }

    pub(super) fn is_sustained(&self) -> bool {
        self.loads.contains(&Workload::Sustained)
    }

    pub(super) fn has_member_disks(&self) -> bool {
        !self.member_dirs.is_empty() || !self.sync_latency.is_empty()
    }

    /// The index of the member that must lead. If the disks can differ, the results must not depend on an election.
    pub(super) fn leader(&self) -> Option<usize> {
        self.leader.map(|number| usize::from(number) - 1).or(self.has_member_disks().then_some(0))
    }

    /// The client counts to run each load with. In an open loop, the count is the limit on requests in flight.
    pub(super) fn client_counts(&self) -> &[u32] {
        if self.rate.is_some() { &[OPEN_CLIENTS as u32] } else { &self.clients }
    }

    /// An upper bound on the size of all keys and values.
    pub(super) fn fill_bytes(&self) -> u64 {
        self.key_space.saturating_mul((KEY_BYTES + self.value_size.max) as u64)
    }

    /// The number of connections for `clients` clients of `members` members.
    pub(super) fn connections(&self, clients: u32, members: usize) -> usize {
        if self.rate.is_some() {
            return OPEN_CONNECTIONS * members;
        }
        clients.div_ceil(self.clients_per_connection) as usize
    }
}

/// The value of `--clients-at`. Members are numbered from 1 on the command line and in results, and indexed from 0
/// in the code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ClientsAt {
    Leader,
    Followers,
    All,
    Members(Vec<usize>),
}

impl ClientsAt {
    pub(super) fn members(&self, leader: usize, count: usize) -> Vec<usize> {
        match self {
            ClientsAt::Leader => vec![leader],
            ClientsAt::Followers => all_except(leader, count),
            ClientsAt::All => (0..count).collect(),
            ClientsAt::Members(members) => members.clone(),
        }
    }
}

impl FromStr for ClientsAt {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<ClientsAt, &'static str> {
        match text {
            "leader" => Ok(ClientsAt::Leader),
            "followers" => Ok(ClientsAt::Followers),
            "all" => Ok(ClientsAt::All),
            _ => text
                .split(',')
                .map(|number| number.parse::<usize>().ok()?.checked_sub(1))
                .collect::<Option<_>>()
                .map(ClientsAt::Members)
                .ok_or("give leader, followers, all, or member numbers such as 1,2"),
        }
    }
}

impl fmt::Display for ClientsAt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientsAt::Leader => f.write_str("leader"),
            ClientsAt::Followers => f.write_str("followers"),
            ClientsAt::All => f.write_str("all"),
            ClientsAt::Members(members) => {
                let numbers: Vec<String> = members.iter().map(|member| (member + 1).to_string()).collect();
                f.write_str(&numbers.join(","))
            }
        }
    }
}

pub(super) fn all_except(member: usize, count: usize) -> Vec<usize> {
    (0..count).filter(|other| *other != member).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_members_by_role_or_number() {
        for (text, members) in
            [("leader", &[1][..]), ("followers", &[0, 2]), ("all", &[0, 1, 2]), ("3,1", &[2, 0])]
        {
            let clients_at: ClientsAt = text.parse().unwrap();
            assert_eq!(
                (clients_at.members(1, 3).as_slice(), clients_at.to_string().as_str()),
                (members, text)
            );
        }
        for text in ["", "0", "1,", "-1", "some"] {
            assert!(text.parse::<ClientsAt>().is_err(), "{text:?}");
        }
    }
}
