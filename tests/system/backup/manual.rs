//! Checks docs/reference/CONTINUOUS-BACKUP.md against the binaries.

use std::collections::BTreeSet;
use std::process::Command;

use test_support::{Server, binary};

use super::{metrics, succeeds, wait_for_metric};

const PAGE: &str = include_str!("../../../docs/reference/CONTINUOUS-BACKUP.md");

#[test]
fn the_documented_commands_work_and_the_documented_metrics_are_served() {
    let (dir, mut member) = (tempfile::tempdir().unwrap(), None::<Server>);
    for (kind, lines) in PAGE.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap()) {
        if kind == "sh member" {
            // All values are paths.
            let path = |word: &str| {
                if word.starts_with("--") {
                    word.to_owned()
                } else {
                    format!("{}/{word}", dir.path().display())
                }
            };
            let words: Vec<String> = lines.split_whitespace().skip(1).map(path).collect();
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            wait_for_metric(member.insert(Server::start(&words).unwrap()), "revision", 1);
            continue;
        }
        if kind == "sh stopped" {
            let member = member.take().unwrap();
            // On a busy machine, the final flush at shutdown may time out.
            wait_for_metric(&member, "revision", 3);
            member.terminate().unwrap();
        }
        let endpoint = member.as_ref().map(Server::endpoint).unwrap_or_default();
        let script = format!(
            "gravenctl() {{ {:?} --endpoints={endpoint} --dial-timeout=1m --command-timeout=1m \"$@\"; }}\ngravenutl() {{ {:?} \"$@\"; }}\n{lines}",
            binary("gravenctl"),
            binary("gravenutl")
        );
        succeeds(Command::new("sh").args(["-ec", &script]).current_dir(&dir));
    }
    assert_eq!(
        std::fs::read_dir(dir.path().join("backups")).unwrap().count(),
        2,
        "a history for each cluster"
    );
    let listed = PAGE.lines().filter_map(|line| line.strip_prefix("| `graven_backup_")?.split('`').next());
    assert_eq!(
        listed.map(str::to_owned).collect::<BTreeSet<_>>(),
        metrics(&member.unwrap()).into_keys().collect()
    );
}
