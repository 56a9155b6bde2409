//! The files in `member/` through which `gravenutl force` talks to a running member, which may serve no client.

use std::path::{Path, PathBuf};

/// The first line of a response after the member was forced.
pub const FORCED: &str = "forced";
/// The first line after a dry run, if the member could be forced. Any line but these two is a refusal.
pub const POSSIBLE: &str = "possible";

/// The command creates it, and holds its lock while it waits. The member takes the request by removing the file.
/// It has the names or IDs of the peers that the operator knows to be lost, separated by commas.
pub fn request(data_dir: &Path) -> PathBuf {
    crate::files::member(data_dir).join("force-request")
}

/// Like [`request`], but the member only responds. An older release ignores this file.
pub fn dry_run(data_dir: &Path) -> PathBuf {
    crate::files::member(data_dir).join("force-dry-run")
}

/// The member has accepted a request, and its next start forces it. The file says up to where it has the data.
pub fn marker(data_dir: &Path) -> PathBuf {
    crate::files::member(data_dir).join("force")
}

/// The member creates it before it takes a request, and holds its lock also across its restart. So the lock is free
/// only if the member has ended. A start that fails writes its error there. The member removes the file once it has
/// refused, or serves again. An older release creates none.
pub fn status(data_dir: &Path) -> PathBuf {
    crate::files::member(data_dir).join("force-status")
}

/// The member's response, as lines of text. The command removes it.
pub fn response(data_dir: &Path) -> PathBuf {
    crate::files::member(data_dir).join("force-response")
}
