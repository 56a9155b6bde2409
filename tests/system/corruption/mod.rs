//! Every kind of corruption of a member's files. The server either rejects the directory and names the location, or
//! repairs it as documented, and `gravenutl check` agrees.
//!
//! Each case of the catalog corrupts a copy of a real data directory. These invariants apply to all cases (see
//! `invariants`):
//!
//! - `check` changes no byte, name, length or mode, and neither does a server that rejects the directory;
//! - `check` exits with 0 if and only if a server serves exactly the state that it served before;
//! - otherwise the server exits with 1, at startup or when it reads the location, and names the same file and page or
//!   offset as `check`;
//! - no process panics, hangs or uses more than 1 GiB of memory.
//!
//! Each case also states what `check` must find, so that `check` and the server cannot both miss something. The
//! documented repairs are: a torn write at the end of the WAL is dropped; the older meta page is used if the newer one
//! is unreadable and the WAL still covers it; a missing or empty database is rebuilt from a complete WAL.
//!
//! Every case runs `check`. The server runs for the individual cases, and for one in `SERVER_SAMPLE` of the bulk cases.
//! Of the other bulk cases, one in `GRAVEN_DAMAGE_STRIDE` runs: one in seven at the full size, and all in
//! `tests/campaigns`. The quick size runs fewer bulk cases, and the server for a sample of each kind.
//! A seed selects the locations.

mod access;
mod base;
mod database;
mod database_copy;
mod directory;
mod invariants;
mod log;
mod pages;
mod running;
mod served_state;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use base::{Base, Bases};
use harness::test_size::{sized, variable};
use harness::test_support::{TestCommand, binary, memory_dir, with_memory_limit};
use invariants::Checker;
use tests::{SeededRng, dir_contents};

/// One in this many bulk cases also runs the server.
const SERVER_SAMPLE: usize = 60;

/// The data directory that a case starts from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Its WAL begins with the first entry.
    FullWal,
    /// The beginning of its WAL has been released.
    ReleasedWal,
}

/// What `check` must find.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Expect {
    /// No finding other than notes.
    Intact,
    /// Exit code 1, with a finding in the file whose path ends with this.
    Corrupt(String),
    /// Exit code 2, because this file cannot be checked.
    Unknown(String),
    /// Exit code 1 or 2.
    Rejected,
    /// Any result that satisfies the invariants.
    Any,
}

type Corruption = Box<dyn Fn(&Path) + Send + Sync>;

pub(crate) struct Case {
    /// The group of the case, by which the planted checker faults select their cases.
    pub(crate) kind: &'static str,
    pub(crate) what: String,
    pub(crate) origin: Origin,
    pub(crate) corrupt: Corruption,
    pub(crate) expect: Expect,
    pub(crate) serve: bool,
    /// The words before each program, such as `setpriv` and its flags.
    pub(crate) wrapper: Vec<String>,
}

impl Case {
    pub(crate) fn new(
        kind: &'static str,
        what: impl Into<String>,
        origin: Origin,
        expect: Expect,
        corrupt: impl Fn(&Path) + Send + Sync + 'static,
    ) -> Case {
        let (what, corrupt) = (what.into(), Box::new(corrupt));
        Case { kind, what, origin, corrupt, expect, serve: true, wrapper: Vec::new() }
    }

    /// Marks a bulk case, of which only a sample runs the server.
    pub(crate) fn sampled(self, number: usize) -> Case {
        Case { serve: number.is_multiple_of(SERVER_SAMPLE), ..self }
    }

    pub(crate) fn corrupt_file(file: &str) -> Expect {
        Expect::Corrupt(file.to_owned())
    }
}

fn catalog(bases: &Bases, rng: &mut SeededRng) -> Vec<Case> {
    let mut cases = vec![
        Case::new("nothing", "nothing at all", Origin::FullWal, Expect::Intact, |_| {}),
        Case::new("nothing", "nothing at all", Origin::ReleasedWal, Expect::Intact, |_| {}),
    ];
    cases.extend(database::cases(bases, rng));
    cases.extend(log::cases(bases, rng));
    cases.extend(directory::cases(bases));
    cases.extend(access::cases());
    cases
}

/// Of the cases that run the server, leaves it to the first of each kind and every fifth after it.
fn serve_a_sample(cases: &mut [Case]) {
    let mut counts = BTreeMap::new();
    for case in cases.iter_mut().filter(|case| case.serve) {
        let count = counts.entry(case.kind).or_insert(0_usize);
        case.serve = count.is_multiple_of(5);
        *count += 1;
    }
}

/// Runs all cases on two threads and returns the failures.
fn run_cases(bases: &Bases, cases: &[Case], checker: Checker) -> Vec<String> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut failures = Vec::new();
        while let Some(case) = cases.get(next.fetch_add(1, Ordering::Relaxed)) {
            if let Err(error) = invariants::run_case(bases, case, checker) {
                failures.push(format!("{} / {} ({:?}): {error:#}", case.kind, case.what, case.origin));
            }
        }
        failures
    };
    std::thread::scope(|scope| {
        let threads = [scope.spawn(work), scope.spawn(work)];
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    })
}

#[test]
fn check_and_the_server_agree_on_every_kind_of_corruption() {
    let seed = harness::test_size::seed(14);
    println!("seed {seed}");
    let bases = Bases::make().unwrap();
    let stride = variable("GRAVEN_DAMAGE_STRIDE").unwrap_or(sized(53, 7));
    let all = catalog(&bases, &mut SeededRng::new(seed)).into_iter().enumerate();
    let mut cases: Vec<_> = all
        .filter(|(number, case)| case.serve || number.is_multiple_of(stride))
        .map(|(_, case)| case)
        .collect();
    if !harness::test_size::is_full() {
        serve_a_sample(&mut cases);
    }
    let served = cases.iter().filter(|case| case.serve).count();
    println!("{} cases, {served} of them with a server", cases.len());
    let failures = run_cases(&bases, &cases, Checker::Real);
    assert!(
        failures.is_empty(),
        "seed {seed}, {} of {}:\n{}",
        failures.len(),
        cases.len(),
        failures.join("\n")
    );

    // A checker that misses one kind of corruption must fail the cases of that kind.
    for (kind, blind) in [
        ("page", Checker::Blind("member/db")),
        ("segment", Checker::Blind(".wal")),
        ("whole file", Checker::Blind("member/db")),
        ("marker", Checker::Blind("GRAVEN")),
    ] {
        let few: Vec<Case> = catalog(&bases, &mut SeededRng::new(seed))
            .into_iter()
            .filter(|case| case.kind == kind)
            .take(12)
            .map(|case| Case { serve: false, ..case })
            .collect();
        assert!(!few.is_empty(), "no cases of {kind}");
        let failures = run_cases(&bases, &few, blind);
        assert!(!failures.is_empty(), "a checker that misses {kind} passes");
    }
}

mod long {
    use super::*;

    /// `check` works on a read-only file system, but the server does not start.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn only_check_works_on_a_read_only_file_system() {
        let dir = memory_dir();
        let data = &Base::make(&dir.path().join("data")).unwrap().data;
        let Some(read_only) = access::read_only(data) else {
            return harness::test_size::skip("cannot create a read-only mount");
        };
        let before = dir_contents(data);
        let mut check = Command::for_test(binary("gravenutl"));
        let output = with_memory_limit(&read_only, check.arg("check").arg(data)).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let mut member = base::start(&read_only, data, &[]);
        assert_eq!(member.find_address().unwrap(), None, "the server started on a read-only file system");
        let log = member.log();
        assert_eq!(member.exit_code(), 1, "{log}");
        assert!(log.contains("Read-only file system"), "{log}");
        assert!(dir_contents(data) == before, "something changed");
    }
}
