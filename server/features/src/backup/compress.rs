//! Compresses an object into one zstd frame whose length does not depend on the bytes of its secrets.
//!
//! Readers take only one frame, and zstd cannot be told to skip a part of its input. So it gets noise in place of each
//! secret, which it stores in raw blocks, and the secret then replaces the noise there. That is correct unless a later
//! match copies from the noise, which happens by chance at its first or last byte. So the frame is checked, without the
//! secrets, and built again with other noise. After a few attempts the whole object is stored in raw blocks.

use std::io::{self, Write as _};
use std::ops::Range;

/// The fastest regular zstd level, to leave the CPU to requests.
const LEVEL: i32 = 1;
const ATTEMPTS: u64 = 4;

/// Half of zstd's limit, so that it has no reason to split a block.
const RAW_BLOCK_BYTES: usize = 64 << 10;
const BLOCK_HEADER_BYTES: usize = 3;
/// The magic number, a descriptor that announces a length of eight bytes, and a window of 128 KiB.
const RAW_FRAME_HEADER: [u8; 6] = [0x28, 0xb5, 0x2f, 0xfd, 0xc0, 0x38];

/// A raw block with noise.
struct Placeholder {
    in_contents: Range<usize>,
    /// The offset of the noise in the frame.
    in_frame: usize,
}

/// `secrets` ascend, and do not overlap.
pub(crate) fn compress(contents: &[u8], secrets: &[Range<usize>]) -> io::Result<Vec<u8>> {
    if secrets.is_empty() {
        let mut encoder = encoder_for(contents)?;
        write_paced(&mut encoder, contents)?;
        return encoder.finish();
    }
    let mut masked = contents.to_vec();
    for attempt in 0..ATTEMPTS {
        fill_with_noise(&mut masked, secrets, attempt);
        let Some((mut frame, placeholders)) = compress_masked(&masked, secrets)? else { continue };
        // A byte that is copied from the noise is wrong once all of the noise has changed.
        secrets.iter().for_each(|secret| masked[secret.clone()].iter_mut().for_each(|byte| *byte = !*byte));
        replace_noise(&mut frame, &placeholders, &masked);
        if zstd::bulk::decompress(&frame, masked.len()).is_ok_and(|decompressed| decompressed == masked) {
            replace_noise(&mut frame, &placeholders, contents);
            return Ok(frame);
        }
    }
    Ok(raw_frame(contents))
}

fn encoder_for(contents: &[u8]) -> io::Result<zstd::Encoder<'static, Vec<u8>>> {
    let mut encoder = zstd::Encoder::new(Vec::new(), LEVEL)?;
    encoder.set_pledged_src_size(Some(contents.len() as u64))?;
    Ok(encoder)
}

fn write_paced(encoder: &mut impl io::Write, bytes: &[u8]) -> io::Result<()> {
    paced_chunks(bytes).try_for_each(|chunk| encoder.write_all(chunk))
}

/// Yields to requests between the chunks.
pub(crate) fn paced_chunks(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.chunks(16 << 10).inspect(|chunk| base::threads::pace(chunk.len()))
}

/// Uses xorshift. The noise only has to be incompressible: it need not be unpredictable.
fn fill_with_noise(bytes: &mut [u8], ranges: &[Range<usize>], seed: u64) {
    let mut state = (seed + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    for range in ranges {
        for word in bytes[range.clone()].chunks_mut(8) {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            word.copy_from_slice(&state.to_le_bytes()[..word.len()]);
        }
        // Matches end at the bounds of effects. The bytes there are small numbers, text and the ends of varints.
        bytes[range.start] |= 0x80;
        bytes[range.end - 1] |= 0x80;
    }
}

/// `None` if zstd has compressed some of the noise.
fn compress_masked(masked: &[u8], noise: &[Range<usize>]) -> io::Result<Option<(Vec<u8>, Vec<Placeholder>)>> {
    let mut encoder = encoder_for(masked)?;
    let (mut placeholders, mut at) = (Vec::new(), 0);
    for range in noise {
        write_paced(&mut encoder, &masked[at..range.start])?;
        encoder.flush()?;
        at = range.start;
        for block in masked[range.clone()].chunks(RAW_BLOCK_BYTES) {
            encoder.write_all(block)?;
            encoder.flush()?;
            let frame = encoder.get_ref();
            let header = raw_block_header(block.len(), false);
            if !frame.strip_suffix(block).is_some_and(|before| before.ends_with(&header)) {
                return Ok(None);
            }
            placeholders
                .push(Placeholder { in_contents: at..at + block.len(), in_frame: frame.len() - block.len() });
            at += block.len();
        }
    }
    write_paced(&mut encoder, &masked[at..])?;
    Ok(Some((encoder.finish()?, placeholders)))
}

fn replace_noise(frame: &mut [u8], placeholders: &[Placeholder], contents: &[u8]) {
    for Placeholder { in_contents, in_frame } in placeholders {
        frame[*in_frame..][..in_contents.len()].copy_from_slice(&contents[in_contents.clone()]);
    }
}

fn raw_frame(contents: &[u8]) -> Vec<u8> {
    let mut frame = [&RAW_FRAME_HEADER[..], &(contents.len() as u64).to_le_bytes()].concat();
    for block in contents.chunks(RAW_BLOCK_BYTES) {
        frame.extend(raw_block_header(block.len(), false));
        frame.extend_from_slice(block);
    }
    frame.extend(raw_block_header(0, true));
    frame
}

fn raw_block_header(length: usize, is_last: bool) -> [u8; BLOCK_HEADER_BYTES] {
    let [low, middle, high, ..] = (length << 3 | usize::from(is_last)).to_le_bytes();
    [low, middle, high]
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, RngExt as _, SeedableRng as _};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::backup::catalog::Name;
    use crate::backup::point::Point;

    /// Also checks that the body is one frame, which declares its length.
    fn compressed_bytes(contents: &[u8], secrets: &[Range<usize>]) -> usize {
        let frame = compress(contents, secrets).unwrap();
        assert_eq!(zstd::zstd_safe::find_frame_compressed_size(&frame), Ok(frame.len()));
        assert_eq!(zstd::zstd_safe::get_frame_content_size(&frame).unwrap(), Some(contents.len() as u64));
        assert!(zstd::decode_all(&frame[..]).unwrap() == contents);
        frame.len()
    }

    #[test]
    fn the_length_does_not_depend_on_the_secrets() {
        for seed in harness::test_size::seeds(0..100) {
            let rng = &mut ChaCha8Rng::seed_from_u64(seed);
            let mut guess = vec![0; 3000];
            rng.fill_bytes(&mut guess);
            let (mut right, mut secrets) = (Vec::new(), Vec::new());
            for _ in 0..rng.random_range(1..40) {
                let start = right.len();
                let length = if rng.random_ratio(1, 100) { 200_000 } else { rng.random_range(1..3000) };
                right.extend(guess.iter().cycle().skip(rng.random_range(0..2) * 1000).take(length));
                secrets.extend(rng.random_ratio(1, 3).then_some(start..right.len()));
            }
            let mut wrong = right.clone();
            secrets.iter().for_each(|secret| rng.fill_bytes(&mut wrong[secret.clone()]));
            assert_eq!(compressed_bytes(&right, &secrets), compressed_bytes(&wrong, &secrets), "seed {seed}");
        }
    }

    #[test]
    fn data_that_repeats_the_noise_is_stored_correctly() {
        let secrets = [1000..1100, 1200..1300];
        let mut contents = vec![7; 200_000];
        let plain_bytes = contents.len();
        for attempt in 0..ATTEMPTS {
            assert!(compressed_bytes(&contents, &secrets) < 2000, "attempt {attempt}");
            let mut masked = contents.clone();
            fill_with_noise(&mut masked, &secrets, attempt);
            // Before the noise, so that zstd compresses that, or after it, so that a match copies from it.
            let at = [0, 1300, 1400, 1500][attempt as usize];
            contents[at..at + 100].copy_from_slice(&masked[secrets[0].clone()]);
        }
        assert!(compressed_bytes(&contents, &secrets) > plain_bytes);
    }

    #[test]
    fn compression_and_the_search_for_secrets_yield_to_requests() {
        let path = Name::Part { at: Point::default(), number: 0, is_last: true }.path("history");
        let calls = base::threads::PaceCalls::during(|| {
            crate::backup::secrets::find(&path, &[0], &[]);
            compress(&[0], &[]).unwrap();
        });
        assert_eq!([file!(), "secrets.rs"].map(|file| calls.sites_in(file)), [1, 1]);
    }
}
