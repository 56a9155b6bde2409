//! Replays the rules on measurements of simulated disks, against what real members did there.
//! `bench/scripts/disk/judge --record` writes the file.

use bench::measure;
use serde_json::Value;

use super::judge;
use crate::document::{Fitness, Program};

#[test]
fn real_members_confirm_the_verdicts_of_recorded_disks() {
    let text = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/samples/judged.jsonl")).unwrap();
    let disks: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    for program in Program::ALL {
        let name = program.name().to_lowercase();
        let (mut wrong, mut wrong_when_recorded) = (Vec::new(), 0);
        let (mut rate_errors, mut p99_errors) = (Vec::new(), Vec::new());
        for disk in &disks {
            let judgment = judge(&serde_json::from_value(disk["check"].clone()).unwrap(), program);
            let (seed, real) = (&disk["seed"], |figure: &str| disk[&name][figure].as_f64().unwrap());
            let (says_fit, is_fit) = (judgment.fitness == Fitness::Fit, real("excess") <= 1.0);
            assert_ne!(judgment.fitness, Fitness::CouldNotTell, "{name}, seed {seed}");
            assert!(!says_fit || real("excess") < 1.5, "{name} misses a bound by half on seed {seed}");
            wrong.extend((says_fit != is_fit).then_some(seed));
            wrong_when_recorded += usize::from((disk["verdict"][&name] == "fit") != is_fit);
            rate_errors.push((judgment.puts_per_second.unwrap_or(0.0) / real("puts_per_second") - 1.0).abs());
            p99_errors.push((judgment.p99_us / real("p99_us") - 1.0).abs());
        }
        assert!(wrong.len() <= wrong_when_recorded, "{name} contradicts the verdicts of {wrong:?}");
        assert!(measure::median(&rate_errors).unwrap() <= 0.15, "{name}: {rate_errors:?}");
        assert!(measure::median(&p99_errors).unwrap() <= 0.30, "{name}: {p99_errors:?}");
    }
}
