//! Finding the copies in a value, and choosing the sample values of a dictionary.
//!
//! The encoder counts fingerprints of the bytes for which it finds no copy. A value joins the dictionary once that
//! would have saved half of its own length in earlier values. So a unique value never joins, and a dictionary costs at
//! most twice what its absence has cost before. Whole values give longer copies than fragments, and so decode faster.

use super::MAX_DICTIONARY_BYTES;
use super::sequences::{MAX_COPY_BYTES, Source, Writer};
use crate::thresholds::FULL_DICTIONARY_BYTES;

/// Only this much of a value is a sample. A longer value mostly finds its copies in itself.
const MAX_SAMPLE_BYTES: usize = 64 << 10;
/// A sample must have been able to save this percentage of its own length.
const MIN_GAIN_PERCENT: usize = 50;

/// The bytes that are hashed.
const WORD_BYTES: usize = 8;
/// The index lists one of this many offsets of the dictionary. A copy that is found late is extended backward.
const INDEX_STEP: usize = 2;
/// An entry of the index has an offset, and above it more bits of the hash.
const OFFSET_MASK: u32 = MAX_DICTIONARY_BYTES as u32 - 1;

// The sizes of the encoder's three hash tables.
const INDEX_BITS: u32 = 16;
const RECENT_BITS: u32 = 12;
const MISS_BITS: u32 = 15;

/// One of this many hashes is a fingerprint.
const FINGERPRINT_EVERY: u64 = 8;

/// A copy must save as many bytes as one of this length from an absolute offset.
const MIN_SCORE: usize = 8;
/// An aligned copy has no source field, and an absolute offset has three bytes.
const ALIGNED_BONUS: usize = 3;
/// The source field of a copy from the event has two bytes.
const BACK_BONUS: usize = 1;
/// An aligned copy of this length ends the search.
const GOOD_COPY_BYTES: usize = 16;
/// The search takes longer steps after each of this many literals, so random bytes cost little.
const LITERALS_PER_STEP: usize = 64;
/// Steps are odd, so that the search reaches the offsets that the index lists.
const MIN_STEP: usize = 3;
const MAX_STEP: usize = 17;

const _: () = assert!(MAX_DICTIONARY_BYTES.is_power_of_two() && MAX_DICTIONARY_BYTES <= 1 << 24);
const _: () = assert!(FULL_DICTIONARY_BYTES.real() + MAX_SAMPLE_BYTES == MAX_DICTIONARY_BYTES);

/// A dictionary with its index. It passes from one job to the next.
#[derive(Clone)]
pub(super) struct Encoder {
    /// No value joins the dictionary.
    is_fixed: bool,
    dictionary: Vec<u8>,
    /// By hash: the two newest offsets in the dictionary.
    index: Vec<[u32; 2]>,
    /// By hash: the low bits of the last offset in the event. An entry may be from an earlier event.
    recent: Vec<u16>,
    /// By fingerprint.
    miss_counts: Vec<MissCount>,
    /// The fingerprints of the last value's literals, and how many bytes each stands for.
    misses: Vec<(u64, usize)>,
}

#[derive(Clone, Copy, Default)]
struct MissCount {
    /// More bits of the fingerprint.
    tag: u16,
    /// The number of values in which it was a literal.
    values: u16,
}

#[derive(Clone, Copy)]
struct Match {
    at: usize,
    len: usize,
    source: Source,
    /// The length, plus the bytes by which the source field is shorter than an absolute offset.
    score: usize,
}

impl Encoder {
    pub(super) fn new() -> Encoder {
        Encoder {
            is_fixed: false,
            dictionary: Vec::new(),
            index: vec![[0; 2]; 1 << INDEX_BITS],
            recent: vec![0; 1 << RECENT_BITS],
            miss_counts: vec![MissCount::default(); 1 << MISS_BITS],
            misses: Vec::new(),
        }
    }

    /// A copy for another thread. What it encodes can be decoded with any later state of this dictionary.
    pub(super) fn fixed_copy(&self) -> Encoder {
        Encoder { is_fixed: true, ..self.clone() }
    }

    pub(super) fn dictionary(&self) -> &[u8] {
        &self.dictionary
    }

    /// Replaces the dictionary, unless it is the same.
    pub(super) fn set_dictionary(&mut self, content: &[u8]) {
        if self.dictionary != content {
            self.dictionary.clear();
            self.index.fill([0; 2]);
            self.extend_dictionary(content);
        }
    }

    /// Whether a dictionary of this length takes no more samples.
    pub(super) fn is_full(len: usize) -> bool {
        len > FULL_DICTIONARY_BYTES.get()
    }

    /// Replaces `out` with the sequences of the value `text[start..]`, which may join the dictionary first.
    pub(super) fn encode(&mut self, text: &[u8], start: usize, out: &mut Vec<u8>) {
        self.write_sequences(text, start, out);
        if self.is_fixed {
            return;
        }

        let value = &text[start..];
        let sample = &value[..value.len().min(MAX_SAMPLE_BYTES)];
        let gain = self.count_misses();
        if gain * 100 < sample.len() * MIN_GAIN_PERCENT || Encoder::is_full(self.dictionary.len()) {
            return;
        }

        // The value joins the dictionary, and is encoded again with copies from its own sample.
        for (hash, _) in &self.misses {
            self.miss_counts[table_index(*hash, MISS_BITS)] = MissCount::default();
        }
        self.extend_dictionary(sample);
        self.write_sequences(text, start, out);
    }

    fn extend_dictionary(&mut self, sample: &[u8]) {
        let start = self.dictionary.len();
        self.dictionary.extend_from_slice(sample);
        assert!(self.dictionary.len() <= MAX_DICTIONARY_BYTES, "a full dictionary takes no sample");
        for (at, word) in sample.windows(WORD_BYTES).enumerate().step_by(INDEX_STEP) {
            let hash = hash(word.first_chunk().expect("a window has a word"));
            let entries = &mut self.index[table_index(hash, INDEX_BITS)];
            *entries = [index_tag(hash) | (start + at) as u32, entries[0]];
        }
    }

    /// Returns the bytes that earlier values have had as literals too, summed over these values.
    fn count_misses(&mut self) -> usize {
        // Repeats within one value need no dictionary.
        self.misses.sort_unstable_by_key(|(hash, _)| *hash);
        self.misses.dedup_by_key(|(hash, _)| *hash);
        let mut gain = 0;
        for &(hash, bytes) in &self.misses {
            let entry = &mut self.miss_counts[table_index(hash, MISS_BITS)];
            let tag = (hash >> 32) as u16;
            let values = if entry.tag == tag { entry.values } else { 0 };
            gain += usize::from(values) * bytes;
            *entry = MissCount { tag, values: values.saturating_add(1) };
        }
        gain
    }

    fn write_sequences(&mut self, text: &[u8], start: usize, out: &mut Vec<u8>) {
        out.clear();
        self.misses.clear();
        // The value may copy from the earlier bytes of its event, such as the key.
        for (at, word) in text[..start].windows(WORD_BYTES).enumerate() {
            let hash = hash(word.first_chunk().expect("a window has a word"));
            self.recent[table_index(hash, RECENT_BITS)] = at as u16;
        }

        let mut writer = Writer::new(text, start, out);
        let mut at = start;
        while let Some(word) = text.get(at..).and_then(<[u8]>::first_chunk) {
            let hash = hash(word);
            let best = self.best_match(text, at, hash, &writer);
            if best.score >= MIN_SCORE {
                writer.copy(best.at, best.len, best.source);
                at = writer.done();
                continue;
            }

            let literals = at - writer.done();
            let step = (MIN_STEP + literals / LITERALS_PER_STEP * 2).min(MAX_STEP);
            let is_fingerprint = (hash >> 29).is_multiple_of(FINGERPRINT_EVERY);
            if is_fingerprint && at - start < MAX_SAMPLE_BYTES {
                self.misses.push((hash, step * FINGERPRINT_EVERY as usize));
            }
            at += step;
        }
        writer.finish();
    }

    /// The best copy that includes the word at `at`. Its score is 0 if there is none.
    #[inline(always)]
    fn best_match(&mut self, text: &[u8], at: usize, hash: u64, writer: &Writer<'_>) -> Match {
        let dictionary = &self.dictionary[..];
        let aligned = writer.aligned(at);
        let literals = &text[writer.done()..at];
        let rest = &text[at..text.len().min(at + MAX_COPY_BYTES)];
        let compare = |bytes, offset| compare(bytes, offset, literals, rest);
        let mut best = Match { at, len: 0, source: Source::Back(0), score: 0 };

        // The dictionary, at the alignment of the previous copy.
        if let Some((back, len)) = compare(dictionary, aligned) {
            best = Match {
                at: at - back,
                len,
                source: Source::Dictionary(aligned - back),
                score: len + ALIGNED_BONUS,
            };
            if len >= GOOD_COPY_BYTES {
                return best;
            }
        }

        // The dictionary, at the offsets that the index lists for this word.
        for entry in self.index[table_index(hash, INDEX_BITS)] {
            let offset = (entry & OFFSET_MASK) as usize;
            if entry & !OFFSET_MASK == index_tag(hash)
                && let Some((back, len)) = compare(dictionary, offset)
                && len > best.score
            {
                best = Match { at: at - back, len, source: Source::Dictionary(offset - back), score: len };
            }
        }

        // The event itself, where this word last occurred.
        let last = std::mem::replace(&mut self.recent[table_index(hash, RECENT_BITS)], at as u16);
        let distance = (at as u16).wrapping_sub(last);
        if distance > 0
            && let Some((back, len)) = compare(text, at.wrapping_sub(distance.into()))
            && len + BACK_BONUS > best.score
        {
            best = Match { at: at - back, len, source: Source::Back(distance), score: len + BACK_BONUS };
        }
        best
    }
}

/// How far `bytes` equal the end of `literals` before `offset`, and the length of the whole match with `rest`. Most
/// candidates fail in the first bytes.
#[inline(always)]
fn compare(bytes: &[u8], offset: usize, literals: &[u8], rest: &[u8]) -> Option<(usize, usize)> {
    let (before, after) = bytes.split_at_checked(offset)?;
    if after.first_chunk::<4>() != rest.first_chunk() {
        return None;
    }
    let ahead = common_prefix(after, rest);
    let back = common_suffix(before, literals).min(MAX_COPY_BYTES - ahead);
    Some((back, back + ahead))
}

/// The high bits depend on all bytes.
#[inline(always)]
fn hash(word: &[u8; WORD_BYTES]) -> u64 {
    u64::from_le_bytes(*word).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[inline(always)]
fn table_index(hash: u64, bits: u32) -> usize {
    (hash >> (64 - bits)) as usize
}

#[inline(always)]
fn index_tag(hash: u64) -> u32 {
    (hash >> (32 - INDEX_BITS)) as u32 & !OFFSET_MASK
}

#[inline]
fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    let mut len = 0;
    for (one, other) in one.as_chunks().0.iter().zip(other.as_chunks().0) {
        let difference = u128::from_le_bytes(*one) ^ u128::from_le_bytes(*other);
        if difference != 0 {
            return len + difference.trailing_zeros() as usize / 8;
        }
        len += size_of::<u128>();
    }
    len + one[len..].iter().zip(&other[len..]).take_while(|(one, other)| one == other).count()
}

#[inline]
fn common_suffix(one: &[u8], other: &[u8]) -> usize {
    one.iter().rev().zip(other.iter().rev()).take_while(|(one, other)| one == other).count()
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::super::sequences::decode;
    use super::*;

    /// Values of random bytes, runs, and pieces of earlier values and of themselves, around the limits of each field.
    #[test]
    fn every_value_decodes_with_the_final_dictionary() {
        for seed in harness::test_size::seeds(0..8) {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let mut encoder = Encoder::new();
            let mut text = vec![0];
            let mut encoded = Vec::new();
            for _ in 0..100 {
                let start = text.len();
                for _ in 0..rng.random_range(0..12) {
                    let around = [2, 8, 32, 63, 128, 255, 3000, 1 << 16][rng.random_range(0..8)];
                    let len = around + rng.random_range(0..5) - 2;
                    let end = text.len();
                    let from = rng.random_range(0..end.min(200_000));
                    match rng.random_range(0..4) {
                        0 => text.resize(end + len, rng.random()),
                        1 => text.extend((0..len).map(|_| rng.random::<u8>())),
                        2 => text.extend_from_within(from..end.min(from + len)),
                        _ => text.extend_from_within(end.saturating_sub(len)..),
                    }
                }
                if rng.random_bool(0.1) && !Encoder::is_full(encoder.dictionary().len()) {
                    encoder.extend_dictionary(&text[start.saturating_sub(MAX_SAMPLE_BYTES)..start]);
                }
                let mut out = Vec::new();
                let key_len = start.min(100);
                encoder.encode(&text[start - key_len..], key_len, &mut out);
                encoded.push((start - key_len..text.len(), key_len, out));
            }
            for (range, key_len, mut sequences) in encoded {
                let mut value = text[range.clone()].to_vec();
                value[key_len..].fill(0);
                assert_eq!(
                    decode(&sequences, encoder.dictionary(), &mut value, key_len),
                    Some(()),
                    "seed {seed}"
                );
                assert!(value == text[range], "seed {seed}");
                // Corrupt sequences may fail, but must not panic.
                for _ in 0..sequences.len().min(20) {
                    let at = rng.random_range(0..sequences.len().min(64));
                    sequences[at] = rng.random();
                    _ = decode(&sequences, encoder.dictionary(), &mut value, key_len);
                }
            }
        }
    }

    #[test]
    fn only_what_repeats_joins_the_dictionary() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut encoder = Encoder::new();
        let mut out = Vec::new();
        let mut value = vec![0; 5000];
        for _ in 0..1000 {
            rng.fill(&mut value[..]);
            encoder.encode(&value, 0, &mut out);
        }
        assert!(encoder.dictionary().is_empty());
        // Each version is shifted against the last one.
        for _ in 0..100 {
            value.insert(rng.random_range(0..3), rng.random());
            encoder.encode(&value, 0, &mut out);
        }
        assert!(out.len() < 200 && encoder.dictionary().len() < 2 * value.len());
    }
}
