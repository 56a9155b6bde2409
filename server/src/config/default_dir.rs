//! The data directory of a member without `--data-dir`.
//!
//! etcd's default is `NAME.etcd` and Graven's is `NAME.graven`. A member that replaces an etcd must not overlook the
//! first, and serve an empty store under the same ids.

use std::path::{Path, PathBuf};

use base::files::Contents;

/// What the command line says about the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    /// The program is called `etcd`.
    AsEtcd,
    /// `--initial-cluster-state existing`: without data, the member gets it from its peers.
    Joining,
    Other,
}

/// Chooses the directory, relative to `working_dir`. If it is etcd's, opening it fails with advice to import it.
pub(super) fn choose_default_dir(
    working_dir: &Path,
    name: &str,
    start: Start,
    warnings: &mut Vec<String>,
) -> PathBuf {
    let (own, etcds) = (format!("{name}.graven"), format!("{name}.etcd"));
    let contents = Contents::of(&working_dir.join(&etcds), None);
    let has_data = !matches!(contents, Ok(Contents::Vacant));
    let uses_own = working_dir.join(&own).exists()
        || match start {
            Start::AsEtcd => false,
            Start::Joining => !matches!(contents, Ok(Contents::Member { .. } | Contents::Unmarked { .. })),
            Start::Other => !has_data,
        };
    let chosen = if uses_own { &own } else { &etcds };
    warnings.push(format!("'data-dir' was empty; using default: {chosen}"));
    if uses_own && has_data {
        warnings.push(format!(
            "{etcds} holds data that this member does not serve; `gravenutl import` converts etcd's data, and \
             --data-dir selects a directory"
        ));
    }
    chosen.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_in_etcds_default_directory_is_used_or_named() {
        let (etcds, ours) = ("m.etcd/member/snap/db", "m.etcd/member/GRAVEN m.etcd/member/db");
        let both = "m.etcd/member/snap/db m.graven/member/db";
        for (entries, start, expected, warns) in [
            ("", Start::Other, "m.graven", false),
            ("m.etcd/note", Start::Other, "m.graven", false),
            ("", Start::AsEtcd, "m.etcd", false),
            (etcds, Start::Other, "m.etcd", false),
            (etcds, Start::Joining, "m.graven", true),
            (ours, Start::Other, "m.etcd", false),
            (ours, Start::Joining, "m.etcd", false),
            (both, Start::Other, "m.graven", true),
            (both, Start::AsEtcd, "m.graven", true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            for path in entries.split_whitespace().map(|entry| dir.path().join(entry)) {
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, "").unwrap();
            }
            let mut warnings = Vec::new();
            assert_eq!(
                choose_default_dir(dir.path(), "m", start, &mut warnings),
                Path::new(expected),
                "{entries}, {start:?}"
            );
            assert_eq!(
                warnings.iter().any(|text| text.starts_with("m.etcd holds")),
                warns,
                "{entries}, {start:?}"
            );
        }
    }
}
