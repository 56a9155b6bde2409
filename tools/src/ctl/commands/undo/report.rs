//! Prints the plan and the result, as text or as one JSON object per line.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::exit_for;
use super::plan::{Plan, Step};
use super::source::Source;
use crate::cli::{Exit, Flags, Format, Progress, note, printable, write_out};

const LISTED_KEYS: u64 = 20;

/// What happens to a key that differs from the earlier state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Create,
    Revert,
    Delete,
    /// Another client has changed the key after the plan's revision.
    Conflict,
    /// The key's lease no longer exists.
    Expired,
    /// The write with its guard exceeds the limit on requests.
    TooLarge,
    /// The key's earlier lease also has a key that the user may not write.
    LeaseDenied,
    /// The earlier value is an object of Kubernetes that was being deleted.
    Terminating,
    /// Another client has deleted the key just after the undo wrote it.
    DeletedAgain,
}

/// In the order of [`Outcome`].
const NAMES: [&str; 9] = [
    "create",
    "revert",
    "delete",
    "conflict",
    "expired",
    "too_large",
    "denied",
    "terminating",
    "deleted_again",
];

type Counts = [u64; NAMES.len()];

pub(super) struct Report {
    pub(super) progress: Progress,
    pub(super) is_applying: bool,
    pub(super) is_json: bool,
    pub(super) lists_all: bool,
    /// The keys that differ from the earlier state, and match `--exclude`.
    pub(super) excluded: u64,
    /// What the undo covers, for the last line.
    subject: &'static str,
    /// Only the keys of a deletion are restored.
    is_of_deletion: bool,
    /// The steps of the plan.
    planned: Counts,
    /// The keys that were written or left out.
    actual: Counts,
}

impl Report {
    pub(super) fn new(format: Format, flags: &Flags) -> Result<Report, Exit> {
        format.check_simple_or_json()?;
        Ok(Report {
            progress: Progress::new(),
            is_applying: flags.bool("yes"),
            is_json: format == Format::Json,
            lists_all: format == Format::Json || flags.bool("all"),
            excluded: 0,
            subject: match (flags.bool("exact"), flags.is_changed("exclude")) {
                _ if flags.is_changed("deletion") => "each restored key",
                (true, _) => "the key",
                (_, true) => "the prefix, less the exclusions,",
                _ => "the prefix",
            },
            is_of_deletion: flags.is_changed("deletion"),
            planned: Counts::default(),
            actual: Counts::default(),
        })
    }

    /// A planned write. With `--yes` it is listed only when it is done.
    pub(super) fn step(&mut self, step: &Step) {
        self.planned[step.outcome() as usize] += 1;
        if !self.is_applying && (self.lists_all || self.planned.iter().sum::<u64>() <= LISTED_KEYS) {
            self.list(step.outcome(), &step.key);
        }
    }

    /// A key that was written or left out.
    pub(super) fn key(&mut self, outcome: Outcome, key: &[u8]) {
        self.actual[outcome as usize] += 1;
        let is_listed = match outcome {
            Outcome::Conflict | Outcome::TooLarge | Outcome::LeaseDenied | Outcome::DeletedAgain => true,
            Outcome::Expired | Outcome::Terminating => self.actual[outcome as usize] <= LISTED_KEYS,
            Outcome::Create | Outcome::Revert | Outcome::Delete => false,
        };
        if is_listed || self.lists_all {
            self.list(outcome, key);
        }
    }

    pub(super) fn planned(&mut self, source: &Source, plan: &Plan, as_of: i64, command: &str) {
        let counts: Counts = std::array::from_fn(|outcome| self.planned[outcome] + self.actual[outcome]);
        let (revision, leases) = (source.revision, plan.leases);
        let origin = source.origin.to_string();
        if self.is_json {
            let plan = json!({
                "to_revision": revision,
                "as_of": as_of,
                "source": origin,
                "keys": named(counts),
                "excluded": self.excluded,
                "leases": leases,
                "command": command,
            });
            return self.print(&format!("{}\n", json!({ "plan": plan })));
        }
        let mut out = String::new();
        if !self.is_applying && !self.lists_all && plan.steps > LISTED_KEYS {
            out += &format!("... and {} more; --all lists them\n", plan.steps - LISTED_KEYS);
        }
        out += &format!("Plan as of revision {as_of}, to return to revision {revision} from {origin}:\n");
        let [create, revert, delete, ..] = counts;
        out += &lines(&[
            (create, "to create again"),
            (revert, "to revert to the earlier value"),
            (delete, "to delete, created since"),
            (leases.attached, "of these: attached to the earlier lease, which is alive"),
            (leases.detached, "of these: without the earlier lease, which is gone; they will not expire"),
            (leases.taken, "of these: taken from a live lease, whose owner is not told"),
            (self.excluded, "excluded, and left as they are"),
        ]);
        out += &self.left_out(counts);
        out += &self.next_step(plan.steps, command);
        self.print(&out);
    }

    /// A plan with terminating objects has the wrong revision for them.
    pub(super) fn exit_of_plan(&self) -> Result<(), Exit> {
        exit_for(self.actual[Outcome::Terminating as usize] == 0)
    }

    /// The end of a plan's text.
    pub(super) fn next_step(&self, writes: u64, command: &str) -> String {
        match (writes, self.is_applying) {
            (0, _) => "There is nothing to write.\n".to_owned(),
            (_, false) => format!("Nothing was changed. To apply this plan:\n  {command}\n"),
            (_, true) => format!("If this is interrupted, continue with:\n  {command}\n"),
        }
    }

    /// `revision` is the result of `apply`.
    pub(super) fn applied(&mut self, target: i64, as_of: i64, revision: Option<i64>) -> Result<(), Exit> {
        let [create, revert, delete, rest @ ..] = self.actual;
        let is_complete = rest == [0; 6] && revision.is_some();
        let out = if self.is_json {
            let result = json!({ "revision": revision, "as_of": as_of, "keys": named(self.actual) });
            format!("{}\n", json!({ "result": result }))
        } else {
            let verdict = match revision {
                Some(now) if is_complete => {
                    format!("At revision {now} {} is as it was at revision {target}.", self.subject)
                }
                Some(now) if self.is_of_deletion => {
                    format!("At revision {now} the other deleted keys are as they were at revision {target}.")
                }
                Some(now) => {
                    format!("At revision {now} all other keys are as they were at revision {target}.")
                }
                None => {
                    "A compaction hides what other clients changed during this run, so more keys may differ."
                        .to_owned()
                }
            };
            let written = lines(&[(create, "created"), (revert, "reverted"), (delete, "deleted")]);
            format!("Done:\n{written}{}{verdict}\n", self.left_out(self.actual))
        };
        self.print(&out);
        exit_for(is_complete)
    }

    fn left_out(
        &self,
        [.., conflict, expired, too_large, denied, terminating, deleted_again]: Counts,
    ) -> String {
        let since = if self.is_of_deletion { "the deletion" } else { "the plan's revision" };
        lines(&[
            (conflict, &format!("in conflict: changed by other clients after {since}, and left as they are")),
            (
                expired,
                "skipped: the earlier lease is gone; --expired-leases=detach restores them without a lease",
            ),
            (too_large, "skipped: too large for --max-request-bytes"),
            (
                denied,
                "skipped: the earlier lease also has keys that this user may not write; repeat as a user with that permission",
            ),
            (
                terminating,
                "skipped: already being deleted then, so Kubernetes would delete them again; `deleted` has their undo",
            ),
            (deleted_again, "deleted again by another client after the undo"),
        ])
    }

    fn list(&mut self, outcome: Outcome, key: &[u8]) {
        let name = NAMES[outcome as usize];
        self.print(&match self.is_json {
            true => format!("{}\n", json!({ "action": name, "key": STANDARD.encode(key) })),
            false => format!("{name:<9} {}\n", printable(key)),
        });
    }

    /// Waits between the last write and the check of the result.
    pub(super) fn wait_for_check(&mut self, check_for: Duration) {
        if !check_for.is_zero() {
            self.progress.erase();
            note(&format!("checking for {check_for:?} that the restored keys stay"));
            std::thread::sleep(check_for);
        }
    }

    pub(super) fn print(&mut self, text: &str) {
        self.progress.erase();
        write_out(text);
    }
}

pub(super) fn lines(counts: &[(u64, &str)]) -> String {
    counts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, text)| format!("{count:>9} {text}\n"))
        .collect()
}

fn named(counts: Counts) -> Value {
    NAMES.into_iter().zip(counts).collect()
}
