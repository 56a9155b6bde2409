//! `ycsb`: turns the properties of YCSB's `CoreWorkload` into a plan. A record is one value, which has all its fields.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;

use super::arguments::{Load, LoadArguments};
use super::distributions::{Distribution, Lengths, Skew};
use super::embedded::Session;
use super::job::store::Store;
use super::job::values::{MAX_VALUE_BYTES, ValueSizes};
use super::job::{Action, Job};
use super::keys::{Choice, KeyFormat, Keys, YCSB_PREFIX};
use super::plan::{Kind, Plan};
use super::schedule::End;
use crate::error::{Error, Result};
use crate::measure::{note, printable, read_text, units};
use crate::runner::series::Steady;

/// The names of the actions, which are also those of their properties without the hyphens and `proportion`.
const NAMES: [&str; 5] = ["read", "update", "insert", "scan", "read-modify-write"];
const WORKLOADS: [(&str, &str); 6] = [
    ("a", "readproportion=0.5\nupdateproportion=0.5"),
    ("b", "readproportion=0.95\nupdateproportion=0.05"),
    ("c", "readproportion=1"),
    ("d", "readproportion=0.95\ninsertproportion=0.05\nrequestdistribution=latest"),
    ("e", "scanproportion=0.95\ninsertproportion=0.05\nmaxscanlength=100"),
    ("f", "readproportion=0.5\nreadmodifywriteproportion=0.5"),
];
const OF_ALL_WORKLOADS: &str = "readproportion=0\nupdateproportion=0\ninsertproportion=0\nscanproportion=0\n\
    readmodifywriteproportion=0\nrequestdistribution=zipfian";
/// The beginnings of the properties that do not change the load. Every value is read whole, and verified.
const HARMLESS: &str = "columnfamily core_workload_insertion_retry_ dataintegrity exporter exportfile fieldnameprefix \
    hdrhistogram. histogram. label latencytrackederrors measurement readallfields reportlatencyforeacherror status table \
    timeseries.";
/// The last parts of the properties with which YCSB finds a database.
const OF_CONNECTIONS: &str = "db dir driver endpoints host hosts passwd password port url user username";
/// The digits of the greatest hash.
const HASH_DIGITS: usize = 19;
const MAX_FIELDS: u64 = 10_000;

/// `graven-bench ycsb`.
#[derive(Args, Clone, Debug)]
pub(crate) struct YcsbArguments {
    /// A letter from a to f, or a property file of YCSB. Later ones override earlier ones, and flags override all.
    #[arg(required = true, value_name = "WORKLOAD")]
    workloads: Vec<String>,
    /// Set one property, as in YCSB.
    #[arg(short, long = "property", value_name = "NAME=VALUE")]
    properties: Vec<String>,
}

fn parse<'a>(words: impl IntoIterator<Item = &'a str>) -> Result<Plan> {
    let Load { own, shared } = Load::parse(words)?;
    Plan::ycsb(&own, &shared)
}

/// Runs the workloads one after another on one store, as YCSB's manual does, and returns their rates over the last
/// three quarters. `flags` are those of `graven-bench ycsb`, with `--engine`. `open` is called for the preload, and
/// again after it.
pub fn ycsb_rates(
    workloads: &[&str],
    flags: &[&str],
    open: &mut dyn FnMut(&Path) -> Result<Box<dyn Store>>,
) -> Result<Vec<Option<Steady>>> {
    let plan = |workload: &&str| parse([*workload].into_iter().chain(flags.iter().copied()));
    let mut plans = workloads.iter().map(plan).collect::<Result<Vec<_>>>()?;
    let Some(first @ Plan { job: Some(Job { records, .. }), .. }) = &plans.first().cloned() else {
        return Ok(Vec::new());
    };
    let mut session = Session::open(first, open)?;
    let measure = |(plan, workload): (&mut Plan, &&str)| {
        plan.job.iter_mut().for_each(|job| job.records = records.clone());
        let document = session.measure(workload, plan)?;
        super::show::others(&document.results).into_iter().for_each(note);
        document
            .error_text()
            .map_or(Ok(Steady::of(&document.results.rates())), |text| Err(Error::Wrong(text)))
    };
    plans.iter_mut().zip(workloads).map(measure).collect()
}

impl YcsbArguments {
    fn read(&self, arguments: &LoadArguments) -> Result<Properties> {
        let mut properties = Properties::default();
        for name in &self.workloads {
            if let Some((_, text)) = WORKLOADS.iter().find(|(letter, _)| letter.eq_ignore_ascii_case(name)) {
                properties.add(&format!("{OF_ALL_WORKLOADS}\n{text}"));
                continue;
            }
            let hint = |error| {
                Error::Usage(format!("{error}; a workload is a letter from a to f, or a property file"))
            };
            let mut of_file = Properties::default();
            of_file.add(&read_text(Path::new(name)).map_err(hint)?);
            if of_file.0.is_empty() {
                return Err(hint(Error::Usage(printable(&format!("{name} has no properties")))));
            }
            arguments.files.check_beside([Path::new(name)])?;
            properties.0.append(&mut of_file.0);
        }
        self.properties.iter().for_each(|line| properties.add(line));
        Ok(properties)
    }
}

impl Plan {
    /// Fails with [`Error::Usage`] for a property that is unknown, invalid, or cannot be honored.
    pub(crate) fn ycsb(own: &YcsbArguments, arguments: &LoadArguments) -> Result<Plan> {
        let mut properties = own.read(arguments)?;
        if arguments.keys != KeyFormat::Plain || arguments.value_size.is_some_and(|sizes| sizes.are_pods) {
            return Err(Error::Usage("--keys and --value-size pods cannot be used with ycsb".to_owned()));
        }
        let (shared, max_time) = pressure(&mut properties, arguments)?;
        let mut shares = [0.95, 0.05, 0.0, 0.0, 0.0];
        for (name, share) in NAMES.iter().zip(&mut shares) {
            *share = properties.number(&(name.replace('-', "") + "proportion"), 0.0..=1e6)?.unwrap_or(*share);
        }
        let sum: f64 = shares.iter().sum();
        if sum <= 0.0 {
            return Err(Error::Usage(
                "readproportion and the other proportions are all 0: raise one".to_owned(),
            ));
        }
        let shares = shares.map(|share| share / sum);
        let (fields, field_bytes) = fields(&mut properties, arguments.value_size)?;
        let scan_keys = lengths(&mut properties, "scanlength", "maxscanlength", 1000, false)?;
        let writes_all = properties.choice("writeallfields", &[("false", false), ("true", true)])?;

        let mix = NAMES.iter().zip(shares).filter(|(_, share)| *share > 0.0);
        let mix = mix.map(|(name, share)| format!("{} {name}", units::percent(share)));
        let updates_read = !writes_all && fields > 1;
        let updates = shares[Action::Update as usize] + shares[Action::ReadModifyWrite as usize];
        let details = mix.chain((updates_read && updates > 0.0).then(|| "an update reads first".to_owned()));
        let mut plan =
            Plan::without_job(Kind::Ycsb { details: Vec::from_iter(details).join(", ") }, &shared)?;
        let [min, max] = [field_bytes.min, field_bytes.max].map(|bytes| (fields * bytes) as usize);
        plan.value_sizes = ValueSizes { min, max, are_pods: false };
        let keys = keys(&mut properties, &mut plan, arguments, shares[Action::Insert as usize])?;
        reject_unknown(&properties)?;
        let job = Job {
            shares,
            names: &NAMES,
            fields,
            scan_keys,
            updates_read,
            max_time,
            batch: arguments.batch as usize,
            ..plan.new_job(keys, field_bytes)
        };
        plan.with_job(job)
    }
}

/// Fills in the flags that are not given. Also returns the time that ends a number of operations early.
fn pressure(
    properties: &mut Properties,
    arguments: &LoadArguments,
) -> Result<(LoadArguments, Option<Duration>)> {
    let is_core = |class: &str| class.ends_with(".ycsb.workloads.CoreWorkload").then_some(());
    properties.take("workload", "site.ycsb.workloads.CoreWorkload", is_core)?;
    properties.choice("dotransactions", &[("true", ())])?;
    properties.choice("insertstart", &[("0", ())])?;
    let records = properties.number("recordcount", 1..=1_u64 << 40)?;
    properties.take("insertcount", "the value of recordcount", |text| {
        (text.parse().ok() == records).then_some(())
    })?;
    let mut positive =
        |name, max: u64| Ok::<_, Error>(properties.number(name, 0..=max)?.filter(|number| *number > 0));
    let (total, target) = (positive("operationcount", u64::MAX)?, positive("target", 100_000_000)?);
    let time = positive("maxexecutiontime", 10_000_000)?.map(Duration::from_secs);
    let threads = properties.number("threadcount", 1..=1_000_000)?;

    let mut shared = LoadArguments { key_size: None, ..arguments.clone() };
    shared.key_space = shared.key_space.or(records);
    shared.clients =
        shared.clients.or(threads.filter(|_| shared.engine.engine.is_none() || shared.threads == 1));
    if let (None, Some(target)) = (shared.rate, target) {
        (shared.rate, shared.fixed) = (Some(target as f64), true);
    }
    let has_end = shared.total.is_some() || shared.duration.is_some() || shared.find_rate;
    if !has_end {
        (shared.total, shared.duration) = (total, time);
        // YCSB has none, and its inserts would change the data set.
        shared.warm_up = shared.warm_up.or(total.map(|_| Duration::ZERO));
    }
    Ok((shared, time.filter(|_| !has_end && total.is_some())))
}

/// The number of fields, and their lengths.
fn fields(properties: &mut Properties, sizes: Option<ValueSizes>) -> Result<(u64, Lengths)> {
    let count = properties.number("fieldcount", 1..=MAX_FIELDS)?.unwrap_or(10);
    let lengths = lengths(properties, "fieldlength", "fieldlength", 100, true)?;
    match sizes {
        Some(sizes) => Ok((1, Lengths::uniform(sizes.min as u64, sizes.max as u64))),
        None if count * lengths.max <= MAX_VALUE_BYTES as u64 => Ok((count, lengths)),
        None => Err(Error::Usage(format!(
            "fieldcount times fieldlength is more than {MAX_VALUE_BYTES}: lower one"
        ))),
    }
}

fn lengths(
    properties: &mut Properties,
    name: &str,
    of_max: &str,
    default: u64,
    may_be_constant: bool,
) -> Result<Lengths> {
    let max = properties.number(of_max, 1..=u64::from(u32::MAX))?.unwrap_or(default);
    let min = properties.number(&format!("min{name}"), 1..=max)?.unwrap_or(1);
    let choices = [
        ("constant", Lengths::uniform(max, max)),
        ("uniform", Lengths::uniform(min, max)),
        ("zipfian", Lengths::zipf(min, max)),
    ];
    properties.choice(&format!("{name}distribution"), &choices[usize::from(!may_be_constant)..])
}

/// Also sets the format and the distribution in the plan.
fn keys(
    properties: &mut Properties,
    plan: &mut Plan,
    arguments: &LoadArguments,
    insert_share: f64,
) -> Result<Keys> {
    plan.key_format = properties
        .choice("insertorder", &[("hashed", KeyFormat::Hashed), ("ordered", KeyFormat::Ordered)])?;
    let digits = properties.number("zeropadding", 1..=1 << 20)?.unwrap_or(1);
    let needed =
        if plan.key_format == KeyFormat::Hashed { HASH_DIGITS } else { KeyFormat::min_bytes(plan.key_space) };
    plan.key_size = match (arguments.key_size, YCSB_PREFIX.len() + needed) {
        (Some(size), min) if (size as usize) < min => {
            return Err(Error::Usage(format!(
                "--key-size {size} is too small for YCSB's keys: give at least {min}"
            )));
        }
        (size, _) => size.map_or(YCSB_PREFIX.len() + digits, |size| size as usize),
    };
    let distributions = [
        ("uniform", Distribution::Uniform),
        ("zipfian", Distribution::Zipf),
        ("latest", Distribution::Latest),
        ("hotspot", Distribution::Hotspot),
        ("sequential", Distribution::Sequential),
        ("exponential", Distribution::Exponential),
    ];
    plan.distribution =
        arguments.distribution.unwrap_or(properties.choice("requestdistribution", &distributions)?);
    let hotspot = Skew {
        keys: properties.number("hotspotdatafraction", 0.0..=1.0)?.unwrap_or(Skew::HOTSPOT.keys),
        requests: properties.number("hotspotopnfraction", 0.0..=1.0)?.unwrap_or(Skew::HOTSPOT.requests),
    };
    let percentile = properties.number("exponential.percentile", 0.001..=99.999)?;
    let exponential = Skew {
        keys: properties.number("exponential.frac", 1e-9..=1e3)?.unwrap_or(Skew::EXPONENTIAL.keys),
        requests: percentile.map_or(Skew::EXPONENTIAL.requests, |percent| percent / 100.0),
    };
    let keys = plan.keys();
    Ok(match plan.distribution {
        Distribution::Zipf => {
            // YCSB leaves room for twice the expected inserts. With far more, it would mostly draw absent keys.
            let operations = if let End::Total(total) = plan.end { total as f64 } else { 0.0 };
            let room = ((2.0 * operations * insert_share) as u64).min(8 * plan.key_space);
            keys.with(Choice::scrambled(plan.key_space + room + 1))
        }
        Distribution::Hotspot => keys.with(Choice::Hotspot(hotspot)),
        Distribution::Exponential => keys.with(Choice::Exponential(exponential)),
        _ => keys,
    })
}

fn reject_unknown(properties: &Properties) -> Result<()> {
    let is_harmless = |name: &&String| HARMLESS.split(' ').any(|start| name.starts_with(start));
    let is_of_connection =
        |name: &&String| OF_CONNECTIONS.split(' ').any(|end| name.rsplit('.').next() == Some(end));
    let (ignored, unknown): (Vec<_>, Vec<_>) =
        properties.0.keys().filter(|name| !is_harmless(name)).partition(is_of_connection);
    let shown = |name: &str| printable(&String::from_iter(name.chars().take(80)));
    if let Some(name) = unknown.first() {
        let remedy =
            if name.contains(char::is_uppercase) { "YCSB's names are in lower case" } else { "remove it" };
        return Err(Error::Usage(format!(
            "the property \"{}\" is unknown, and may change the load: {remedy}",
            shown(name)
        )));
    }
    for name in ignored {
        note(format_args!("{} has no effect: --engine or --endpoints names the target", shown(name)));
    }
    Ok(())
}

/// The properties of Java's property files that have not been taken yet. A later value replaces an earlier one.
#[derive(Debug, Default)]
struct Properties(BTreeMap<String, String>);

impl Properties {
    fn add(&mut self, text: &str) {
        let mut lines = text.split_terminator(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty());
        while let Some(first) = lines.find(|line| !line.starts_with(['#', '!'])) {
            let mut line = first.to_owned();
            // A backslash at the end continues the line, unless it is escaped itself.
            while line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1 {
                line.pop();
                line.extend(lines.next());
            }
            let (name, rest) = line.split_at(line.find(['=', ':', ' ', '\t']).unwrap_or(line.len()));
            let value = rest.trim_start().strip_prefix(['=', ':']).unwrap_or(rest);
            self.0.insert(name.to_owned(), value.trim().to_owned());
        }
    }

    /// `expected` completes "give ...".
    fn take<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>> {
        let invalid = |text: &str| {
            Error::Usage(printable(&format!("the property {name}={text} cannot be used: give {expected}")))
        };
        self.0.remove(name).map(|text| parse(&text).ok_or_else(|| invalid(&text))).transpose()
    }

    fn number<T>(&mut self, name: &str, range: RangeInclusive<T>) -> Result<Option<T>>
    where
        T: FromStr + PartialOrd + std::fmt::Display,
    {
        let expected = format!("a number from {} to {}", range.start(), range.end());
        self.take(name, &expected, |text| text.parse().ok().filter(|number| range.contains(number)))
    }

    /// The first choice is the default.
    fn choice<T: Copy>(&mut self, name: &str, choices: &[(&str, T)]) -> Result<T> {
        let names = Vec::from_iter(choices.iter().map(|choice| choice.0)).join(" or ");
        let find = |text: &str| choices.iter().find(|choice| choice.0.eq_ignore_ascii_case(text));
        Ok(self.take(name, &names, find)?.unwrap_or(&choices[0]).1)
    }
}
