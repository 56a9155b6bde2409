//! The expected probabilities are computed from YCSB's definitions, and not by the code under test.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::load::job::{Operation, Source};

const SEED: u64 = 5;
const DRAWS: usize = 100_000;

fn plan(line: &str) -> Result<Plan> {
    parse(line.split(' '))
}

fn job(line: &str) -> Job {
    plan(line).unwrap().job.unwrap()
}

/// Pearson's test, with a bound of five standard deviations. `weights` has one entry for each number.
fn assert_fits(name: &str, weights: &[f64], mut draw: impl FnMut(&mut ChaCha8Rng) -> u64) {
    let (mut random, mut counts) = (ChaCha8Rng::seed_from_u64(SEED), vec![0.0; weights.len()]);
    (0..DRAWS).for_each(|_| counts[draw(&mut random) as usize] += 1.0);
    let expected = weights.iter().map(|weight| DRAWS as f64 * weight / weights.iter().sum::<f64>());
    let terms =
        counts.iter().zip(expected).map(|(count, expected)| (count - expected).powi(2) / expected.max(1e-9));
    let (statistic, freedom) = (terms.sum::<f64>(), weights.len() as f64 - 1.0);
    assert!(
        statistic < freedom + 5.0 * (2.0 * freedom).sqrt(),
        "{name}, seed {SEED}: {statistic} for {freedom}"
    );
}

fn assert_keys_fit(line: &str, inserted: u64, weights: &[f64]) {
    let mut keys = job(&format!("c -p recordcount=100 -p requestdistribution={line}")).keys;
    keys.grow(inserted);
    assert_fits(line, weights, |random| keys.number(random));
}

/// The probability of a rank below `rank` in Gray's generator, which approximates Zipf's law from the third rank on.
fn zipf_below(rank: f64, count: f64, zeta: f64) -> f64 {
    let first_two = (1.0 + 0.5_f64.powf(0.99)) / zeta;
    let power = |rank: f64| rank.powf(0.01) - 2.0_f64.powf(0.01);
    if rank < 2.0 { rank / zeta } else { first_two + (1.0 - first_two) * power(rank) / power(count) }
}

fn zipf_weights(count: u32) -> Vec<f64> {
    let zeta = (1..=count).map(|rank| f64::from(rank).powf(-0.99)).sum();
    let below = |rank: u32| zipf_below(rank.into(), count.into(), zeta);
    (0..count).map(|rank| below(rank + 1) - below(rank)).collect()
}

#[test]
fn keys_have_the_distributions_of_ycsb() {
    assert_keys_fit("uniform", 150, &[1.0; 100]);
    assert_keys_fit("sequential", 150, &[1.0; 100]);
    assert_keys_fit(
        "hotspot",
        150,
        &Vec::from_iter((0..100).map(|key| if key < 20 { 0.8 / 20.0 } else { 0.2 / 80.0 })),
    );
    let hot = Vec::from_iter((0..100).map(|key| if key < 50 { 9.0 } else { 1.0 }));
    assert_keys_fit("hotspot -p hotspotdatafraction=0.5 -p hotspotopnfraction=0.9", 100, &hot);
    let by_age = Vec::from_iter((0..150).rev().map(|age| 0.05_f64.powf(f64::from(age) / 85.714_285)));
    assert_keys_fit("exponential", 150, &by_age);
    assert_keys_fit("latest", 150, &Vec::from_iter(zipf_weights(150).into_iter().rev()));

    // Ten billion ranks are hashed onto one key more than exists. The ranks beyond the first million spread evenly.
    let below = |rank: u32| zipf_below(rank.into(), 1e10, 26.469_028_201_783_02);
    let mut scrambled = vec![(1.0 - below(1_000_000)) / 101.0; 101];
    for rank in 0..1_000_000 {
        scrambled[(crate::load::distributions::ycsb_hash(rank.into()) % 101) as usize] +=
            below(rank + 1) - below(rank);
    }
    assert_keys_fit("zipfian", 100, &scrambled[..100]);
}

#[test]
#[should_panic(expected = "latest, seed")]
fn the_test_rejects_another_exponent() {
    assert_keys_fit("latest", 100, &Vec::from_iter((1..=100).rev().map(|rank| f64::from(rank).powf(-0.9))));
}

#[test]
fn scans_and_fields_have_the_lengths_of_ycsb() {
    let scans = job("e").scan_keys;
    assert_fits("uniform", &[1.0; 100], |random| scans.draw(random) - 1);
    let fields = job("a -p fieldlengthdistribution=zipfian -p minfieldlength=51").field_bytes;
    assert_fits("zipfian", &zipf_weights(50), |random| fields.draw(random) - 51);
}

#[test]
fn the_workloads_have_the_proportions_and_the_records_of_ycsb() {
    for (letter, percents) in [
        ("a", [50, 50, 0, 0, 0]),
        ("b", [95, 5, 0, 0, 0]),
        ("c", [100, 0, 0, 0, 0]),
        ("d", [95, 0, 5, 0, 0]),
        ("e", [0, 0, 5, 95, 0]),
        ("F", [50, 0, 0, 0, 50]),
    ] {
        let job = job(&format!("{letter} -p fieldlength=2"));
        let (mut source, mut operation) =
            (Source::new(&job, ChaCha8Rng::seed_from_u64(SEED)), Operation::default());
        let mut value = Vec::new();
        source.value(b"user1", &mut value);
        assert_eq!(value.len(), 20);
        assert_fits(letter, &percents.map(f64::from), |_| {
            source.next(&mut operation);
            assert!(operation.keys[0].starts_with(b"user"));
            operation.action as u64
        });
    }
    let [a, d] = ["a", "d"].map(|letter| plan(letter).unwrap());
    assert_eq!(
        (a.distribution, d.distribution, a.value_sizes.max),
        (Distribution::Zipf, Distribution::Latest, 1000)
    );
    assert!(job("a").updates_read && !job("a -p writeallfields=true").updates_read);
}

#[test]
fn flags_override_properties() {
    let line = "a -p recordcount=7 -p operationcount=8 -p maxexecutiontime=9 -p threadcount=3 -p target=50";
    let of_properties = plan(line).unwrap();
    assert_eq!((of_properties.key_space, of_properties.end, of_properties.clients), (7, End::Total(8), 3));
    assert_eq!(of_properties.pace, crate::load::Pace::Open { per_second: 50.0, is_fixed: true });
    assert_eq!(of_properties.warm_up, Duration::ZERO);
    assert_eq!(of_properties.job.unwrap().max_time, Some(Duration::from_secs(9)));
    let flags =
        "--key-space 70 --duration 1s --clients 2 --value-size 4KiB --key-size 30 --distribution latest";
    let of_flags = plan(&format!("{line} {flags}")).unwrap();
    assert_eq!(
        (of_flags.key_space, of_flags.end, of_flags.clients),
        (70, End::After(Duration::from_secs(1)), 2)
    );
    assert_eq!(
        (of_flags.value_sizes.min, of_flags.key_bytes(), of_flags.distribution),
        (4096, 30, Distribution::Latest)
    );
}

#[test]
fn a_property_that_is_unknown_or_cannot_be_honored_is_rejected_by_its_name() {
    for property in [
        "deleteproportion=0.1",
        "RecordCount=5",
        "jdbc.batchsize=10",
        "insertstart=5",
        "insertcount=5",
        "dotransactions=false",
        "workload=site.ycsb.workloads.TimeSeriesWorkload",
        "fieldlengthdistribution=histogram",
        "requestdistribution=pareto",
        "readproportion=NaN",
        "readproportion=0",
        "recordcount=0",
        "minscanlength=1001",
        "fieldlength=1000000",
    ] {
        let error = plan(&format!("c -p {property}")).err().expect(property).to_string();
        assert!(error.contains(property.split('=').next().unwrap()), "{property}: {error}");
    }
    assert!(
        plan("c -p table=t -p hdrhistogram.percentiles=99 -p rocksdb.dir=x -p readallfields=false").is_ok()
    );
}

#[test]
fn reads_properties_as_java_does() {
    let mut properties = Properties::default();
    properties.add("# a=1\\\r\n ! b=2\r\nc = 3 \r\n\r\nd:4\re 5\nf=6\\\r\n   7\ng\nc=8\nh=C:\\\\\ni=\\");
    let found = Vec::from_iter(properties.0.iter().map(|(name, value)| format!("{name}={value}")));
    assert_eq!(found, ["c=8", "d=4", "e=5", "f=67", "g=", "h=C:\\\\", "i="]);
}

#[test]
fn no_properties_cause_a_panic() {
    let names = "recordcount operationcount fieldcount fieldlength minfieldlength maxscanlength minscanlength zeropadding \
        insertproportion scanproportion hotspotdatafraction hotspotopnfraction exponential.frac requestdistribution \
        fieldlengthdistribution scanlengthdistribution \u{e9}\\";
    let values = "0 1 2 3 0.5 1e-9 -1 inf 18446744073709551615 zipfian latest hotspot exponential \u{e9} \\";
    let [names, values] = [names, values].map(|words| Vec::from_iter(words.split(' ')));
    let mut valid = 0;
    for seed in 0..1000 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut pick = |words: &[&'static str]| words[random.random_range(0..words.len())];
        let line = format!("e -p {}={} -p {}={}", pick(&names), pick(&values), pick(&names), pick(&values));
        println!("seed {seed}: {line}");
        if let Ok(Plan { job: Some(job), .. }) = plan(&line) {
            valid += 1;
            let mut source = Source::new(&job, random);
            assert!((0..20).all(|_| source.next(&mut Operation::default())));
            source.value(b"user1", &mut Vec::new());
        }
    }
    assert!(valid > 10, "{valid}");
}
