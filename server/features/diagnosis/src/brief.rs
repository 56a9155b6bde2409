//! Shortens a trouble to two lines. A rule puts the main point into the first sentence of its cause and of its remedy,
//! and details into parentheses. All that the two lines leave out is evidence.

use admin_api::gravenpb::BriefFinding;

use crate::troubles::{Trouble, is_among};

const MAX_CAUSE_CHARS: usize = 200;
/// Of a longer chain of errors in parentheses, only the last one is shown.
const MAX_DETAIL_CHARS: usize = 40;

/// These are named in the cause of any finding that has taken them in. Most important first.
const NOTABLE: &str =
    "member-crashed audit-failing limit-rejects quota-exceeded setting-changed cluster-changed clock-jumped";

/// Findings that are only half of a trouble, and what completes them if it happened at the same time, best first.
const COMPLETED_BY: [(&str, &str); 7] = [
    (
        "slow-requests requests-failed",
        "member-restarted network-partition disk-stalled slow-network new-load member-paused load-changed leader-lost",
    ),
    ("requests-rejected requests-unsuccessful", "keys-deleted compaction load-changed new-load"),
    ("setting-changed cluster-changed", "setting-changed cluster-changed"),
    (
        "setting-changed cluster-changed member-restarted",
        "requests-rejected requests-unsuccessful handshakes-failed network-partition keys-deleted slow-requests",
    ),
    (
        "load-changed usage-changed keys-deleted resource-leak slow-clients disk-slow member-paused",
        "new-load",
    ),
    ("load-changed", "keys-deleted usage-changed"),
    ("leader-changes usage-changed", "load-changed"),
];

impl Trouble {
    /// The cause has neither the period nor a final dot.
    pub fn brief(&self) -> BriefFinding {
        let finding = &self.finding;
        let facts: Vec<_> = self.causes.iter().flat_map(|cause| split_after(cause, ". ")).collect();
        let mut cause = shortened(facts.first().copied().unwrap_or_default());
        let codes =
            COMPLETED_BY.iter().filter(|row| is_among(&finding.code, row.0)).flat_map(|row| row.1.split(' '));
        let codes = NOTABLE.split(' ').filter(|code| *code != finding.code).chain(codes);
        let mut related = codes.filter_map(|code| self.related.iter().find(|one| one.0 == code));
        if self.causes.len() > 1 {
            cause += &format!(", and {} more of this kind", self.causes.len() - 1);
        }
        if let Some((_, text)) = related.next() {
            let names = cause.split_inclusive(": ").next().unwrap_or_default();
            cause = format!("{cause}; also {}", shortened(text.strip_prefix(names).unwrap_or(text)));
        }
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
    let words = split_after(sentence.trim_end_matches('.'), " ").into_iter().map(shorten);
    let line = Vec::from_iter(words).join(" ");
    let cut = line.char_indices().nth(MAX_CAUSE_CHARS).map(|(end, _)| format!("{}...", &line[..end]));
    cut.unwrap_or(line)
}
