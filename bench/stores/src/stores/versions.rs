//! The versions of the stores in this program.

use anyhow::{Context, Result};

use super::Kind;

/// Prints one line, which names each store once.
pub fn print_versions(kinds: &[Kind]) -> Result<()> {
    let mut columns: Vec<_> = kinds.iter().map(|kind| kind.column()).collect();
    columns.dedup();
    let text = |kind: Kind| anyhow::Ok(format!("{} {}", kind.name(), version(kind)?));
    let texts = columns.into_iter().map(text).collect::<Result<Vec<_>>>()?;
    println!("Versions: {}\n", texts.join(", "));
    Ok(())
}

fn version(kind: Kind) -> Result<String> {
    match kind {
        Kind::Graven | Kind::GravenNoReadBack => crate_version("graven"),
        #[cfg(feature = "lmdb")]
        Kind::Lmdb => {
            let heed::LmdbVersion { major, minor, patch, .. } = heed::lmdb_version();
            Ok(format!("{major}.{minor}.{patch} (heed {})", crate_version("heed")?))
        }
        #[cfg(feature = "redb")]
        Kind::Redb => crate_version("redb"),
        #[cfg(feature = "fjall")]
        Kind::Fjall | Kind::FjallDefault => crate_version("fjall"),
        #[cfg(feature = "rocksdb")]
        Kind::Rocksdb | Kind::RocksdbDefault => super::rocksdb::linked_version(),
    }
}

fn crate_version(name: &str) -> Result<String> {
    let entry = format!("name = \"{name}\"\nversion = \"");
    let after_entry = include_str!("../../Cargo.lock").split_once(&entry);
    let version = after_entry.and_then(|(_, rest)| rest.split('"').next());
    Ok(version.with_context(|| format!("Cargo.lock has no {name}"))?.to_owned())
}
