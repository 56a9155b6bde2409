//! Decides the quota at startup.
//!
//! Older versions enforced no quota. A store that already exceeded the default when it was first opened by a version
//! that does is allowed to keep growing, until it is below the default at some start. A file records this decision, to
//! distinguish such a store from one that has reached its quota.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use base::files;
use base::text::byte_size;
use state::kv::{Quota, StoreSizes};
use tracing::{info, warn};

use crate::config::Storage;
use crate::limits::{ADVISED_QUOTA_BYTES, DEFAULT_QUOTA_BYTES};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DefaultQuota {
    Enforced,
    /// The store exceeded the default before it was enforced.
    Lifted,
}

impl DefaultQuota {
    fn text(self) -> &'static str {
        match self {
            DefaultQuota::Enforced => "holds\n",
            DefaultQuota::Lifted => "lifted\n",
        }
    }
}

/// The decision for this store, and whether the file already has it.
pub(super) struct QuotaDecision {
    path: PathBuf,
    default: DefaultQuota,
    is_stored: bool,
    /// `--quota-backend-bytes`, if it is set. An export checks that the data fits it under etcd.
    flag: Option<i64>,
}

impl QuotaDecision {
    fn decide(path: PathBuf, is_larger: bool) -> QuotaDecision {
        let stored_text = fs::read_to_string(&path).ok();
        let was_enforced = stored_text.as_deref() == Some(DefaultQuota::Enforced.text());
        let default = if is_larger && !was_enforced { DefaultQuota::Lifted } else { DefaultQuota::Enforced };
        QuotaDecision { is_stored: stored_text.as_deref() == Some(default.text()), path, default, flag: None }
    }

    /// Writes to the data directory, so call it only after the directory has been validated.
    pub(super) fn keep(&self) {
        if !self.is_stored
            && let Err(error) = files::write_atomic(&self.path, self.default.text().as_bytes())
        {
            // A full disk must not prevent the start.
            warn!(%error, path = %files::shown(&self.path), "can't remember whether the default quota holds");
        }
        if let Some(dir) = self.path.parent()
            && let Err(error) = etcd_store::convert::record_quota(dir, self.flag)
        {
            warn!(%error, path = %files::shown(dir), "cannot record the quota");
        }
    }
}

/// The quota from the flag, for a store of these sizes. `path` is the file with the decision about the default.
pub(super) fn initial_quota(
    storage: &Storage,
    path: PathBuf,
    sizes: Arc<StoreSizes>,
) -> (Quota, QuotaDecision) {
    let decision = QuotaDecision::decide(path, sizes.file_bytes() >= DEFAULT_QUOTA_BYTES.unsigned_abs());
    let is_lifted = storage.quota_is_default && decision.default == DefaultQuota::Lifted;
    let flag = (!storage.quota_is_default).then_some(storage.quota_bytes);
    (quota(storage, is_lifted, sizes), QuotaDecision { flag, ..decision })
}

fn quota(storage: &Storage, is_lifted: bool, sizes: Arc<StoreSizes>) -> Quota {
    let (stored, bytes) = (sizes.file_bytes(), storage.quota_bytes);
    let quota = Quota::new(bytes, sizes);
    if bytes < 0 {
        info!("quota-size-bytes" = bytes, "disabled backend quota");
        return quota;
    }
    let size = byte_size(bytes.unsigned_abs());
    if is_lifted {
        warn!(
            "quota-size-bytes" = bytes,
            "current-db-size-bytes" = stored,
            "the database was larger than the default quota before that was enforced, and goes on growing; --quota-backend-bytes sets a limit"
        );
        return quota.unenforced();
    }
    if bytes > ADVISED_QUOTA_BYTES {
        warn!(
            "quota-size-bytes" = bytes,
            "quota-size" = size,
            "quota-maximum-size-bytes" = ADVISED_QUOTA_BYTES,
            "quota-maximum-size" = byte_size(ADVISED_QUOTA_BYTES.unsigned_abs()),
            "quota exceeds the maximum value"
        );
    }
    match storage.quota_is_default {
        true => {
            info!(
                "quota-size-bytes" = bytes,
                "quota-size" = size,
                "enabled backend quota with default value"
            );
        }
        false => info!("quota-size-bytes" = bytes, "quota-size" = size, "enabled backend quota"),
    }
    quota
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn start(path: &Path, is_larger: bool) -> DefaultQuota {
        let decision = QuotaDecision::decide(path.to_owned(), is_larger);
        decision.keep();
        decision.default
    }

    #[test]
    fn the_default_quota_is_lifted_until_the_store_shrinks() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("quota");
        let found = [true, true, false, true].map(|is_larger| start(&path, is_larger));
        assert_eq!(
            found,
            [DefaultQuota::Lifted, DefaultQuota::Lifted, DefaultQuota::Enforced, DefaultQuota::Enforced]
        );
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn an_enforced_quota_stays_enforced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("quota");
        assert_eq!([false, true].map(|is_larger| start(&path, is_larger)), [DefaultQuota::Enforced; 2]);
        // With an unreadable file the quota is lifted.
        fs::write(&path, b"\xff").unwrap();
        assert_eq!(start(&path, true), DefaultQuota::Lifted);
    }
}
