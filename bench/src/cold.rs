//! `graven-bench cold`: loads on more data than the server's memory, each beside a client of one cached key.

use std::time::{Duration, Instant};

use api::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};
use clap::{Args, ValueEnum, value_parser};
use prost::Message;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use server_base::prefix::end_of;

use crate::calls::{BACKOFF, CallResult, CallSource, Handled, NextCall, call_each, drive};
use crate::client::{Client, Method, Servers, Target, call_unary, log_in};
use crate::error::{Error, Result};
use crate::load::job::values::Values;
use crate::load::wire;
use crate::measure::{Latencies, Stop, Table, median, parse_duration, print_line, units};
use crate::runner::Runner;

const PREFIX: &str = "graven-bench/cold/";
const HOT_KEY: &str = "graven-bench/hot";
const PAGE_KEYS: u64 = 500;
const HOT_PAUSE: Duration = Duration::from_millis(2);

#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// The loads to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "list,get,put")]
    loads: Vec<Load>,
    /// The number of keys. They are first put in random order, unless the server has them.
    #[arg(long, value_name = "COUNT", default_value_t = 100_000, value_parser = value_parser!(u64).range(1..=100_000_000))]
    key_space: u64,
    /// The size of a random value.
    #[arg(long, value_name = "BYTES", default_value_t = 10_000, value_parser = value_parser!(u32).range(..=1 << 20))]
    value_size: u32,
    /// Gets or puts in flight.
    #[arg(long, value_name = "COUNT", default_value_t = 32, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// The length of one round of one load.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    duration: Duration,
    /// The results are medians of this many rounds.
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    #[command(flatten)]
    servers: Servers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Load {
    /// A list in pages of 500 keys.
    List,
    /// Gets of random keys.
    Get,
    /// Puts of random keys that return the previous value.
    Put,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let (stop, mut target) = (Stop::listen()?, arguments.servers.target()?);
    log_in(&mut target, arguments.servers.credentials()?.as_ref())?;
    let (mut client, mut random) = (Client::connect(&target, 1)?, ChaCha8Rng::seed_from_u64(1));
    fill(arguments, &mut client, &mut random, &stop)?;
    let (sent, now) = (vec![0; arguments.clients.into()], Instant::now());
    let mut calls = ColdCalls {
        arguments,
        random,
        load: Load::List,
        end: now,
        sent,
        next_page: 0,
        resume_at: now,
        keys: 0,
    };
    let mut table = Table::labeled(1, ["load", "keys/s", "p99 of a hot get", "p99 of a hot put"]);
    for &load in &arguments.loads {
        let rounds = (0..arguments.rounds).map(|_| calls.measure(load, &mut client, &target, &stop));
        let rounds = rounds.collect::<Result<Vec<_>>>()?;
        let [rate, get, put] = [0, 1, 2]
            .map(|at| median(&rounds.iter().map(|round| round[at]).collect::<Vec<_>>()).unwrap_or_default());
        let name = match load {
            Load::List => format!("a list in pages of {PAGE_KEYS}"),
            Load::Get => format!("{} random gets at a time", arguments.clients),
            Load::Put => format!("{} random puts with prev_kv at a time", arguments.clients),
        };
        table.row([name, units::number(rate), units::micros(get), units::micros(put)]);
    }
    print_line(table);
    Ok(())
}

fn key(number: u64) -> bytes::Bytes {
    format!("{PREFIX}{number:09}").into()
}

/// The response, or `None` if the server applies backpressure.
fn accepted<'a>(done: &CallResult<'a>) -> Result<Option<&'a [u8]>> {
    match done.response {
        Ok(response) => Ok(Some(response)),
        Err(_) if done.is_backpressure() => Ok(None),
        Err(failure) => Err(Error::Wrong(format!("a request failed: {failure}"))),
    }
}

fn put(arguments: &Arguments, number: u64, random: &mut ChaCha8Rng, prev_kv: bool) -> Vec<u8> {
    let (key, mut value) = (key(number), vec![0; arguments.value_size as usize]);
    Values::OF_CLUSTERS.fill(&key, random.random(), &mut value);
    PutRequest { key, value: value.into(), prev_kv, ..Default::default() }.encode_to_vec()
}

fn fill(arguments: &Arguments, client: &mut Client, random: &mut ChaCha8Rng, stop: &Stop) -> Result<()> {
    let wanted = arguments.key_space;
    let count = RangeRequest { key: key(0), range_end: key(wanted), count_only: true, ..Default::default() };
    let found = call_unary::<RangeResponse>(client, 0, Method::Range, &count)
        .map_err(|why| Error::Wrong(format!("cannot count the keys: {why}")))?;
    if found.count.unsigned_abs() >= wanted {
        return Ok(());
    }
    let mut numbers = Vec::from_iter(0..wanted);
    numbers.shuffle(random);
    let puts = numbers.into_iter().map(|number| ((), put(arguments, number, random, false)));
    call_each(client, arguments.clients.into(), stop, Method::Put, puts, |(), done| {
        Ok(accepted(&done)?.map_or(Handled::Repeat, |_| Handled::Done))
    })
}

struct ColdCalls<'a> {
    arguments: &'a Arguments,
    random: ChaCha8Rng,
    /// That of the current round, and its end.
    load: Load,
    end: Instant,
    /// By client: the key of its call.
    sent: Vec<u64>,
    next_page: u64,
    resume_at: Instant,
    keys: u64,
}

impl ColdCalls<'_> {
    /// Returns the keys per second, and the p99 of the hot get and put in microseconds.
    fn measure(&mut self, load: Load, client: &mut Client, target: &Target, stop: &Stop) -> Result<[f64; 3]> {
        let (runner, started) = (&Runner::endless(stop), Instant::now());
        (self.load, self.end, self.keys) = (load, started + self.arguments.duration, 0);
        let hot = |method| {
            let mut calls = HotCalls { method, runner, due: started, latencies: Latencies::new() };
            drive(&mut Client::connect(target, 1)?, 1, stop, None, &mut calls)?;
            Ok::<_, Error>(calls.latencies.micros(0.99))
        };
        let cold = || {
            drive(client, if load == Load::List { 1 } else { self.sent.len() }, stop, None, self)?;
            Ok::<_, Error>(self.keys as f64 / started.elapsed().as_secs_f64())
        };
        let (rate, hot) = runner.supervise([Method::Range, Method::Put], hot, cold)?;
        let (rate, hot) = (rate?, hot?);
        Ok([rate, hot[0], hot[1]])
    }
}

impl CallSource for ColdCalls<'_> {
    fn next(&mut self, client: usize, now: Instant, message: &mut Vec<u8>) -> Result<NextCall> {
        if now < self.resume_at {
            return Ok(NextCall::At(self.resume_at));
        }
        if now >= self.end {
            return Ok(NextCall::End);
        }
        let space = self.arguments.key_space;
        let number =
            if self.load == Load::List { self.next_page } else { self.random.random_range(0..space) };
        self.sent[client] = number;
        let mut range = RangeRequest { key: key(number), ..Default::default() };
        match self.load {
            Load::Get => {}
            Load::List => {
                (range.range_end, range.limit) = (end_of(PREFIX.as_bytes()).into(), PAGE_KEYS.cast_signed());
                self.next_page = if number + PAGE_KEYS < space { number + PAGE_KEYS } else { 0 };
            }
            Load::Put => {
                *message = put(self.arguments, number, &mut self.random, true);
                return Ok(NextCall::Call(Method::Put));
            }
        }
        *message = range.encode_to_vec();
        Ok(NextCall::Call(Method::Range))
    }

    fn done(&mut self, done: CallResult<'_>) -> Result<()> {
        let number = self.sent[done.client];
        match accepted(&done)? {
            None => self.resume_at = done.at + BACKOFF,
            Some(_) if self.load == Load::Put => self.keys += 1,
            Some(message) => {
                let range = wire::range(message).ok().filter(|range| key(number) == range.first.key);
                self.keys +=
                    range.ok_or_else(|| Error::Wrong(format!("a read did not return key {number}")))?.kvs;
            }
        }
        Ok(())
    }
}

/// Gets or puts of one key, one at a time.
struct HotCalls<'a> {
    method: Method,
    runner: &'a Runner<'a>,
    due: Instant,
    latencies: Latencies,
}

impl CallSource for HotCalls<'_> {
    fn next(&mut self, _: usize, now: Instant, message: &mut Vec<u8>) -> Result<NextCall> {
        if self.runner.has_ended() {
            return Ok(NextCall::End);
        }
        if now < self.due {
            return Ok(NextCall::At(self.due));
        }
        let key = HOT_KEY.into();
        *message = match self.method {
            Method::Put => {
                PutRequest { key, value: vec![b'v'; 256].into(), ..Default::default() }.encode_to_vec()
            }
            _ => RangeRequest { key, ..Default::default() }.encode_to_vec(),
        };
        Ok(NextCall::Call(self.method))
    }

    fn done(&mut self, done: CallResult<'_>) -> Result<()> {
        if accepted(&done)?.is_some() {
            self.latencies.record(done.at.saturating_duration_since(done.sent));
        }
        self.due = done.at + HOT_PAUSE;
        Ok(())
    }
}
