//! The copies of a recording. Each has its own prefix and its own permutation of the letters, so that a server that
//! compresses gains nothing from earlier copies. Copy 0 keeps the recorded text.

use std::io::Write;

use rand::SeedableRng;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;

/// Recorded keys with this prefix go below [`SECRETS`] in all copies, so that one prefix selects them all.
const RECORDED_SECRETS: &[u8] = b"/registry/secrets/";
const SECRETS: &str = "/secrets";
const COPY: &str = "/copy-";

pub(super) struct Letters {
    pub(super) copy: u64,
    table: [u8; 256],
}

impl Letters {
    pub(super) fn new(seed: u64, copy: u64) -> Letters {
        let mut table = std::array::from_fn(|byte| byte as u8);
        if copy > 0 {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            random.set_stream(copy);
            for first in [b'a', b'A'] {
                table[usize::from(first)..][..26].shuffle(&mut random);
            }
        }
        Letters { copy, table }
    }

    pub(super) fn replace(&self, text: &mut [u8]) {
        let (words, rest) = text.as_chunks_mut::<8>();
        // One store for eight bytes.
        for word in words {
            *word = word.map(|byte| self.table[usize::from(byte)]);
        }
        for byte in rest {
            *byte = self.table[usize::from(*byte)];
        }
    }

    /// Replaces `out` with the name of a recorded key in this copy.
    pub(super) fn write_key(&self, prefix: &str, recorded: &[u8], out: &mut Vec<u8>) {
        let secrets = if recorded.starts_with(RECORDED_SECRETS) { SECRETS } else { "" };
        out.clear();
        write!(out, "{prefix}{secrets}{COPY}{:04}:", self.copy).expect("a Vec accepts all bytes");
        let start = out.len();
        out.extend_from_slice(recorded);
        self.replace(&mut out[start..]);
    }
}

/// The copy that a key belongs to. `None` if no replay writes this key.
pub(super) fn number(prefix: &str, key: &[u8]) -> Option<u32> {
    let rest = key.strip_prefix(prefix.as_bytes())?;
    let rest = rest.strip_prefix(SECRETS.as_bytes()).unwrap_or(rest).strip_prefix(COPY.as_bytes())?;
    let digits = &rest[..rest.iter().position(|byte| *byte == b':').filter(|length| *length >= 4)?];
    std::str::from_utf8(digits).ok()?.parse().ok()
}
