//! `graven-bench cold`: loads on more data than the server's memory, each beside a client of one cached key.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use api::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};
use clap::{Args, ValueEnum, value_parser};
use prost::Message;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use server_base::prefix::end_of;

use crate::calls::{BACKOFF, CallResult, CallSource, NextCall, drive};
use crate::client::{Client, Method, Servers, Target, call_unary, log_in};
use crate::error::{Error, Result};
use crate::load::response;
use crate::measure::{Latencies, Stop, Table, median, parse_duration, print_line, units};

const PREFIX: &str = "graven-bench/cold/";
const HOT_KEY: &str = "graven-bench/hot";
const PAGE_KEYS: u64 = 500;
const HOT_PAUSE: Duration = Duration::from_millis(2);
/// Values are cut from this many random bytes, too many for a server's dictionary.
const NOISE_BYTES: usize = 32 << 20;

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
    let (mut client, mut calls) = (Client::connect(&target, 1)?, ColdCalls::new(arguments));
    calls.fill(&mut client, &stop)?;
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

struct ColdCalls<'a> {
    arguments: &'a Arguments,
    random: ChaCha8Rng,
    noise: bytes::Bytes,
    /// The load and its end; `None` while the keys are put for the first time.
    round: Option<(Load, Instant)>,
    unwritten: Vec<u64>,
    /// By client: the key of its call.
    sent: Vec<u64>,
    next_page: u64,
    resume_at: Instant,
    keys: u64,
}

impl<'a> ColdCalls<'a> {
    fn new(arguments: &'a Arguments) -> Self {
        let (mut random, mut noise) = (ChaCha8Rng::seed_from_u64(1), vec![0_u8; NOISE_BYTES]);
        random.fill(&mut noise[..]);
        ColdCalls {
            arguments,
            random,
            noise: noise.into(),
            round: None,
            unwritten: Vec::new(),
            sent: vec![0; arguments.clients.into()],
            next_page: 0,
            resume_at: Instant::now(),
            keys: 0,
        }
    }

    fn fill(&mut self, client: &mut Client, stop: &Stop) -> Result<()> {
        let wanted = self.arguments.key_space;
        let count =
            RangeRequest { key: key(0), range_end: key(wanted), count_only: true, ..Default::default() };
        let found = call_unary::<RangeResponse>(client, 0, Method::Range, &count)
            .map_err(|why| Error::Wrong(format!("cannot count the keys: {why}")))?;
        if found.count.unsigned_abs() < wanted {
            self.unwritten = (0..wanted).collect();
            self.unwritten.shuffle(&mut self.random);
        }
        while !self.unwritten.is_empty() {
            drive(client, self.sent.len(), stop, None, self)?;
        }
        Ok(())
    }

    /// Returns the keys per second, and the p99 of the hot get and put in microseconds.
    fn measure(&mut self, load: Load, client: &mut Client, target: &Target, stop: &Stop) -> Result<[f64; 3]> {
        let (started, has_ended) = (Instant::now(), &AtomicBool::new(false));
        self.round = Some((load, started + self.arguments.duration));
        self.keys = 0;
        std::thread::scope(|scope| {
            let hot = [Method::Range, Method::Put].map(|method| {
                scope.spawn(move || -> Result<f64> {
                    let mut calls = HotCalls { method, has_ended, due: started, latencies: Latencies::new() };
                    drive(&mut Client::connect(target, 1)?, 1, stop, None, &mut calls)?;
                    Ok(calls.latencies.micros(0.99))
                })
            });
            let result =
                drive(client, if load == Load::List { 1 } else { self.sent.len() }, stop, None, self);
            let rate = self.keys as f64 / started.elapsed().as_secs_f64();
            has_ended.store(true, Ordering::Relaxed);
            let [get, put] = hot.map(|thread| thread.join().expect("a client does not panic"));
            result?;
            Ok([rate, get?, put?])
        })
    }
}

impl CallSource for ColdCalls<'_> {
    fn next(&mut self, client: usize, now: Instant, message: &mut Vec<u8>) -> Result<NextCall> {
        if now < self.resume_at {
            return Ok(NextCall::At(self.resume_at));
        }
        let number = match self.round {
            None => self.unwritten.pop(),
            Some((_, end)) if now >= end => None,
            Some((Load::List, _)) => Some(self.next_page),
            Some(_) => Some(self.random.random_range(0..self.arguments.key_space)),
        };
        let Some(number) = number else { return Ok(NextCall::End) };
        self.sent[client] = number;
        let mut range = RangeRequest { key: key(number), ..Default::default() };
        match self.round {
            Some((Load::Get, _)) => {}
            Some((Load::List, _)) => {
                range.range_end = end_of(PREFIX.as_bytes()).into();
                range.limit = PAGE_KEYS.cast_signed();
                self.next_page =
                    if number + PAGE_KEYS < self.arguments.key_space { number + PAGE_KEYS } else { 0 };
            }
            Some((Load::Put, _)) | None => {
                let bytes = self.arguments.value_size as usize;
                let start = self.random.random_range(0..NOISE_BYTES - bytes);
                let (value, prev_kv) = (self.noise.slice(start..start + bytes), self.round.is_some());
                *message =
                    PutRequest { key: range.key, value, prev_kv, ..Default::default() }.encode_to_vec();
                return Ok(NextCall::Call(Method::Put));
            }
        }
        *message = range.encode_to_vec();
        Ok(NextCall::Call(Method::Range))
    }

    fn done(&mut self, done: CallResult<'_>) -> Result<()> {
        let number = self.sent[done.client];
        match (accepted(&done)?, self.round) {
            (None, round) => {
                self.resume_at = done.at + BACKOFF;
                self.unwritten.extend(round.is_none().then_some(number));
            }
            (Some(message), Some((Load::List | Load::Get, _))) => {
                let range = response::range(message).ok().filter(|range| key(number) == range.first);
                self.keys +=
                    range.ok_or_else(|| Error::Wrong(format!("a read did not return key {number}")))?.kvs;
            }
            (Some(_), _) => self.keys += 1,
        }
        Ok(())
    }
}

/// Gets or puts of one key, one at a time.
struct HotCalls<'a> {
    method: Method,
    has_ended: &'a AtomicBool,
    due: Instant,
    latencies: Latencies,
}

impl CallSource for HotCalls<'_> {
    fn next(&mut self, _: usize, now: Instant, message: &mut Vec<u8>) -> Result<NextCall> {
        if self.has_ended.load(Ordering::Relaxed) {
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
