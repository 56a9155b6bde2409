//! `--max-learners`: the limit that decides whether a committed entry adds a learner, also when it is replayed.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::{fs, io};

use api::graven::MemberRecord;
use bytes::Bytes;
use entries::{MembershipChange, MembershipKind};

/// The context of an entry that adds `learner`. etcd ignores the additional field.
pub fn learner_context(learner: &MemberRecord, max_learners: usize) -> Bytes {
    let member = crate::snapshot::encode_member(learner);
    let fields = member.strip_suffix(b"}").expect("a member is a JSON object");
    let last_field = format!(r#","maxLearners":{max_learners}}}"#);
    [fields, last_field.as_bytes()].concat().into()
}

fn limit_in(change: &MembershipChange) -> Option<usize> {
    super::json::field(&change.context, "maxLearners")
}

/// Identifies the entry of a membership change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ChangeIds {
    request: u64,
    member: u64,
}

impl ChangeIds {
    fn of(change: &MembershipChange) -> ChangeIds {
        ChangeIds { request: change.id, member: change.member_id }
    }
}

/// The value of `--max-learners` that decides whether a committed entry adds a learner.
///
/// Graven writes the proposer's value into the entry, so all members use that one, also when they replay it. etcd's
/// entries have no value, and each etcd member uses its own flag. So does Graven, and it records the value in a file
/// before the result is visible. A replay after a change of the flag then has the same result.
///
/// This holds the limits that the member has used for entries without one.
pub struct LearnerLimits {
    /// The current value of `--max-learners`.
    flag: usize,
    used: BTreeMap<ChangeIds, usize>,
    /// One line for each entry: the two ids in hexadecimal, and the limit.
    file: Option<PathBuf>,
}

impl LearnerLimits {
    /// Without a file, nothing survives a restart.
    pub fn new(flag: usize) -> LearnerLimits {
        LearnerLimits { flag, used: BTreeMap::new(), file: None }
    }

    /// Reads `file` if it exists, and records further limits there.
    pub fn open(&mut self, file: PathBuf) -> io::Result<()> {
        let text = match fs::read_to_string(&file) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error),
        };
        for (number, line) in (1..).zip(text.lines()) {
            let invalid = || io::Error::new(io::ErrorKind::InvalidData, format!("line {number} is corrupt"));
            let (ids, limit) = parse_line(line).ok_or_else(invalid)?;
            self.used.insert(ids, limit);
        }
        self.file = Some(file);
        Ok(())
    }

    /// The limit for a committed change.
    pub fn of(&self, change: &MembershipChange) -> usize {
        if let Some(limit) = limit_in(change) {
            return limit;
        }
        self.used.get(&ChangeIds::of(change)).copied().unwrap_or(self.flag)
    }

    /// Durably records the limit for a change that needs one and has none.
    pub fn record(&mut self, change: &MembershipChange) -> io::Result<()> {
        let ids = ChangeIds::of(change);
        let needs_limit = change.kind == MembershipKind::AddLearner && limit_in(change).is_none();
        if !needs_limit || self.used.contains_key(&ids) {
            return Ok(());
        }
        self.used.insert(ids, self.flag);

        let Some(file) = &self.file else { return Ok(()) };
        let mut text = String::new();
        for (ChangeIds { request, member }, limit) in &self.used {
            writeln!(text, "{request:x} {member:x} {limit}").expect("a string grows");
        }
        base::files::write_atomic(file, text.as_bytes())
    }
}

fn parse_line(line: &str) -> Option<(ChangeIds, usize)> {
    let words: Vec<&str> = line.split(' ').collect();
    let [request, member, limit] = words[..] else { return None };
    let request = u64::from_str_radix(request, 16).ok()?;
    let member = u64::from_str_radix(member, 16).ok()?;
    let limit = limit.parse().ok()?;
    Some((ChangeIds { request, member }, limit))
}
