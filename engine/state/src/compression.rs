//! Which data a member compresses, in its log, its database and its streams to peers.
//!
//! The size of compressed data shows how much of it repeats what the compressor has seen before. A client that can
//! write values and observe sizes could guess a secret that way, so secrets are never compressed.

use std::sync::Arc;

/// Where Kubernetes stores its Secrets.
const SECRETS_PREFIX: &[u8] = b"/registry/secrets/";

/// The settings of compression. They affect only what is written: compressed data is always readable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compression {
    is_enabled: bool,
    /// See [`engine::Compression::only_in_large_store`].
    waits_for_large_store: bool,
    uncompressed_prefixes: Arc<[Vec<u8>]>,
}

impl Default for Compression {
    fn default() -> Compression {
        let uncompressed_prefixes = Arc::new([SECRETS_PREFIX.to_vec()]);
        Compression { is_enabled: true, waits_for_large_store: false, uncompressed_prefixes }
    }
}

impl Compression {
    /// `prefixes` are separated by commas. Spaces around each are dropped: with them it would silently match no key.
    pub fn of_flags(is_enabled: bool, prefixes: &str) -> Compression {
        let mut compression = Compression::default().enabled(is_enabled);
        for prefix in prefixes.split(',').map(str::trim) {
            if !prefix.is_empty() {
                compression = compression.with_uncompressed_prefix(prefix);
            }
        }
        compression
    }

    /// Turns all compression on or off.
    #[must_use]
    pub fn enabled(self, is_enabled: bool) -> Compression {
        Compression { is_enabled, waits_for_large_store: false, ..self }
    }

    /// Compresses the database only once it is large, until [`Compression::enabled`] is called.
    #[must_use]
    pub fn only_in_large_store(self) -> Compression {
        Compression { waits_for_large_store: true, ..self }
    }

    /// See [`Compression::only_in_large_store`].
    pub fn waits_for_large_store(&self) -> bool {
        self.waits_for_large_store
    }

    /// Adds a prefix whose keys and values are never compressed.
    #[must_use]
    pub fn with_uncompressed_prefix(self, prefix: impl Into<Vec<u8>>) -> Compression {
        let prefixes = self.uncompressed_prefixes.iter().cloned().chain([prefix.into()]);
        Compression { uncompressed_prefixes: prefixes.collect(), ..self }
    }

    /// Whether anything is compressed.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// The prefixes whose keys and values are never compressed, including `/registry/secrets/`.
    pub fn uncompressed_prefixes(&self) -> &[Vec<u8>] {
        &self.uncompressed_prefixes
    }

    /// The settings for [`engine::Store::set_compression`].
    pub fn of_database(&self) -> Option<engine::Compression> {
        let settings = engine::Compression::except(self.uncompressed_prefixes.iter().cloned());
        let settings = if self.waits_for_large_store { settings.only_in_large_store() } else { settings };
        self.is_enabled.then_some(settings)
    }

    /// Whether `key` has one of the [uncompressed prefixes](Compression::uncompressed_prefixes).
    pub fn is_secret(&self, key: &[u8]) -> bool {
        self.uncompressed_prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}
