//! Recognizes a command line that was written for etcd's `benchmark`, whose defaults differ from those here.

/// The flags that only `benchmark` spells this way.
const ONLY_THERE: &str = "--auto-sync-interval --conns --consistency --dial-timeout --events --key-space-size --precise \
    --prevkv --put-rate --put-total --report-perfdash --rw-ratio --sample --sequential-keys --txn-ops --val-size \
    --watch-per-stream --watched-key-total --watchers-per-stream";
/// The flags of both programs, and those of `graven-bench` that do not change the requests.
const NEUTRAL: &str = "--cacert --cert --clients --count-only --endpoints --insecure-skip-tls-verify --isolation --key \
    --key-size --keys-only --keys-per-txn --limit --prefix --rate --streams --target-leader --total --user --watchers \
    --hdr --html --json --part --pid --seed --start-at --warm-up";

/// The value of `flag` in `--flag=VALUE` or `--flag VALUE`. `None` without the flag.
pub(crate) fn value_of<'a>(arguments: &[&'a str], flag: &str) -> Option<&'a str> {
    let at = arguments.iter().position(|word| name(word) == flag)?;
    arguments[at].get(flag.len() + 1..).or(arguments.get(at + 1).copied()).or(Some(""))
}

fn name(word: &str) -> &str {
    word.split_once('=').map_or(word, |(name, _)| name)
}

/// Whether `benchmark` takes all flags that describe the load, and one of them is spelled as only it does.
pub(crate) fn is_for_etcd(command: &str, arguments: &[&str]) -> bool {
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
pub(crate) fn missing(command: &str, arguments: &[&str]) -> Vec<&'static str> {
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
