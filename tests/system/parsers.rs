//! Feeds every parser of external input with seeded mutations of valid input.
//!
//! `GRAVEN_PARSERS_ROUNDS` multiplies the number of inputs. Without it a parser gets a hundredth of its inputs, or a
//! fifth at the full size. A failing input is printed as a literal to paste into the examples.

use std::panic::{AssertUnwindSafe, catch_unwind};

use fuzz::{ALL, Target};
use harness::test_size::{sized, variable};
use tests::SeededRng;

/// No parser here needs longer input.
const MAX_INPUT_BYTES: usize = 8 << 10;

/// Applies one to four mutations that imitate corruption, typing errors and malicious input.
fn mutate(rng: &mut SeededRng, input: &mut Vec<u8>, others: &[Vec<u8>]) {
    const SPECIAL_BYTES: [&[u8]; 12] = [
        b"\0",
        b"\xff",
        b"\x7f",
        b"\x80",
        b"\r\n",
        b"\n",
        b"\"",
        b"-",
        b"99999999999999999999",
        b"\xff\xff\xff\xff",
        b"\0\0\0\0",
        b"\xc3\xa9",
    ];
    for _ in 0..=rng.below(4) {
        let at = rng.below(input.len() + 1);
        let end = at + rng.below(input.len() - at + 1).min(rng.below(40));
        match rng.below(7) {
            0 if at < input.len() => input[at] ^= 1 << rng.below(8),
            1 if at < input.len() => input[at] = rng.next_u64().to_le_bytes()[0],
            2 => drop(input.drain(at..end)),
            3 => drop(input.splice(at..at, input[at..end].to_vec())),
            4 => drop(input.splice(at..end, rng.pick(&SPECIAL_BYTES).to_vec())),
            5 => {
                let other = rng.pick(others);
                let from = rng.below(other.len() + 1);
                drop(input.splice(at.., other[from..].to_vec()));
            }
            _ => {
                let length = rng.below(9);
                drop(input.splice(at..at, rng.bytes(length)));
            }
        }
    }
    input.truncate(MAX_INPUT_BYTES);
}

/// Mutations accumulate for eight rounds, then start again from an example.
fn feed(target: &Target, seed: u64, rounds: u32) -> Result<(), String> {
    let (mut rng, examples) = (SeededRng::new(seed), (target.examples)());
    let try_one = |input: &[u8]| {
        catch_unwind(AssertUnwindSafe(|| (target.feed)(input)))
            .map_err(|_| format!("{}, seed {seed}: b\"{}\"", target.name, input.escape_ascii()))
    };
    examples.iter().try_for_each(|example| try_one(example))?;
    let mut input = Vec::new();
    for round in 0..rounds {
        if round % 8 == 0 {
            input.clone_from(rng.pick(&examples));
        }
        mutate(&mut rng, &mut input, &examples);
        try_one(&input)?;
    }
    Ok(())
}

#[test]
fn no_parser_panics_on_mutated_input() {
    let seed = harness::test_size::seed(27);
    let times: Option<u32> = variable("GRAVEN_PARSERS_ROUNDS");
    let rounds =
        |target: &Target| times.map_or(target.rounds.div_ceil(sized(100, 5)), |times| target.rounds * times);
    println!("seed {seed}");
    let failed: Vec<String> = std::thread::scope(|scope| {
        let half = |from: usize| {
            move || {
                ALL.iter()
                    .skip(from)
                    .step_by(2)
                    .filter_map(|target| feed(target, seed, rounds(target)).err())
                    .collect::<Vec<_>>()
            }
        };
        let halves = [0, 1].map(|from| scope.spawn(half(from)));
        halves.into_iter().flat_map(|half| half.join().unwrap()).collect()
    });
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// The search finds a bug that only mutated input triggers.
#[test]
fn finds_a_parser_that_panics() {
    let weak = Target {
        name: "weak",
        feed: |input| assert!(!input.contains(&0xff), "planted bug"),
        examples: || vec![b"harmless".to_vec()],
        rounds: 1000,
    };
    assert!(feed(&weak, 1, weak.rounds / 5).unwrap_err().starts_with("weak, seed 1: b\""));
}
