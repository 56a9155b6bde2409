//! The stored form of the record, and of what a member remembers of it.
//!
//! ```text
//! {"graven_witness":1,"cluster":"cdf818194e3a8c32","witness":"ffffffffffff0001","instance":"5d1c0e7a9b3f2468",
//!  "generation":12,"term":4,"vote":"8e9e05c52164694d","alone":"0","mark_term":4,"mark_index":1809,
//!  "changed_unix_ms":1800000000000,"retired":false,"writer":"3b8f1c6d2a907e54"}
//! ```
//!
//! `graven_witness` is the format. IDs are hexadecimal, as `gravenctl` prints them, and "0" means nobody.
//! `writer` is optional, and unknown fields are ignored.

use std::time::Duration;

use replication::Position;
use replication::witness::WitnessRecord;
use serde_json::Value;

use crate::witness::problem::Problem;

const FORMAT: u64 = 1;
/// A record has less than 400 bytes.
pub(crate) const MAX_BYTES: usize = 4096;
/// Larger numbers are rejected. Members continue from the record's term, and drop messages with a term above 2^62.
const MAX_NUMBER: u64 = 1 << 60;
/// The end of the year 9999. Later times cannot be printed.
const MAX_TIME_MS: u64 = 253_402_300_799_999;
/// Precedes the record in a member's file once that member has read an older one.
const DISTRUSTED: &[u8] = b"distrusted\n";
/// Replaces the closing brace of the record in that file once the member has found a copy of its cluster.
const COPIED: &[u8] = b",\"copied\":true}";

/// Distinguishes one witness of one cluster from all others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's ID. Clusters that were founded with the same flags share it.
    pub cluster: u64,
    /// The witness's raft ID.
    pub witness: u64,
    /// A random number, chosen by `witness add`.
    pub instance: u64,
}

/// All that the store holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Document {
    /// Whose record it is.
    pub identity: Identity,
    /// Rises with every write.
    pub generation: u64,
    /// The part that raft uses.
    pub record: WitnessRecord,
    /// The time of the last write since the epoch, by the writer's clock. It is only shown to operators.
    pub changed: Duration,
    /// The record grants nothing anymore, and `witness add` may replace it.
    pub is_retired: bool,
    /// A random number of the process that has written `record`, or 0 if it is unknown.
    pub writer: u64,
}

impl Document {
    /// One line of JSON.
    pub fn encode(&self) -> Vec<u8> {
        let Document { identity, generation, record, changed, is_retired, writer } = *self;
        let writer = if writer == 0 { String::new() } else { format!(",\"writer\":\"{writer:x}\"") };
        let Identity { cluster, witness, instance } = identity;
        let WitnessRecord { term, vote, alone, mark } = record;
        format!(
            "{{\"graven_witness\":{FORMAT},\"cluster\":\"{cluster:x}\",\"witness\":\"{witness:x}\",\
             \"instance\":\"{instance:x}\",\"generation\":{generation},\"term\":{term},\"vote\":\"{vote:x}\",\
             \"alone\":\"{alone:x}\",\"mark_term\":{},\"mark_index\":{},\"changed_unix_ms\":{},\
             \"retired\":{is_retired}{writer}}}",
            mark.term,
            mark.index,
            changed.as_millis(),
        )
        .into_bytes()
    }

    /// Errors do not quote the input, which may be somebody else's data.
    pub fn decode(bytes: &[u8]) -> Result<Document, Problem> {
        let malformed = |why: &str| Problem::Malformed(why.to_owned());
        if bytes.len() > MAX_BYTES {
            return Err(malformed("it is too long"));
        }
        let json: Value = serde_json::from_slice(bytes).map_err(|_| malformed("it is not JSON"))?;
        let invalid = |name: &str| Problem::Malformed(format!("the field {name} is missing or invalid"));
        let number =
            |name: &str| json[name].as_u64().filter(|n| *n <= MAX_NUMBER).ok_or_else(|| invalid(name));
        let id = |name: &str| {
            json[name].as_str().and_then(|id| u64::from_str_radix(id, 16).ok()).ok_or_else(|| invalid(name))
        };
        let format = number("graven_witness")?;
        if format != FORMAT {
            return Err(Problem::Malformed(format!("it has format {format}; this release reads {FORMAT}")));
        }
        let mark = Position { index: number("mark_index")?, term: number("mark_term")? };
        Ok(Document {
            identity: Identity {
                cluster: id("cluster")?,
                witness: id("witness")?,
                instance: id("instance")?,
            },
            generation: number("generation")?,
            record: WitnessRecord { term: number("term")?, vote: id("vote")?, alone: id("alone")?, mark },
            changed: Duration::from_millis(number("changed_unix_ms")?.min(MAX_TIME_MS)),
            is_retired: json["retired"].as_bool().ok_or_else(|| invalid("retired"))?,
            writer: if json["writer"].is_null() { 0 } else { id("writer")? },
        })
    }

    /// Decodes a record that must have this identity.
    pub(crate) fn decode_own(bytes: &[u8], identity: Identity) -> Result<Document, Problem> {
        let document = Document::decode(bytes)?;
        match document.identity {
            found if found == identity => Ok(document),
            Identity { cluster, .. } if cluster == identity.cluster => Err(Problem::Replaced),
            Identity { cluster, .. } => Err(Problem::Foreign { cluster }),
        }
    }

    /// The next generation, with the time as precise as it is stored.
    pub(crate) fn next(&self, now: Duration) -> Document {
        let changed = Duration::from_millis(now.as_millis().min(MAX_TIME_MS.into()) as u64);
        Document { generation: self.generation + 1, changed, ..*self }
    }
}

/// What a member remembers across restarts, so that it notices a record that was restored from a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// The newest record that this member has read or written.
    pub last: Option<Document>,
    /// This member has read an older record afterward. Later writes may hide that, so it stays set.
    pub is_distrusted: bool,
    /// A copy of this cluster has written the record. It stays set too.
    pub is_copied: bool,
}

impl Seen {
    /// The contents of the member's file.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = if self.is_distrusted { DISTRUSTED.to_vec() } else { Vec::new() };
        bytes.extend(self.last.iter().flat_map(Document::encode));
        if self.is_copied && bytes.pop_if(|last| *last == b'}').is_some() {
            bytes.extend(COPIED);
        }
        bytes
    }

    /// Returns `None` if the file is corrupt.
    pub fn decode(bytes: &[u8]) -> Option<Seen> {
        let rest = bytes.strip_prefix(DISTRUSTED);
        let last = match rest.unwrap_or(bytes) {
            [] => None,
            record => Some(Document::decode(record).ok()?),
        };
        Some(Seen { last, is_distrusted: rest.is_some(), is_copied: bytes.ends_with(COPIED) })
    }
}
