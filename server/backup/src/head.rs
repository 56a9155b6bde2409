//! The one piece of a history that is overwritten: how far its log goes, and who says so. JSON.

use serde::{Deserialize, Serialize};

use crate::remote::Remote;
use crate::{Error, Mark};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) writer: Writer,
    /// The end of the log. Nothing else had happened by its time.
    pub(crate) end: Mark,
    /// Of the first record of the end's revision, unless that was compacted.
    pub(crate) fingerprint: Option<u64>,
    /// The newest state that a checkpoint and the log lead to.
    pub(crate) restorable: Option<Mark>,
}

/// A process in the term that it leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Writer {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    pub(crate) started: crate::Time,
    pub(crate) term: u64,
}

impl Head {
    pub(crate) fn name(history: &str) -> String {
        format!("{history}/head")
    }

    pub(crate) fn read(remote: &Remote, history: &str) -> Result<Head, Error> {
        let name = Head::name(history);
        let json = remote.get(&name)?.ok_or_else(|| Error::piece(&name, "is missing"))?;
        serde_json::from_slice(&json).map_err(|error| Error::piece(&name, format!("is garbled: {error}")))
    }

    /// None where it is missing, damaged or of another key.
    pub(crate) fn read_if_sound(remote: &Remote, history: &str) -> Result<Option<Head>, Error> {
        match Head::read(remote, history) {
            Err(Error::Piece { .. }) => Ok(None),
            other => other.map(Some),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers have a JSON form")
    }
}
