//! Feeds every parser of external input with seeded mutations of valid input.
//!
//! `GRAVEN_PARSERS_SEED` overrides the seed, and `GRAVEN_PARSERS_ROUNDS` multiplies the number of inputs. A failing
//! input is printed as a literal that can be pasted into the examples.

use std::panic::{AssertUnwindSafe, catch_unwind};

use fuzz::{ALL, Body};
use tests::Dice;

/// No parser here needs longer input.
const MOST_BYTES: usize = 8 << 10;

/// Applies one to four mutations that imitate corruption, typing errors and malicious input.
fn change(dice: &mut Dice, input: &mut Vec<u8>, others: &[Vec<u8>]) {
    const TELLING: [&[u8]; 12] = [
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
    for _ in 0..=dice.below(4) {
        let at = dice.below(input.len() + 1);
        let end = at + dice.below(input.len() - at + 1).min(dice.below(40));
        match dice.below(7) {
            0 if at < input.len() => input[at] ^= 1 << dice.below(8),
            1 if at < input.len() => input[at] = dice.any().to_le_bytes()[0],
            2 => drop(input.drain(at..end)),
            3 => drop(input.splice(at..at, input[at..end].to_vec())),
            4 => drop(input.splice(at..end, dice.pick(&TELLING).to_vec())),
            5 => {
                let other = dice.pick(others);
                let from = dice.below(other.len() + 1);
                drop(input.splice(at.., other[from..].to_vec()));
            }
            _ => {
                let length = dice.below(9);
                drop(input.splice(at..at, dice.bytes(length)));
            }
        }
    }
    input.truncate(MOST_BYTES);
}

/// Mutations accumulate for eight rounds, then start again from an example.
fn feed(body: &Body, seed: u64, times: u32) -> Result<(), String> {
    let (mut dice, examples) = (Dice::new(seed), (body.examples)());
    let try_one = |input: &[u8]| {
        catch_unwind(AssertUnwindSafe(|| (body.feed)(input)))
            .map_err(|_| format!("{}, seed {seed}: b\"{}\"", body.name, input.escape_ascii()))
    };
    examples.iter().try_for_each(|example| try_one(example))?;
    let mut input = Vec::new();
    for round in 0..body.rounds * times {
        if round % 8 == 0 {
            input.clone_from(dice.pick(&examples));
        }
        change(&mut dice, &mut input, &examples);
        try_one(&input)?;
    }
    Ok(())
}

#[test]
fn no_parser_fails_whatever_it_is_fed() {
    let number = |name: &str, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let seed = number("GRAVEN_PARSERS_SEED", 27);
    let times = u32::try_from(number("GRAVEN_PARSERS_ROUNDS", 1)).unwrap();
    println!("seed {seed}");
    let failed: Vec<String> = std::thread::scope(|scope| {
        let half = |from: usize| {
            move || {
                ALL.iter()
                    .skip(from)
                    .step_by(2)
                    .filter_map(|body| feed(body, seed, times).err())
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
fn a_parser_that_fails_is_found() {
    let weak = Body {
        name: "weak",
        feed: |input| assert!(!input.contains(&0xff), "it can't take this"),
        examples: || vec![b"harmless".to_vec()],
        rounds: 1000,
    };
    assert!(feed(&weak, 1, 1).unwrap_err().starts_with("weak, seed 1: b\""));
}
