//! For comparisons with bbolt: `bolt list FILE` prints a file's contents, and `bolt write SEED FILE` writes random
//! buckets.

#[path = "../tests/bolt/support/mod.rs"]
mod support;

use std::error::Error;
use std::fs::{self, File};
use std::io::Write as _;

use rand::SeedableRng as _;
use rand_chacha::ChaCha8Rng;

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["list", path] => {
            let reader = state::bolt::Reader::open(File::open(path)?)?;
            reader.check()?;
            std::io::stdout().lock().write_all(support::listing::listing(&reader)?.as_bytes())?;
        }
        ["write", seed, path] => {
            let buckets = support::random_buckets(&mut ChaCha8Rng::seed_from_u64(seed.parse()?));
            fs::write(path, support::write_file(&buckets)?)?;
        }
        _ => return Err("usage: bolt list FILE | write SEED FILE".into()),
    }
    Ok(())
}
