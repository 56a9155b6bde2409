//! Corrupts closed logs: flipped bits, zeroed runs, blocks that are swapped, stale or from a log of the same shape, and
//! truncated or extended files. Each corruption must be rejected or harmless.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::mutants::WalFault;
use harness::fake_disk::{Disk, Image, Op};
use harness::test_size;
use harness::test_size::sized;
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use wal::{Error, Options, SegmentContent, inspect};

use super::workload::{Expected, Workload, open};
use super::{each_seed, must_find, scaled};
use crate::support::{Model, dir};

const BLOCK: usize = 4096;

/// A closed log, and every version of each of its blocks.
struct Log {
    image: Image,
    options: Options,
    expected: Expected,
    /// The log's earlier contents.
    earlier: Vec<Model>,
    versions: BTreeMap<(usize, usize), Vec<Vec<u8>>>,
    /// The newest segment's file, and its last used block.
    last: (usize, usize),
    /// Each frame's file, start offset and end offset.
    frames: Vec<(usize, usize, usize)>,
}

impl Log {
    fn new(seed: u64, twin: bool) -> Result<Self, String> {
        let disk = Disk::recording(Image::default());
        let mut workload = Workload::new(disk.clone(), seed);
        workload.twin = twin;
        workload.run(40).map_err(|error| error.to_string())?;
        let image = disk.image();
        let mut versions: BTreeMap<_, Vec<Vec<u8>>> = BTreeMap::new();
        let earlier = workload.history.into_iter().map(|expected| expected.acknowledged).collect();
        for op in disk.journal() {
            if let Op::Write { file, offset, bytes } | Op::WriteDurable { file, offset, bytes } = op {
                for (at, block) in (offset as usize..).step_by(BLOCK).zip(bytes.chunks(BLOCK)) {
                    versions.entry((file, at)).or_default().push(block.to_vec());
                }
            }
        }
        let walk = inspect(dir(), Arc::new(Disk::new(image.clone()))).map_err(|error| error.to_string())?;
        let mut last = None;
        let mut all_frames = Vec::new();
        for segment in &walk.segments {
            if let SegmentContent::Frames { end, frames, .. } = &segment.content {
                let file = image.names[segment.file.file_name().unwrap().to_str().unwrap()];
                last = Some((file, (*end as usize - 1) / BLOCK * BLOCK));
                all_frames.extend(frames.iter().map(|frame| {
                    // Each sector contains 504 bytes of frames.
                    let position = frame.offset / 512 * 504 + frame.offset % 512 + frame.bytes;
                    (file, frame.offset as usize, (position / 504 * 512 + position % 504) as usize)
                }));
            }
        }
        let last = last.ok_or("no segment")?;
        Ok(Self {
            image,
            options: workload.options,
            expected: workload.expected,
            earlier,
            versions,
            last,
            frames: all_frames,
        })
    }
}

enum Verdict {
    Rejected,
    Harmless,
    /// It opens as an earlier state, with or without a reported torn tail. Only the loss of whole sectors at the end
    /// may cause this.
    Older {
        reported: bool,
    },
}

#[derive(Default)]
struct Count {
    rejected: u64,
    harmless: u64,
    older: u64,
}

#[derive(Clone, Copy, PartialEq)]
enum Class {
    /// Bytes within sectors.
    Bytes,
    /// Whole blocks from another offset, time or log.
    Blocks,
    Length,
}

impl Log {
    fn verdict(&self, image: Image) -> Result<Verdict, String> {
        match open(&Disk::new(image), &self.options) {
            Err(Error::Io { source, .. }) => Err(format!("an I/O error: {source}")),
            Err(_) => Ok(Verdict::Rejected),
            Ok((_, recovered)) => {
                let lost = match self.expected.check(&recovered) {
                    Ok(_) => return Ok(Verdict::Harmless),
                    Err(lost) => lost,
                };
                let as_before = |model: &Model| model.matches(&recovered, self.expected.released_before);
                if self.earlier.iter().any(as_before) {
                    return Ok(Verdict::Older { reported: recovered.torn_tail.is_some() });
                }
                Err(format!("contents that never existed: {lost}"))
            }
        }
    }

    /// Applies a corruption and checks the verdict. `touches` lists the changed blocks.
    fn corruption(
        &self,
        class: Class,
        touches: &[(usize, usize)],
        count: &mut Count,
        what: impl FnOnce() -> String,
        change: impl FnOnce(&mut Image),
    ) -> Result<(), String> {
        let mut image = self.image.clone();
        change(&mut image);
        if touches.iter().all(|&(file, _)| image.files[file] == self.image.files[file]) {
            return Ok(());
        }
        match self.verdict(image) {
            Ok(Verdict::Rejected) => count.rejected += 1,
            Ok(Verdict::Harmless) => count.harmless += 1,
            Ok(Verdict::Older { reported }) => {
                let at_end =
                    touches.iter().any(|&(file, block)| file == self.last.0 && block + BLOCK >= self.last.1);
                let permitted = match class {
                    Class::Bytes => false,
                    Class::Blocks => at_end,
                    Class::Length => reported,
                };
                if !permitted {
                    return Err(format!("{}: opens as an older log, reported {reported}", what()));
                }
                count.older += 1;
            }
            Err(message) => return Err(format!("{}: {message}", what())),
        }
        Ok(())
    }
}

fn run(seed: u64) -> Result<[u64; 3], String> {
    let log = Log::new(seed, false)?;
    let twin = Log::new(seed, true)?;
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut count = Count::default();
    let segments =
        log.image.names.clone().into_iter().filter(|(name, _)| name.ends_with(".wal")).collect::<Vec<_>>();
    for (name, file) in &segments {
        bytes(&log, name, *file, &mut rng, &mut count)?;
        lengths(&log, name, *file, &mut rng, &mut count)?;
        blocks(&log, &twin, name, *file, &segments, &mut count)?;
    }
    for (&(file, from, to), theirs) in log.frames.iter().zip(&twin.frames) {
        if (file, from, to) != *theirs {
            return Err("the twin has another shape".to_owned());
        }
        let what = || format!("frame at {from} of file {file} from a log of the same shape");
        log.corruption(Class::Bytes, &[(file, from / BLOCK * BLOCK)], &mut count, what, |image| {
            image.write(file, from, &twin.image.files[file][from..to]);
        })?;
    }
    Ok([count.rejected, count.harmless, count.older])
}

fn bytes(log: &Log, name: &str, file: usize, rng: &mut ChaCha8Rng, count: &mut Count) -> Result<(), String> {
    let length = log.image.files[file].len();
    for at in (0..length).step_by(sized(11, 1)) {
        let bit = rng.random_range(0..8);
        let what = || format!("bit {bit} of byte {at} of {name}");
        log.corruption(Class::Bytes, &[(file, at / BLOCK * BLOCK)], count, what, |image| {
            image.file_mut(file)[at] ^= 1 << bit;
        })?;
    }
    for at in (0..length - 7).step_by(8 * sized(11, 1)) {
        let what = || format!("zeros at {at} of {name}");
        log.corruption(Class::Bytes, &[(file, at / BLOCK * BLOCK)], count, what, |image| {
            image.file_mut(file)[at..at + 8].fill(0);
        })?;
    }
    Ok(())
}

fn lengths(
    log: &Log,
    name: &str,
    file: usize,
    rng: &mut ChaCha8Rng,
    count: &mut Count,
) -> Result<(), String> {
    let length = log.image.files[file].len();
    for _ in 0..40 {
        let cut = rng.random_range(0..length);
        let what = || format!("{name} cut at {cut}");
        log.corruption(Class::Length, &[(file, cut)], count, what, |image| {
            image.file_mut(file).truncate(cut);
        })?;
        let mut garbage = vec![0; rng.random_range(1..5000)];
        rng.fill_bytes(&mut garbage);
        let what = || format!("{} bytes after {name}", garbage.len());
        log.corruption(Class::Length, &[(file, length)], count, what, |image| {
            image.file_mut(file).extend_from_slice(&garbage);
        })?;
    }
    Ok(())
}

fn blocks(
    log: &Log,
    twin: &Log,
    name: &str,
    file: usize,
    segments: &[(String, usize)],
    count: &mut Count,
) -> Result<(), String> {
    for at in (0..log.image.files[file].len()).step_by(BLOCK) {
        for (other_name, other) in segments {
            for other_at in (0..log.image.files[*other].len()).step_by(BLOCK) {
                let what = || format!("block {at} of {name} and {other_at} of {other_name} swapped");
                log.corruption(Class::Blocks, &[(file, at), (*other, other_at)], count, what, |image| {
                    let ours = image.files[file][at..at + BLOCK].to_vec();
                    let theirs = image.files[*other][other_at..other_at + BLOCK].to_vec();
                    image.write(file, at, &theirs);
                    image.write(*other, other_at, &ours);
                })?;
            }
        }
        for (version, old) in log.versions.get(&(file, at)).into_iter().flatten().enumerate() {
            let what = || format!("block {at} of {name} as of write {version}");
            log.corruption(Class::Blocks, &[(file, at)], count, what, |image| image.write(file, at, old))?;
        }
        if let Some(&other) = twin.image.names.get(name) {
            let theirs = &twin.image.files[other][at..at + BLOCK];
            let what = || format!("block {at} of {name} from a log of the same shape");
            log.corruption(Class::Blocks, &[(file, at)], count, what, |image| image.write(file, at, theirs))?;
        }
    }
    Ok(())
}

#[test]
fn every_corruption_is_rejected_or_harmless() {
    let seeds = test_size::seeds(0..scaled(12));
    let [rejected, harmless, older] = each_seed(seeds.clone(), run);
    let all = rejected + harmless + older;
    println!(
        "seeds {seeds:?}: {all} corruptions, {rejected} rejected, {harmless} harmless, {older} open as an older log"
    );
    if test_size::has_usual_seeds() {
        assert!(all >= scaled(sized(50_000, 150_000)) && rejected * 3 > all && older * 100 < all);
    }
}

#[test]
fn planted_faults_are_found() {
    for fault in [WalFault::IgnoresChain, WalFault::IgnoresChecksum, WalFault::TruncatesCorruption] {
        must_find(fault, 6, run);
    }
}
