//! Shortens a trouble to two lines. A rule puts the main point into the first sentence of its cause and of its remedy,
//! and details into parentheses. All that the two lines leave out is evidence.

use server_base::admin_api::gravenpb::BriefFinding;

use crate::diagnosis::troubles::Trouble;
use crate::diagnosis::words::is_among;

/// Of the whole line, with what it names after "also".
const MAX_CAUSE_CHARS: usize = 180;
/// Of a longer chain of errors in parentheses, only the last one is shown.
const MAX_DETAIL_CHARS: usize = 40;

/// These are named in the cause of any finding that has taken them in. Most important first.
const NOTABLE: &str =
    "member-crashed audit-failing limit-rejects quota-exceeded setting-changed cluster-changed clock-jumped";

/// Findings that are only half of a trouble, and what completes them if it happened at the same time, best first.
const COMPLETED_BY: [(&str, &str); 10] = [
    (
        "slow-requests requests-failed",
        "member-restarted network-partition disk-stalled cpu-throttled io-throttled slow-network new-load member-paused \
         load-changed leader-lost",
    ),
    ("requests-rejected requests-unsuccessful", "keys-deleted compaction load-changed new-load"),
    ("setting-changed cluster-changed", "setting-changed cluster-changed"),
    (
        "setting-changed cluster-changed member-restarted",
        "requests-rejected requests-unsuccessful handshakes-failed network-partition keys-deleted slow-requests \
         clients-disconnected stream-limit",
    ),
    (
        "load-changed usage-changed resource-leak slow-clients stuck-watcher disk-slow member-paused",
        "new-load",
    ),
    ("member-paused slow-network", "slow-network member-paused new-load"),
    ("network-partition leader-contact-lost leader-changes slow-network", "connections-lost"),
    ("cpu-throttled io-throttled", "slow-requests new-load"),
    ("load-changed", "keys-deleted usage-changed"),
    ("leader-changes usage-changed stuck-watcher slow-clients", "load-changed"),
];

impl Trouble {
    /// The cause has neither the period nor a final dot.
    pub fn brief(&self) -> BriefFinding {
        let finding = &self.finding;
        let facts: Vec<_> = self.causes.iter().flat_map(|cause| split_after(cause, ". ")).collect();
        let mut cause = shortened(facts.first().copied().unwrap_or_default());
        let codes =
            COMPLETED_BY.iter().filter(|row| is_among(&finding.code, row.0)).flat_map(|row| row.1.split(' '));
        let codes = NOTABLE.split(' ').filter(|code| *code != finding.code).chain(["trigger"]).chain(codes);
        let mut related = codes.filter_map(|code| self.related.iter().find(|one| one.0 == code));
        if self.causes.len() > 1 {
            cause += &format!(", and {} more of this kind", self.causes.len() - 1);
        }
        if let Some((code, text)) = related.next() {
            cause = with_related(&cause, text, is_among(code, NOTABLE));
            if let Some((_, second)) = related.find(|other| other.0 != *code) {
                cause = with_related(&cause, second, false);
            }
        }
        let cause = cut(&cause, MAX_CAUSE_CHARS);
        let mut advice = split_after(&finding.remedy, ". ");
        let mut remedy: Vec<_> = advice.drain(..advice.len().min(1)).collect();
        remedy.extend(advice.extract_if(.., |sentence| sentence.contains("`gravenctl limit set ")));
        let facts = facts.into_iter().filter(|fact| !cause.starts_with(fact.trim_end_matches('.')));
        let related = self.related.iter().map(|(_, text)| text).chain(&self.evidence).map(String::as_str);
        BriefFinding {
            severity: finding.severity,
            code: finding.code.clone(),
            members: finding.members.clone(),
            evidence: facts.chain(advice).chain(related).map(str::to_owned).collect(),
            cause,
            remedy: remedy.join(" "),
            since_ms: self.since_ms.unwrap_or(0),
            until_ms: self.until_ms.unwrap_or(0),
        }
    }
}

/// Appends as much of `text` as fits. Only for a notable one does the cause give up its own details.
fn with_related(cause: &str, text: &str, is_notable: bool) -> String {
    let names = cause.split_inclusive(": ").next().unwrap_or_default();
    let text = shortened(text.strip_prefix(names).unwrap_or(text));
    let ends = [", from ", ", some from ", ", with ", ", and ", "; "];
    // A list of members that ended at its first learner would be another list.
    let details =
        text.match_indices(" (").map(|(at, _)| at).find(|at| !text[*at..].starts_with(" (learner)"));
    let main_end = ends.iter().filter_map(|end| text.find(end)).chain(details).min();
    let main = &text[..main_end.unwrap_or(text.len())];
    // A sender is named once.
    let is_named = text.find("from the client").is_some_and(|at| cause.contains(&text[at..]));
    // An error says more than its code and its sender.
    let error = main.split_once(" failed with ").zip(text.rsplit_once(" ("));
    let short = error.map_or(main.to_owned(), |((what, _), (_, error))| format!("{what} failed ({error}"));
    let lines =
        [if is_named { main } else { &text }, &short, main].map(|text| format!("{cause}; also {text}"));
    let end = if is_notable { format!("; also {}", cut(main, MAX_CAUSE_CHARS / 3)) } else { String::new() };
    let fitting = lines.into_iter().find(|line| line.chars().count() <= MAX_CAUSE_CHARS);
    fitting.unwrap_or_else(|| cut(cause, MAX_CAUSE_CHARS - end.chars().count()) + &end)
}

/// Cuts between words, because a part of a number or of a prefix would be another one.
fn cut(line: &str, max_chars: usize) -> String {
    let start: String = line.chars().take(max_chars - 3).collect();
    let words = start.rsplit_once(' ').map_or(&start[..], |parts| parts.0);
    if line.chars().count() > max_chars { format!("{words}...") } else { line.to_owned() }
}

/// Splits after each `end` that is outside of quotes and parentheses.
fn split_after<'a>(text: &'a str, end: &str) -> Vec<&'a str> {
    let (mut parts, mut start, mut depth, mut is_quoted) = (Vec::new(), 0, 0_usize, false);
    for (at, letter) in text.char_indices() {
        match letter {
            '"' if depth == 0 && !text[..at].ends_with('\\') => is_quoted = !is_quoted,
            '(' if !is_quoted => depth += 1,
            ')' if !is_quoted => depth = depth.saturating_sub(1),
            _ => {}
        }
        let part = &text[start..at + letter.len_utf8()];
        if (depth == 0 && !is_quoted && part.ends_with(end)) || start + part.len() == text.len() {
            parts.push(part.trim_end());
            start += part.len();
        }
    }
    parts
}

fn shortened(sentence: &str) -> String {
    let shorten = |word: &str| match word.strip_prefix('(').and_then(|rest| rest.rsplit_once(')')) {
        Some((errors, rest)) if errors.len() > MAX_DETAIL_CHARS => {
            let last = errors.rsplit(": ").next().and_then(|last| last.split(" (os error").next());
            format!("({}){rest}", last.unwrap_or(errors))
        }
        _ => word.to_owned(),
    };
    Vec::from_iter(split_after(sentence.trim_end_matches('.'), " ").into_iter().map(shorten)).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_members_does_not_end_at_a_learner() {
        let members = "the members are m4 (learner), m3, m2";
        let text = format!("{members}, with MemberAdd from the client {}", "x".repeat(MAX_CAUSE_CHARS));
        assert_eq!(
            with_related("m1: users changed", &text, true),
            format!("m1: users changed; also {members}")
        );
    }
}
