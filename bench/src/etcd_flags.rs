//! Translates a command line of etcd's `benchmark` into that of `graven-bench`. Other command lines stay as they are.
//!
//! A command line is recognized by its spelling, and the defaults of `benchmark` differ from those here.

use std::ffi::OsString;

use crate::error::{Error, Result};
use crate::measure::note;

/// The commands that `benchmark` has too.
const COMMANDS: [&str; 9] =
    ["put", "range", "txn-put", "txn-mixed", "stm", "watch", "watch-get", "watch-latency", "lease-keepalive"];

/// The flags with a value that `benchmark` accepts before the command.
const GLOBAL_FLAGS: [&str; 9] = [
    "--auto-sync-interval",
    "--cacert",
    "--cert",
    "--clients",
    "--conns",
    "--dial-timeout",
    "--endpoints",
    "--key",
    "--user",
];

/// Flags that would change the load and have no equivalent, each with what to do.
const UNSUPPORTED: [(&str, &str); 8] = [
    ("--check-hashkv", "run `gravenctl endpoint hashkv --cluster` afterwards"),
    ("--compact-index-delta", "start the server with --auto-compaction-retention"),
    ("--compact-interval", "start the server with --auto-compaction-retention"),
    ("--end-key", "leave it out: it has no effect there"),
    ("--paginate", "give --limit to read the first page"),
    ("--stm-locker", "leave it out: transactions use no lock"),
    ("--stream", "leave it out: reads use Range"),
    ("--txn-wr-percent", "leave it out: each transaction writes all of its --keys-per-txn"),
];

/// The default of `--streams` in `benchmark`.
const STREAMS: u64 = 10;

/// `words` are the arguments after the program's name. Fails with [`Error::Usage`] for a flag without an equivalent.
pub(crate) fn translate(words: Vec<OsString>) -> Result<Vec<OsString>> {
    let Some(texts) = words.iter().map(|word| word.to_str()).collect::<Option<Vec<_>>>() else {
        return Ok(words);
    };
    let mut at = 0;
    while let Some(flag) = texts.get(at).filter(|word| word.starts_with("--")) {
        at += 1 + usize::from(GLOBAL_FLAGS.contains(flag));
    }
    match texts.get(at) {
        Some(&"mvcc") => Err(Error::Usage(
            "mvcc is not supported: `graven-bench put --engine DIR` measures the engine".into(),
        )),
        Some(command) if COMMANDS.contains(command) => {
            let translated = translate_load(command, &[&texts[..at], &texts[at + 1..]].concat())?;
            Ok(translated.into_iter().map(OsString::from).collect())
        }
        _ => Ok(words),
    }
}

fn translate_load(command: &str, arguments: &[&str]) -> Result<Vec<String>> {
    let mut out = match command {
        "lease-keepalive" => vec!["lease".to_owned(), "--keep-alives=1000000".to_owned()],
        _ => vec![command.to_owned()],
    };
    let (mut streams, mut watchers_per_stream) = (None, None);
    let is_for_etcd = is_for_etcd(command, arguments);
    if is_for_etcd && command == "stm" {
        note("each transaction writes all of its keys; in etcd's benchmark it writes half, rounded down");
    }
    let defaults = missing(command, arguments);
    if !defaults.is_empty() {
        note(format_args!("as in etcd's benchmark: {}", defaults.join(" ")));
    }
    let mut words = defaults.into_iter().chain(arguments.iter().copied());
    while let Some(word) = words.next() {
        let (flag, attached) = word.split_once('=').map_or((word, None), |(flag, value)| (flag, Some(value)));
        if let Some((_, advice)) = UNSUPPORTED.iter().find(|(name, _)| *name == flag) {
            return Err(Error::Usage(format!("{flag} of etcd's benchmark is not supported; {advice}")));
        }
        let mut value = || attached.or_else(|| words.next()).unwrap_or_default();
        let switch = |name: &str| match attached {
            None | Some("true") => Ok(Some(name.to_owned())),
            Some("false") => Ok(None),
            Some(other) => Err(invalid(flag, other, "true or false")),
        };
        match flag {
            "--" => out.extend([word].into_iter().chain(words.by_ref()).map(str::to_owned)),
            "--sequential-keys" => out.extend(switch("--distribution=sequential")?),
            "--prevkv" => out.extend(switch("--prev-kv")?),
            "--count-only"
            | "--keys-only"
            | "--prefix"
            | "--target-leader"
            | "--insecure-skip-tls-verify" => {
                out.extend(switch(flag)?);
            }
            "--consistency" => match value() {
                "l" => {}
                "s" => out.push("--serializable".to_owned()),
                other => return Err(invalid(flag, other, "l or s")),
            },
            "--rate" if is_for_etcd => {
                out.extend(Some(value()).filter(|rate| *rate != "0").map(|rate| format!("--rate={rate}")));
            }
            // `benchmark` leaves the connections without a client unused.
            "--conns" if is_for_etcd => {
                let clients: u64 = number("--clients", value_of(arguments, "--clients").unwrap_or("1"))?;
                out.push(format!("--conns={}", clients.max(1).min(number(flag, value())?)));
            }
            "--events" => out.push(format!("--history={}", value())),
            "--put-total" => out.push(format!("--total={}", value())),
            "--put-rate" => {
                out.extend(Some(value()).filter(|rate| *rate != "0").map(|rate| format!("--rate={rate}")))
            }
            "--watched-key-total" => out.push(format!("--watched-keys={}", value())),
            "--rw-ratio" => {
                let text = value();
                let ratio = text.parse().ok().filter(|ratio| (0.0..f64::INFINITY).contains(ratio));
                let ratio: f64 = ratio.ok_or_else(|| invalid(flag, text, "the reads for each write"))?;
                out.push(format!("--reads={}", 100.0 * ratio / (ratio + 1.0)));
            }
            "--keys" if command == "stm" => {
                let keys = value();
                let name = if keys.parse::<u64>().is_ok() { "--txn-keyspace" } else { flag };
                out.push(format!("{name}={keys}"));
            }
            "--streams" => streams = Some(number::<u64>(flag, value())?),
            "--watch-per-stream" | "--watchers-per-stream" => {
                watchers_per_stream = Some(number::<u64>(flag, value())?);
            }
            "--auto-sync-interval" | "--dial-timeout" => {
                note(format_args!("{flag}={} has no effect", value()))
            }
            "--precise" | "--report-perfdash" | "--sample" => {
                note(format_args!("{flag} has no effect: --json writes all figures, for each second too"));
            }
            _ => out.push(word.to_owned()),
        }
    }
    let has = |flag: &str| out.iter().any(|word| word.split('=').next() == Some(flag));
    let (has_watchers, has_watched_keys) = (has("--watchers"), has("--watched-keys"));
    // Each stream needs a watcher, and `benchmark watch-latency` counts watchers for each stream.
    if command == "watch-latency" && !has_watchers && streams.is_some_and(|streams| streams > 1) {
        watchers_per_stream.get_or_insert(1);
    }
    if let Some(each) = watchers_per_stream {
        if !has_watched_keys {
            out.insert(1, "--watched-keys=1".to_owned());
        }
        out.insert(1, format!("--watchers={}", each.saturating_mul(*streams.get_or_insert(STREAMS))));
    }
    if let Some(streams) = streams {
        out.insert(1, format!("--streams={streams}"));
    }
    Ok(out)
}

fn number<T: std::str::FromStr>(flag: &str, value: &str) -> Result<T> {
    value.parse().map_err(|_| invalid(flag, value, "a number"))
}

fn invalid(flag: &str, value: &str, expected: &str) -> Error {
    Error::Usage(format!("invalid value {value:?} for {flag}: give {expected}"))
}

/// The flags that only `benchmark` spells this way.
const ONLY_THERE: &str = "--auto-sync-interval --conns --consistency --dial-timeout --events --key-space-size --precise \
    --prevkv --put-rate --put-total --report-perfdash --rw-ratio --sample --sequential-keys --txn-ops --val-size \
    --watch-per-stream --watched-key-total --watchers-per-stream";
/// The flags of both programs, and those of `graven-bench` that do not change the requests.
const NEUTRAL: &str = "--cacert --cert --clients --count-only --endpoints --insecure-skip-tls-verify --isolation --key \
    --key-size --keys-only --keys-per-txn --limit --prefix --rate --streams --target-leader --total --user --watchers \
    --hdr --html --json --part --pid --seed --start-at --warm-up";

/// The value of `flag` in `--flag=VALUE` or `--flag VALUE`. `None` without the flag.
fn value_of<'a>(arguments: &[&'a str], flag: &str) -> Option<&'a str> {
    let at = arguments.iter().position(|word| name(word) == flag)?;
    arguments[at].get(flag.len() + 1..).or(arguments.get(at + 1).copied()).or(Some(""))
}

fn name(word: &str) -> &str {
    word.split_once('=').map_or(word, |(name, _)| name)
}

/// Whether `benchmark` takes all flags that describe the load, and one of them is spelled as only it does.
fn is_for_etcd(command: &str, arguments: &[&str]) -> bool {
    let has = |list: &str, flag: &str| list.split(' ').any(|one| one == flag);
    let counts_keys = value_of(arguments, "--keys").is_some_and(|keys| keys.parse::<u64>().is_ok());
    let is_only_there = |flag: &str| has(ONLY_THERE, flag) || flag == "--keys" && counts_keys;
    let words = arguments.iter().map(|word| name(word)).take_while(|word| *word != "--");
    let mut flags = words.filter(|word| word.starts_with("--"));
    let needs_no_flag =
        command == "lease-keepalive" || command == "txn-mixed" && value_of(arguments, "--prefix").is_none();
    flags.clone().all(|flag| is_only_there(flag) || has(NEUTRAL, flag))
        && (needs_no_flag || flags.any(is_only_there))
}

/// The flags to add to a command line, so that it gives the load that it gives in `benchmark`.
fn missing(command: &str, arguments: &[&str]) -> Vec<&'static str> {
    let is_for_etcd = is_for_etcd(command, arguments);
    let has = |flag| value_of(arguments, flag).is_some();
    let defaults = match command {
        "put" => "--total=10000 --key-space-size=1 --key-size=8 --val-size=8",
        "txn-put" | "txn-mixed" => {
            "--total=10000 --key-space-size=1 --key-size=8 --val-size=8 --sequential-keys"
        }
        "stm" => "--total=10000 --keys=1 --val-size=8 --isolation=r",
        "watch" => "--put-total=1000 --watch-per-stream=100 --key-size=32 --val-size=16",
        "watch-latency" => "--put-total=1000 --watchers-per-stream=10 --key-size=32 --val-size=32",
        "watch-get" => "--watchers=10000 --streams=1 --watched-key-total=1 --events=8 --consistency=s",
        _ => "--total=10000",
    };
    let mut flags = Vec::new();
    if is_for_etcd {
        flags.extend(defaults.split(' ').chain(["--clients=1", "--warm-up=0"]));
        let is_paced = |flag| value_of(arguments, flag).is_some_and(|rate| rate != "0");
        flags.extend((is_paced("--rate") || is_paced("--put-rate")).then_some("--fixed"));
    }
    if command == "txn-mixed" && (is_for_etcd || has("--rw-ratio")) && !has("--prefix") {
        flags.extend(["--list", "--limit=1000"]);
    }
    let is_given = |flag| match flag {
        "--put-total" => has(flag) || has("--total"),
        "--watch-per-stream" | "--watchers-per-stream" => has(flag) || has("--watchers"),
        _ => has(flag),
    };
    flags.retain(|flag| !is_given(name(flag)));
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(line: &str) -> Result<String> {
        let words = translate(line.split(' ').map(OsString::from).collect())?;
        Ok(words.join(" ".as_ref()).into_string().unwrap())
    }

    #[test]
    fn translates_into_flags_that_exist() {
        for (line, expected) in [
            ("put --total 5 --clients 2", "put --total 5 --clients 2"),
            (
                "--conns 2 put --sequential-keys --duration 1s",
                "put --conns 2 --distribution=sequential --duration 1s",
            ),
            (
                "--conns 2 --precise put --rate 0 --val-size 9",
                "put --total=10000 --key-space-size=1 --key-size=8 --clients=1 --warm-up=0 --conns=1 --val-size 9",
            ),
            (
                "--key put range k --consistency s --prefix=false --rate 5",
                "range --total=10000 --clients=1 --warm-up=0 --fixed --key put k --serializable --rate=5",
            ),
            ("range --consistency=l --fill -- --stream", "range --fill -- --stream"),
            (
                "txn-mixed k --limit 7",
                "txn-mixed --total=10000 --key-space-size=1 --key-size=8 --val-size=8 --distribution=sequential \
                 --clients=1 --warm-up=0 --list k --limit 7",
            ),
            (
                "txn-mixed --rw-ratio=3 --dial-timeout 2s --fill",
                "txn-mixed --list --limit=1000 --reads=75 --fill",
            ),
            ("txn-mixed k --prefix", "txn-mixed k --prefix"),
            ("txn-mixed --reads 5", "txn-mixed --reads 5"),
            (
                "stm --keys 9",
                "stm --total=10000 --val-size=8 --isolation=r --clients=1 --warm-up=0 --txn-keyspace=9",
            ),
            ("stm --keys kubernetes", "stm --keys=kubernetes"),
            (
                "watch --watch-per-stream=3 --put-rate=0 --put-total=5",
                "watch --streams=10 --watchers=30 --watched-keys=1 --key-size=32 --val-size=16 --clients=1 \
                 --warm-up=0 --total=5",
            ),
            ("watch --watched-key-total 2 --put-rate 9 --fixed", "watch --watched-keys=2 --rate=9 --fixed"),
            (
                "watch-latency --streams 2 --prevkv",
                "watch-latency --streams=2 --watchers=20 --watched-keys=1 --total=1000 --key-size=32 --val-size=32 \
                 --clients=1 --warm-up=0 --prev-kv",
            ),
            ("watch-latency --streams=5", "watch-latency --streams=5 --watchers=5 --watched-keys=1"),
            (
                "watch-get --events=3",
                "watch-get --streams=1 --watchers=10000 --watched-keys=1 --serializable --clients=1 --warm-up=0 \
                 --history=3",
            ),
            ("lease-keepalive --total=5", "lease --keep-alives=1000000 --clients=1 --warm-up=0 --total=5"),
            ("cluster -- --sample", "cluster -- --sample"),
        ] {
            assert_eq!(translated(line).unwrap(), expected);
            let words = ["graven-bench"].into_iter().chain(expected.split(' '));
            crate::cli::definition().try_get_matches_from(words).unwrap();
        }
    }

    #[test]
    fn says_what_replaces_a_flag_without_an_equivalent() {
        for (line, advice) in [
            ("put --compact-interval=5m", "--auto-compaction-retention"),
            ("range k --consistency=x", "l or s"),
            ("mvcc put", "graven-bench put --engine DIR"),
        ] {
            assert!(translated(line).unwrap_err().to_string().contains(advice), "{line}");
        }
    }
}
