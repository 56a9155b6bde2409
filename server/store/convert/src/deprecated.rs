//! Former names of public items.

use std::path::Path;

use etcd::Cluster;

use crate::{Error, Export, Release};

impl Export {
    #[doc(hidden)]
    #[deprecated(note = "use `create_directory`")]
    pub fn to_new_directory(&self, to: &Path, release: Release, cluster: Cluster) -> Result<i64, Error> {
        Ok(self.create_directory(to, release, cluster)?.revision)
    }
}
