//! Corruption of every page of several files: flipped bits, zeroed bytes, swapped, stale and misdirected pages, and
//! truncation. Reading the whole store must either fail or return exactly what was stored: the newest state, or the
//! previous one if the newest meta page is corrupt. `check` must report the corruption too.

use std::sync::Arc;

use base::mutants::EngineFault;
use engine::{Error, File, Store};
use harness::fake_disk::Disk;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::script::Step::{self, Batch, Checkpoint, Compact, DeleteRange, Extents, Slices, Sweep, Upgrade};
use super::script::Values::{Large, LongKeys, Mixed, Small};
use super::script::{Runner, fingerprint, options};
use crate::campaign::{by_size, memory_file, on_all_cores_with_real_thresholds, plant, scaled};
use crate::crash_loop::ImageLoader;

const PAGE: usize = 4096;
/// The files to corrupt: many small pages, history, large values, dropped records, many free pages, nearly empty,
/// long keys, compressed values, and a base with lent pages and with deltas.
const SAMPLES: &[&[Step]] = &[
    &[Batch(120, Small), Checkpoint, Batch(120, Small), Checkpoint],
    &[Batch(60, Mixed), Checkpoint, Batch(60, Mixed), Checkpoint, Batch(9, Mixed), Checkpoint],
    &[Batch(6, Large), Checkpoint, Batch(6, Large), Checkpoint],
    &[
        Batch(60, Mixed),
        Checkpoint,
        Compact(80),
        Upgrade(50),
        Batch(1, Small),
        Checkpoint,
        Batch(1, Small),
        Checkpoint,
    ],
    &[
        Batch(60, Mixed),
        Checkpoint,
        Compact(100),
        Slices,
        Checkpoint,
        DeleteRange,
        Batch(40, Small),
        Checkpoint,
    ],
    &[Batch(1, Small), Checkpoint, Batch(1, Small), Checkpoint],
    &[Batch(9, LongKeys), Checkpoint, Batch(9, LongKeys), Checkpoint],
    &[Batch(6, Large), Extents(0), Checkpoint, Batch(6, Large), Extents(0), Checkpoint],
    &[
        Batch(10, Large),
        Checkpoint,
        Compact(100),
        Sweep,
        Checkpoint,
        Batch(3, Mixed),
        Compact(100),
        Sweep,
        Checkpoint,
    ],
];
/// The approximate number of corruptions, and the minimum number that must hit pages in use.
const TRIED: u64 = 600_000;
const MIN_DETECTED: u64 = 500_000;

/// A file, and the results that reading it may give.
struct Sample {
    bytes: Vec<u8>,
    /// The file one checkpoint earlier.
    before: Vec<u8>,
    /// By page: whether the newest state refers to it. Meta pages count as used.
    used: Vec<bool>,
    /// Reads skip the replaced entries of the base, and the bytes around a run. Only the scrub must find those.
    has_runs: bool,
    newest_meta: usize,
    newest: u32,
    older: u32,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    detected: u64,
    /// Harmless corruptions, in unused pages.
    unused: u64,
}

enum Outcome {
    Rejected(Error),
    Read(u32),
}

fn sample(script: &[Step], seed: u64) -> Sample {
    let disk = Disk::default();
    let store = Store::open(Arc::new(disk.database()), options()).unwrap();
    let mut runner = Runner::new(disk.clone(), store, seed);
    let mut before = Vec::new();
    let mut checksums = Vec::new();
    for step in script {
        if *step == Checkpoint {
            before = disk.image().files[0].to_vec();
        }
        runner.step(*step).unwrap();
        if *step == Checkpoint {
            checksums.push(fingerprint(&runner.store.reader().view()).unwrap());
        }
    }
    runner.assert_compressed_by(script);
    assert!(seed > 1 || script.contains(&Sweep) == (runner.lent_writes > 0));
    let bytes = disk.image().files[0].to_vec();
    let [.., older, newest] = checksums[..] else { panic!("two checkpoints or more") };
    let mut loader = ImageLoader::new();
    let report = engine::check(&*loader.load(&bytes)).unwrap();
    assert!(report.findings.is_empty() && report.other_meta.is_none(), "{report:?}");
    let used = |page: usize| {
        let mut bytes = bytes.clone();
        bytes[page * PAGE..][..PAGE].fill(0x55);
        page < 2 || !engine::check(&*loader.load(&bytes)).unwrap().findings.is_empty()
    };
    let used: Vec<bool> = (0..bytes.len() / PAGE).map(used).collect();
    let unused = used.iter().filter(|used| !**used).count() as u64;
    assert_eq!(report.free_pages, unused + report.pages - used.len() as u64, "a page is used or free");
    Sample {
        bytes,
        before,
        used,
        has_runs: script.contains(&Sweep) || script.contains(&Slices),
        newest_meta: (report.generation % 2) as usize,
        newest,
        older,
    }
}

impl Sample {
    /// Opens and reads a file whose pages `hit` are corrupt. Every fourth call also runs `check`, and with
    /// runs each does.
    fn verify(&self, file: &Arc<dyn File>, hit: &[usize], tally: &mut Tally) -> Result<(), String> {
        let outcome = match read(file) {
            Ok(checksum) => Outcome::Read(checksum),
            Err(e) => Outcome::Rejected(e),
        };
        let used = hit.iter().any(|page| self.used.get(*page).is_some_and(|used| *used));
        if self.has_runs || (tally.detected + tally.unused).is_multiple_of(4) {
            let check = engine::check(&**file);
            let noticed = match &check {
                Ok(report) => !report.findings.is_empty() || report.other_meta.is_some(),
                Err(Error::Damaged { .. } | Error::Foreign(_) | Error::NewerFormat { .. }) => true,
                Err(e) => return Err(format!("check: {e}")),
            };
            if noticed != used {
                return Err(format!("check returned {check:?}"));
            }
        }
        match outcome {
            // A corrupt version number cannot be distinguished from a newer format, whose checksum may differ.
            Outcome::Rejected(Error::Damaged { .. } | Error::Foreign(_) | Error::NewerFormat { .. })
                if used => {}
            Outcome::Rejected(e) => return Err(format!("read: {e}")),
            Outcome::Read(checksum) => {
                let metas_only = hit.iter().all(|page| *page < 2 || !self.used[*page]);
                let right = match used {
                    false => checksum == self.newest,
                    true if hit.contains(&self.newest_meta) => checksum == self.older,
                    true => (metas_only || (self.has_runs && fails_scrub(file))) && checksum == self.newest,
                };
                if !right {
                    return Err("read without an error, and wrong".into());
                }
            }
        }
        if used {
            tally.detected += 1
        } else {
            tally.unused += 1
        }
        Ok(())
    }

    /// Flips single bits and zeroes eight bytes, all over the file.
    fn bytes(&self, random: &mut ChaCha8Rng, corruptions: u64, tally: &mut Tally) -> Result<(), String> {
        let plain = memory_file();
        plain.set_len(self.bytes.len() as u64).and_then(|()| plain.write_at(0, &self.bytes)).unwrap();
        let file: Arc<dyn File> = Arc::new(plain);
        let in_use: Vec<usize> = (0..self.used.len()).filter(|page| self.used[*page]).collect();
        let used_bytes = (in_use.len() * PAGE) as u64;
        for number in 0..corruptions {
            // Spread evenly over the pages in use, with an occasional unused page.
            let position = (number as u128 * u128::from(used_bytes) / u128::from(corruptions)) as usize;
            let mut page = in_use[position / PAGE];
            if random.random_range(0..200) == 0 {
                page = random.random_range(0..self.used.len());
            }
            let mut at = page * PAGE + position % PAGE;
            let mut new = [0; 8];
            let mut len = 8;
            if number % 8 == 0 {
                at = at / 8 * 8;
            } else {
                len = 1;
                new[0] = self.bytes[at] ^ 1 << random.random_range(0..8);
            }
            let old = &self.bytes[at..at + len];
            if old == &new[..len] {
                continue;
            }
            file.write_at(at as u64, &new[..len]).unwrap();
            self.verify(&file, &[page], tally)
                .map_err(|e| format!("{len} bytes at {} of page {page}: {e}", at % PAGE))?;
            file.write_at(at as u64, old).unwrap();
        }
        Ok(())
    }

    /// Misdirected, swapped and stale pages.
    fn pages(&self, random: &mut ChaCha8Rng, tally: &mut Tally) -> Result<(), String> {
        let mut loader = ImageLoader::new();
        let pages = self.used.len();
        let page = |bytes: &[u8], page: usize| bytes[page * PAGE..][..PAGE].to_vec();
        for one in 0..pages {
            for _ in 0..by_size(1, 6, 6) {
                let other = random.random_range(0..pages);
                let here = page(&self.bytes, one);
                let there = page(&self.bytes, other);
                if here == there {
                    continue;
                }
                let mut bytes = self.bytes.clone();
                bytes[one * PAGE..][..PAGE].copy_from_slice(&there);
                // Misdirected: a page was written over another.
                let file: Arc<dyn File> = loader.load(&bytes);
                self.verify(&file, &[one], tally).map_err(|e| format!("page {other} over {one}: {e}"))?;
                bytes[other * PAGE..][..PAGE].copy_from_slice(&here);
                let file: Arc<dyn File> = loader.load(&bytes);
                self.verify(&file, &[one, other], tally)
                    .map_err(|e| format!("pages {one} and {other} swapped: {e}"))?;
            }
        }
        // Lost writes. A lost meta page is an incomplete checkpoint, so the previous state is opened.
        for lost in 2..pages {
            let Some(old) = self.before.get(lost * PAGE..(lost + 1) * PAGE) else { continue };
            if old == page(&self.bytes, lost) {
                continue;
            }
            let mut bytes = self.bytes.clone();
            bytes[lost * PAGE..][..PAGE].copy_from_slice(old);
            let file: Arc<dyn File> = loader.load(&bytes);
            self.verify(&file, &[lost], tally).map_err(|e| format!("page {lost} is stale: {e}"))?;
        }
        let mut bytes = self.bytes.clone();
        let meta = self.newest_meta;
        bytes[meta * PAGE..][..PAGE].copy_from_slice(&self.before[meta * PAGE..][..PAGE]);
        let file: Arc<dyn File> = loader.load(&bytes);
        if read(&file).map_err(|e| format!("the newest meta page was lost: {e}"))? != self.older {
            return Err("the newest meta page was lost: not the state before".into());
        }
        Ok(())
    }

    /// Truncated files, and files with trailing garbage.
    fn lengths(&self, tally: &mut Tally) -> Result<(), String> {
        let mut loader = ImageLoader::new();
        for cut in (0..self.bytes.len()).step_by(PAGE / 2).skip(1) {
            let file: Arc<dyn File> = loader.load(&self.bytes[..cut]);
            let Err(Error::Damaged { .. }) = read(&file) else {
                return Err(format!("truncation at {cut} was not detected"));
            };
            tally.detected += 1;
        }
        for junk in [1, 511, PAGE, 3 * PAGE + 17] {
            let mut bytes = self.bytes.clone();
            bytes.resize(bytes.len() + junk, 0xa5);
            let file: Arc<dyn File> = loader.load(&bytes);
            if read(&file).map_err(|e| format!("{junk} trailing bytes: {e}"))? != self.newest {
                return Err(format!("{junk} trailing bytes change what is read"));
            }
            tally.unused += 1;
        }
        Ok(())
    }
}

fn fails_scrub(file: &Arc<dyn File>) -> bool {
    let view = Store::open(Arc::clone(file), options()).unwrap().reader().view();
    matches!(view.scrub_slice(&mut Default::default(), usize::MAX), Err(Error::Damaged { .. }))
}

/// Opens and reads everything. Nothing is cached from one call to the next.
fn read(file: &Arc<dyn File>) -> Result<u32, Error> {
    let store = Store::open(Arc::clone(file), options())?;
    fingerprint(&store.reader().view())
}

/// Corrupts every file. Each part has other contents, and a share of the corruptions.
pub(crate) fn campaign(corruptions: u64) -> Result<Tally, String> {
    let parts = by_size(1, 4, 4);
    let tallies = on_all_cores_with_real_thresholds(0..SAMPLES.len() as u64 * parts, |job| {
        let at = (job / parts) as usize;
        let part = job % parts;
        let sample = sample(SAMPLES[at], 1 + part);
        let random = &mut ChaCha8Rng::seed_from_u64(job);
        let mut tally = Tally::default();
        let inside = |e: String| format!("file {at}: {e}");
        sample.bytes(random, corruptions / (SAMPLES.len() as u64 * parts), &mut tally).map_err(inside)?;
        sample.pages(random, &mut tally).map_err(inside)?;
        sample.lengths(&mut tally).map_err(inside)?;
        Ok(tally)
    })?;
    Ok(tallies.iter().fold(Tally::default(), |sum, tally| Tally {
        detected: sum.detected + tally.detected,
        unused: sum.unused + tally.unused,
    }))
}

#[test]
fn corruption_is_detected_before_use() {
    plant(EngineFault::DenseLabels);
    let tried = by_size(2000, 30_000, scaled(TRIED));
    let tally = campaign(tried).unwrap();
    println!("{} corruptions detected, {} in unused pages", tally.detected, tally.unused);
    assert!(tally.detected >= MIN_DETECTED * tried / TRIED, "{tally:?}");
}

#[test]
fn a_flipped_bit_in_a_run_is_an_error_with_its_place() {
    let disk = Disk::default();
    let mut store = Store::open(Arc::new(disk.database()), options()).unwrap();
    let mut write = store.begin();
    (0..40).for_each(|key| _ = write.put(&[key], &[0xa7; 1500], 0).unwrap());
    write.finish().unwrap();
    let mut write = store.begin();
    write.put(b"last", b"", 0).unwrap();
    write.finish().unwrap();
    store.compact(store.revision()).unwrap();
    store.lend_pages(1 << 20).unwrap();
    while !store.compact_slice(100).unwrap().done {}
    store.checkpoint_now().unwrap();
    drop(store);

    let bytes = disk.image().files[0].to_vec();
    let mut loader = ImageLoader::new();
    let mut pages = 0;
    for at in (PAGE / 4..bytes.len()).step_by(PAGE).filter(|at| bytes[at - 64..at + 64].contains(&0xa7)) {
        let mut bytes = bytes.clone();
        bytes[at] ^= 4;
        let file: Arc<dyn File> = loader.load(&bytes);
        let error = read(&file).unwrap_err();
        let page = (at / PAGE) as u64;
        assert!(matches!(error, Error::Damaged { page: found, .. } if found == page), "page {page}: {error}");
        assert!(error.to_string().contains(&format!("(byte {}) of", page * PAGE as u64)), "{error}");
        assert!(fails_scrub(&file) && !engine::check(&*file).unwrap().findings.is_empty(), "page {page}");
        pages += 1;
    }
    assert!(pages >= 14, "{pages}");
}
