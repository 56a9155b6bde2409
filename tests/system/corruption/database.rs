//! Corruption of the database file.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

use fuzz::seal_meta;
use tests::SeededRng;

use super::base::Bases;
use super::pages::{PAGE, Pages, u32_at};
use super::{Case, Expect, Origin};

const DB: &str = "member/db";

fn write_at(data: &Path, offset: usize, bytes: &[u8]) {
    let file = OpenOptions::new().write(true).open(data.join(DB)).unwrap();
    file.write_all_at(bytes, offset as u64).unwrap();
}

pub(crate) fn cases(bases: &Bases, rng: &mut SeededRng) -> Vec<Case> {
    let mut cases = Vec::new();
    for origin in [Origin::FullWal, Origin::ReleasedWal] {
        let pages = Pages::read(fs::read(bases.of(origin).data.join(DB)).unwrap());
        assert!(pages.used().len() > 8 && !pages.free().is_empty(), "a database of {} pages", pages.count);
        corrupt_pages(&pages, origin, rng, &mut cases);
        corrupt_metas(&pages, origin, rng, &mut cases);
        lengths(&pages, origin, &mut cases);
        whole_files(bases, origin, &mut cases);
    }
    cases
}

/// Corrupts each used page. `check` must report that page or one that refers to it.
fn corrupt_pages(pages: &Pages, origin: Origin, rng: &mut SeededRng, cases: &mut Vec<Case>) {
    let used = pages.used();
    let mut number = 0;
    let mut add = |what: String, offset: usize, bytes: Vec<u8>| {
        let case = Case::new("page", what, origin, Case::corrupt_file(DB), move |data| {
            write_at(data, offset, &bytes)
        });
        cases.push(case.sampled(number));
        number += 1;
    };
    for &page in &used {
        let start = page * PAGE;
        let old = &pages.bytes[start..start + PAGE];
        let (at, bit) = (rng.below(PAGE), rng.below(8));
        add(format!("bit {bit} of byte {at} of page {page}"), start + at, vec![old[at] ^ 1 << bit]);
        let at = (0..PAGE - 8).cycle().skip(rng.below(PAGE)).find(|&at| old[at..at + 8] != [0; 8]).unwrap();
        add(format!("eight zeros at byte {at} of page {page}"), start + at, vec![0; 8]);
        add(format!("page {page} is zeros"), start, vec![0; PAGE]);
        let other = *rng.pick(&used);
        let bytes = pages.bytes[other * PAGE..(other + 1) * PAGE].to_vec();
        // Repetitive values can make two pages identical.
        if bytes != old {
            add(format!("page {page} is a copy of {other}"), start, bytes);
        }
    }
    // A lost write: the page has the contents of another generation.
    let stale: Vec<usize> =
        used.iter().copied().filter(|&page| u32_at(&pages.bytes, page * PAGE) != 0).collect();
    for &page in stale.iter().step_by(5) {
        let mut bytes = pages.bytes[page * PAGE..(page + 1) * PAGE].to_vec();
        bytes[8] ^= 1;
        add(format!("page {page} is of another generation"), page * PAGE, bytes);
    }
    for &page in pages.free().iter().step_by(40) {
        let what = format!("free page {page} is junk");
        let case = Case::new("free page", what, origin, Expect::Intact, move |data| {
            write_at(data, page * PAGE, &[0xa5; PAGE]);
        });
        cases.push(case.sampled(page));
    }
}

fn corrupt_metas(pages: &Pages, origin: Origin, rng: &mut SeededRng, cases: &mut Vec<Case>) {
    let newest = pages.newest_meta;
    for meta in [newest, 1 - newest] {
        // Nothing is lost without the older meta page. Without the newer one, the WAL must be replayed from an earlier
        // point, which works only if it has not been released.
        let expect = match (meta == newest, origin) {
            (false, _) | (true, Origin::FullWal) => Expect::Intact,
            (true, Origin::ReleasedWal) => Expect::Any,
        };
        for location in 0..6 {
            let at = meta * PAGE + rng.below(if location < 4 { 1600 } else { PAGE });
            let byte = pages.bytes[at] ^ 1 << rng.below(8);
            let what = format!("byte {} of meta page {meta}", at % PAGE);
            let case =
                Case::new("meta", what, origin, expect.clone(), move |data| write_at(data, at, &[byte]));
            cases.push(Case { serve: location == 0, ..case });
        }
        let case = Case::new("meta", format!("meta page {meta} is zeros"), origin, expect, move |data| {
            write_at(data, meta * PAGE, &[0; PAGE]);
        });
        cases.push(case);
    }
    cases.push(Case::new("meta", "both meta pages are zeros", origin, Case::corrupt_file(DB), |data| {
        write_at(data, 0, &[0; 2 * PAGE]);
    }));
    let (one, two) = (pages.bytes[..PAGE].to_vec(), pages.bytes[PAGE..2 * PAGE].to_vec());
    cases.push(Case::new(
        "meta",
        "the meta pages are swapped",
        origin,
        Case::corrupt_file(DB),
        move |data| {
            write_at(data, 0, &two);
            write_at(data, PAGE, &one);
        },
    ));
    let mut future = pages.bytes[newest * PAGE..(newest + 1) * PAGE].to_vec();
    future[8] = 99;
    seal_meta(&mut future, newest as u32);
    let what = "a meta page of a future format";
    cases.push(Case::new("meta", what, origin, Expect::Unknown(DB.to_owned()), move |data| {
        write_at(data, newest * PAGE, &future);
    }));
}

fn lengths(pages: &Pages, origin: Origin, cases: &mut Vec<Case>) {
    let near = (0..2 * PAGE).step_by(512).chain([1, 511, 513, PAGE - 1, PAGE + 1, 2 * PAGE + 1]);
    let far = (2 * PAGE..pages.count * PAGE).step_by(PAGE);
    let last = pages.count * PAGE;
    for (number, length) in near.chain(far).chain([last - 512, last - 1]).enumerate() {
        // An empty file, or one with only the first byte that all databases share, counts as not yet created.
        let expect = match (length, origin) {
            (0 | 1, Origin::FullWal) => Expect::Intact,
            _ => Case::corrupt_file(DB),
        };
        let case = Case::new("length", format!("{length} bytes long"), origin, expect, move |data| {
            OpenOptions::new().write(true).open(data.join(DB)).unwrap().set_len(length as u64).unwrap();
        });
        cases.push(if length == 0 { case } else { case.sampled(number) });
    }
    // The file grows before a checkpoint, which may never complete.
    for more in [1, 512, 4096, 100_000] {
        let case = Case::new(
            "length",
            format!("{more} bytes of junk appended"),
            origin,
            Expect::Intact,
            move |data| {
                let file = OpenOptions::new().write(true).open(data.join(DB)).unwrap();
                let end = file.metadata().unwrap().len();
                file.write_all_at(&vec![0x5a; more], end).unwrap();
            },
        );
        cases.push(case);
    }
}

fn whole_files(bases: &Bases, origin: Origin, cases: &mut Vec<Case>) {
    let gone = if origin == Origin::FullWal { Expect::Intact } else { Case::corrupt_file(DB) };
    cases.push(Case::new("whole file", "the database is missing", origin, gone, |data| {
        fs::remove_file(data.join(DB)).unwrap();
    }));
    let others = fs::read(bases.other.data.join(DB)).unwrap();
    cases.push(Case::new(
        "whole file",
        "another member's database",
        origin,
        Case::corrupt_file(DB),
        move |data| {
            fs::write(data.join(DB), &others).unwrap();
        },
    ));
    let earlier = bases.of(origin).earlier.clone();
    let expect = if origin == Origin::FullWal { Expect::Intact } else { Expect::Any };
    cases.push(Case::new("whole file", "the database as it was earlier", origin, expect, move |data| {
        fs::write(data.join(DB), &earlier).unwrap();
    }));
    let (what, expect) = ("a text file instead of the database", Case::corrupt_file(DB));
    cases.push(Case::new("whole file", what, origin, expect, |data| {
        fs::write(data.join(DB), "dear diary").unwrap();
    }));
    let (what, expect) = ("the database is a directory", Expect::Unknown(DB.to_owned()));
    cases.push(Case::new("file", what, origin, expect, |data| {
        fs::remove_file(data.join(DB)).unwrap();
        fs::create_dir(data.join(DB)).unwrap();
    }));
    let (what, expect) = ("the database is a link to itself", Expect::Unknown(DB.to_owned()));
    cases.push(Case::new("file", what, origin, expect, |data| {
        fs::remove_file(data.join(DB)).unwrap();
        std::os::unix::fs::symlink(data.join(DB), data.join(DB)).unwrap();
    }));
    let (what, expect) = ("the database is a link to a missing file", Expect::Unknown(DB.to_owned()));
    cases.push(Case::new("dangling link", what, origin, expect, |data| {
        fs::remove_file(data.join(DB)).unwrap();
        std::os::unix::fs::symlink("missing", data.join(DB)).unwrap();
    }));
}
