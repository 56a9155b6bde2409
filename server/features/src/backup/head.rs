//! Heads, in JSON: where a history's log ends, and which member wrote it.
//!
//! Each head is a new object, `<history>/heads/<term>-<index>-<time>-<writer>`, and the last name counts. Release
//! cc8e807 overwrote a single object, `<history>/head`, which has no digest and no timeline.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::backup::digest::Digest;
use crate::backup::point::{Point, Time};
use crate::backup::remote::Remote;
use crate::backup::timeline::Timeline;
use crate::backup::{Error, Result};

pub(crate) const DIRECTORY: &str = "heads";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) writer: Writer,
    /// The end of the log. No later change had happened by its time.
    pub(crate) end: Point,
    /// A hash of the first record of the end's revision, unless that was compacted.
    pub(crate) fingerprint: Option<u64>,
    /// The newest state reachable from a checkpoint.
    pub(crate) restorable: Option<Point>,
    /// The digest of the log up to `end`.
    pub(crate) digest: Option<Digest>,
    #[serde(default)]
    pub(crate) timeline: Timeline,
}

/// A process and the term in which it leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Writer {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    pub(crate) started: Time,
    pub(crate) term: u64,
}

/// Finds the newest heads. It lists only from the last name that it has seen, and downloads each head once.
#[derive(Default)]
pub(crate) struct HeadReader {
    /// By history: the newest name, and its head.
    newest: BTreeMap<String, (String, Head)>,
}

impl Head {
    pub(crate) fn name(&self, history: &str) -> String {
        let (Writer { term, member_id, .. }, end) = (self.writer, self.end);
        format!("{history}/{DIRECTORY}/{term:012}-{:012}-{}-{member_id:016x}", end.index, end.time.name())
    }

    pub(crate) fn is_name(name: &str) -> bool {
        let file = name.rsplit('/').next().unwrap_or_default();
        let parts: Vec<&str> = file.split('-').collect();
        matches!(parts[..], [term, index, time, member]
            if term.parse::<u64>().is_ok() && index.parse::<u64>().is_ok()
                && Time::from_name(time).is_some() && u64::from_str_radix(member, 16).is_ok())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers have a JSON form")
    }

    fn read(remote: &Remote, name: &str) -> Result<Option<Head>> {
        let decode = |json: Vec<u8>| {
            serde_json::from_slice(&json).map_err(|error| Error::object(name, format!("is garbled: {error}")))
        };
        remote.get(name)?.map(decode).transpose()
    }
}

impl HeadReader {
    /// No head has a later term than the current one, so a head of `current_term` saves a request for the single head.
    pub(crate) fn read(&mut self, remote: &Remote, history: &str, current_term: u64) -> Result<Head> {
        let newest = self.read_listed(remote, history)?;
        let newest = match newest {
            Some(head) if head.writer.term == current_term => Some(head),
            // During an upgrade, a member of the earlier release may have led since.
            Some(head) => {
                let single = if_valid(Head::read(remote, &single_head(history)))?.flatten();
                single.filter(|single| single.writer.term > head.writer.term).or(Some(head))
            }
            None => Head::read(remote, &single_head(history))?,
        };
        newest.ok_or_else(|| Error::object(&format!("{history}/{DIRECTORY}/*"), "is missing"))
    }

    /// Remembers a head that this member has written.
    pub(crate) fn insert(&mut self, history: &str, head: &Head) {
        self.newest.insert(history.to_owned(), (head.name(history), head.clone()));
    }

    fn read_listed(&mut self, remote: &Remote, history: &str) -> Result<Option<Head>> {
        let known = self.newest.get(history);
        // Start just before the known name, to notice if it has been deleted.
        let mut name = match known {
            Some((name, _)) => last_name(remote, history, name.rsplit_once('-').map(|(start, _)| start))?,
            None => None,
        };
        if name.is_none() {
            name = last_name(remote, history, None)?;
        }
        let Some(name) = name else { return Ok(None) };
        if let Some((_, head)) = known.filter(|(known, _)| *known == name) {
            return Ok(Some(head.clone()));
        }
        let head = Head::read(remote, &name)?.ok_or_else(|| Error::object(&name, "is missing"))?;
        self.newest.insert(history.to_owned(), (name, head.clone()));
        Ok(Some(head))
    }
}

/// Whether the history was written with a different key. Having no key counts as a key.
pub(crate) fn is_of_other_key(remote: &Remote, history: &str) -> Result<bool> {
    remote.is_of_other_key(&last_name(remote, history, None)?.unwrap_or_else(|| single_head(history)))
}

/// `None` if an object is missing, corrupt or encrypted with another key.
pub(crate) fn if_valid<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::Piece { .. }) => Ok(None),
        other => other.map(Some),
    }
}

fn single_head(history: &str) -> String {
    format!("{history}/head")
}

fn last_name(remote: &Remote, history: &str, after: Option<&str>) -> Result<Option<String>> {
    let listed = remote.list(&format!("{history}/{DIRECTORY}"), after)?;
    Ok(listed.into_iter().map(|object| object.name).filter(|name| Head::is_name(name)).max())
}
