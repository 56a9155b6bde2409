//! Verifies a snapshot stream. The database is followed by its 32-byte SHA-256, and each message states how many
//! database bytes remain.

use sha2::{Digest, Sha256};

use super::super::response::{Field, Fields, Malformed};
use super::super::workload::{MALFORMED, Violation};

const HASH_BYTES: usize = 32;

const REMAINING: Violation = "wrong snapshot: remaining_bytes does not match the received bytes";

#[derive(Default)]
pub(super) struct Verifier {
    hash: Sha256,
    /// The size of the database, from the first message.
    total: Option<u64>,
    /// The database bytes received so far.
    received: u64,
    /// The bytes after the database.
    trailer: Vec<u8>,
}

impl Verifier {
    /// Checks a `SnapshotResponse` and returns the size of its blob.
    pub(super) fn message(&mut self, message: &[u8]) -> Result<u64, Violation> {
        let (mut remaining, mut blob) = (0, &[][..]);
        let mut fields = Fields(message);
        while let Some(field) = fields.next().map_err(|Malformed| MALFORMED)? {
            match field {
                (2, Field::Number(number)) => remaining = number,
                (3, Field::Bytes(bytes)) => blob = bytes,
                _ => {}
            }
        }
        let length = blob.len() as u64;
        let total = *self.total.get_or_insert(length.saturating_add(remaining));
        if self.received < total {
            if length > total - self.received || remaining != total - self.received - length {
                return Err(REMAINING);
            }
            self.hash.update(blob);
            self.received += length;
        } else {
            if remaining != 0 {
                return Err(REMAINING);
            }
            if self.trailer.len() + blob.len() > HASH_BYTES {
                return Err("wrong snapshot: it is longer than announced");
            }
            self.trailer.extend_from_slice(blob);
        }
        Ok(length)
    }

    /// Checks the size and the hash at the end of the stream.
    pub(super) fn end(self) -> Result<(), Violation> {
        let hash = self.hash.finalize();
        match self.total {
            None => Err("wrong snapshot: it is empty"),
            Some(total) if self.received < total => Err("wrong snapshot: it is truncated"),
            _ if self.trailer.len() < HASH_BYTES => Err("wrong snapshot: it ended without the SHA-256"),
            _ if self.trailer[..] != hash[..] => {
                Err("wrong snapshot: its SHA-256 does not match the received bytes")
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::SnapshotResponse;
    use prost::Message;

    use super::*;

    /// Splits a snapshot into messages as etcd does.
    fn messages(database: &[u8], chunk_bytes: usize) -> Vec<SnapshotResponse> {
        let mut left = database.len();
        let mut messages: Vec<SnapshotResponse> = database
            .chunks(chunk_bytes)
            .map(|chunk| {
                left -= chunk.len();
                SnapshotResponse {
                    remaining_bytes: left as u64,
                    blob: chunk.to_vec().into(),
                    ..SnapshotResponse::default()
                }
            })
            .collect();
        let hash = Sha256::digest(database).to_vec();
        messages.push(SnapshotResponse { blob: hash.into(), ..SnapshotResponse::default() });
        messages
    }

    fn check(messages: &[SnapshotResponse]) -> Result<u64, Violation> {
        let mut check = Verifier::default();
        let mut bytes = 0;
        for message in messages {
            bytes += check.message(&message.encode_to_vec())?;
        }
        check.end().map(|()| bytes)
    }

    #[test]
    fn accepts_valid_snapshots_and_detects_corruption() {
        let database: Vec<u8> = (0..10_000u32).map(|byte| byte as u8).collect();
        let whole = messages(&database, 4096);
        assert_eq!(check(&whole), Ok(10_032));
        assert_eq!(check(&messages(&database, 5000)), Ok(10_032));
        let corrupted = |corrupt: fn(&mut Vec<SnapshotResponse>)| {
            let mut messages = whole.clone();
            corrupt(&mut messages);
            check(&messages).unwrap_err()
        };
        assert!(corrupted(|all| drop(all.remove(1))).contains("remaining_bytes"));
        assert!(corrupted(|all| all.swap(0, 1)).contains("remaining_bytes"));
        assert!(corrupted(|all| all[1].remaining_bytes += 1).contains("remaining_bytes"));
        assert!(corrupted(|all| all[1].blob = vec![0; 4096].into()).contains("SHA-256 does not match"));
        assert!(corrupted(|all| all[3].blob = vec![7; 32].into()).contains("SHA-256 does not match"));
        assert!(corrupted(|all| drop(all.pop())).contains("without the SHA-256"));
        assert!(corrupted(|all| all.truncate(2)).contains("truncated"));
        assert!(corrupted(|all| all.push(all[3].clone())).contains("longer than announced"));
        assert!(corrupted(Vec::clear).contains("empty"));
    }
}
