//! The head, in JSON: where a history's log ends, and which member wrote it. It is the only object that is overwritten.

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::point::{Point, Time};
use crate::remote::Remote;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) writer: Writer,
    /// The end of the log. No later change had happened by its time.
    pub(crate) end: Point,
    /// A hash of the first record of the end's revision, unless that was compacted.
    pub(crate) fingerprint: Option<u64>,
    /// The newest state reachable from a checkpoint.
    pub(crate) restorable: Option<Point>,
}

/// A process and the term in which it leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Writer {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    pub(crate) started: Time,
    pub(crate) term: u64,
}

impl Head {
    pub(crate) fn name(history: &str) -> String {
        format!("{history}/head")
    }

    pub(crate) fn read(remote: &Remote, history: &str) -> Result<Head> {
        let name = Head::name(history);
        let json = remote.get(&name)?.ok_or_else(|| Error::object(&name, "is missing"))?;
        serde_json::from_slice(&json).map_err(|error| Error::object(&name, format!("is garbled: {error}")))
    }

    /// `None` if the head is missing, corrupt or encrypted with another key.
    pub(crate) fn read_if_valid(remote: &Remote, history: &str) -> Result<Option<Head>> {
        match Head::read(remote, history) {
            Err(Error::Piece { .. }) => Ok(None),
            other => other.map(Some),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers have a JSON form")
    }
}
