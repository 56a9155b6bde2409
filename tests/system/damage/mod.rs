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
//! The seed that selects the locations is fixed; `GRAVEN_DAMAGE_SEED` overrides it.

mod access;
mod base;
mod database;
mod directory;
mod judge;
mod log;
mod pages;
mod truth;

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use test_support::binary;
use tests::{Dice, picture};

use crate::member::{Launcher, Outcome};
use base::Bases;
use judge::Checker;

/// One in this many bulk cases also runs the server.
const SERVED: usize = 60;

/// The data directory that a case starts from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum From {
    /// Its WAL begins with the first entry.
    Whole,
    /// The beginning of its WAL has been released.
    Released,
}

/// What `check` must find.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Expect {
    /// No finding other than notes.
    Sound,
    /// Exit code 1, with a finding in the file whose path ends with this.
    Damaged(String),
    /// Exit code 2, because this file cannot be checked.
    Unknown(String),
    /// Exit code 1 or 2.
    Refused,
    /// Any result that satisfies the invariants.
    Lawful,
}

type Spoil = Box<dyn Fn(&Path) + Send + Sync>;

/// One case of the catalog.
pub(crate) struct Row {
    /// The group of the case, by which the planted checker faults select their cases.
    pub(crate) kind: &'static str,
    pub(crate) what: String,
    pub(crate) from: From,
    pub(crate) spoil: Spoil,
    pub(crate) expect: Expect,
    pub(crate) serve: bool,
    pub(crate) trial: Launcher,
}

impl Row {
    pub(crate) fn new(
        kind: &'static str,
        what: impl Into<String>,
        from: From,
        expect: Expect,
        spoil: impl Fn(&Path) + Send + Sync + 'static,
    ) -> Row {
        let (what, spoil) = (what.into(), Box::new(spoil));
        Row { kind, what, from, spoil, expect, serve: true, trial: Launcher::default() }
    }

    /// Marks a bulk case, of which only a sample runs the server.
    pub(crate) fn one_of_many(self, number: usize) -> Row {
        Row { serve: number.is_multiple_of(SERVED), ..self }
    }

    pub(crate) fn damaged(file: &str) -> Expect {
        Expect::Damaged(file.to_owned())
    }
}

fn catalogue(bases: &Bases, dice: &mut Dice) -> Vec<Row> {
    let mut rows = vec![
        Row::new("nothing", "nothing at all", From::Whole, Expect::Sound, |_| {}),
        Row::new("nothing", "nothing at all", From::Released, Expect::Sound, |_| {}),
    ];
    rows.extend(database::rows(bases, dice));
    rows.extend(log::rows(bases, dice));
    rows.extend(directory::rows(bases));
    rows.extend(access::rows());
    rows
}

/// Runs all cases on two threads and returns the failures.
fn judge_all(bases: &Bases, rows: &[Row], checker: Checker) -> Vec<String> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut complaints = Vec::new();
        while let Some(row) = rows.get(next.fetch_add(1, Ordering::Relaxed)) {
            if let Err(why) = judge::judge(bases, row, checker) {
                complaints.push(format!("{} / {} ({:?}): {why:#}", row.kind, row.what, row.from));
            }
        }
        complaints
    };
    std::thread::scope(|scope| {
        let threads = [scope.spawn(work), scope.spawn(work)];
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    })
}

#[test]
fn every_row_of_the_catalogue() {
    let seed = std::env::var("GRAVEN_DAMAGE_SEED").map_or(14, |text| text.parse().unwrap());
    println!("seed {seed}");
    let bases = Bases::make().unwrap();
    let rows = catalogue(&bases, &mut Dice::new(seed));
    let served = rows.iter().filter(|row| row.serve).count();
    println!("{} rows, {served} of them with a server", rows.len());
    let complaints = judge_all(&bases, &rows, Checker::Real);
    assert!(
        complaints.is_empty(),
        "seed {seed}, {} of {}:\n{}",
        complaints.len(),
        rows.len(),
        complaints.join("\n")
    );

    // A checker that misses one kind of corruption must fail the cases of that kind.
    for (kind, blind) in [
        ("page", Checker::Blind("member/db")),
        ("segment", Checker::Blind(".wal")),
        ("together", Checker::Blind("member/db")),
        ("marker", Checker::Blind("GRAVEN")),
    ] {
        let few: Vec<Row> = catalogue(&bases, &mut Dice::new(seed))
            .into_iter()
            .filter(|row| row.kind == kind)
            .take(12)
            .map(|row| Row { serve: false, ..row })
            .collect();
        assert!(!few.is_empty(), "no rows of {kind}");
        let complaints = judge_all(&bases, &few, blind);
        assert!(!complaints.is_empty(), "a checker that does not see {kind} passes");
    }
}

/// `check` works on a read-only file system, but the server does not start.
#[test]
fn a_read_only_file_system() {
    let bases = Bases::make().unwrap();
    let data = &bases.of(From::Whole).data;
    let Some(read_only) = access::read_only(data) else {
        println!("not tried: no read-only mount can be made here");
        return;
    };
    let before = picture(data);
    let trial = Launcher { wrapper: read_only.wrapper, ..base::trial() };
    let looked = trial.wrap(Command::new(binary("gravenutl")).arg("check").arg(data)).output().unwrap();
    assert!(looked.status.success(), "{}", String::from_utf8_lossy(&looked.stderr));
    match trial.serve(data).unwrap() {
        Outcome::Exited(status, said) => {
            assert_eq!(status.code(), Some(1), "{said}");
            assert!(said.contains("Read-only file system"), "{said}");
        }
        Outcome::Serving(..) => panic!("it serves what it can't write"),
    }
    assert!(picture(data) == before, "something changed");
}
