//! Brings the continuous backup up to date when another member may soon lead, so that it continues the same history.

use features::backup::{Upload, Uploader};
use tokio::time::sleep;

use crate::Member;
use crate::member::task_queue::RETRY_INTERVAL;

impl Member {
    /// A member has at most one backup.
    pub(crate) fn attach_backup(&self, uploader: Uploader) {
        self.cluster.uploader.get_or_init(|| uploader);
    }

    /// `None` if this member writes no backup.
    pub(super) fn start_backup_upload(&self) -> Option<Upload> {
        self.cluster.uploader.get().filter(|_| self.status.is_leader()).map(Uploader::request)
    }

    /// Waits for at most one election timeout, because a change of the leader must work without the backup's store.
    pub(super) async fn upload_backup(&self) {
        let Some(upload) = self.start_backup_upload() else { return };
        let started = self.now();
        while !upload.has_ended() {
            if self.elapsed(started) > self.members().options().election {
                return tracing::warn!("giving up leadership before the backup has the last changes");
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}
