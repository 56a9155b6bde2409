//! Lets the client choose the key exchange, so that it sends one `ClientHello`.
//!
//! A client sends a key share for the first group of its list. rustls ignores that, and the order of its own provider
//! too: it takes a post-quantum group if the client knows one, and else P-384. That costs most clients a
//! `HelloRetryRequest`, which is a round trip. So the handshake gets a provider that knows only the client's group.

use rustls::NamedGroup;
use rustls::crypto::CryptoProvider;

/// The provider for a client with these groups. `None` if `usual` serves.
pub(super) fn provider_for(offered: &[NamedGroup], usual: &CryptoProvider) -> Option<CryptoProvider> {
    let own = |name: &NamedGroup| usual.kx_groups.iter().copied().find(|group| group.name() == *name);
    // rustls takes a post-quantum group anyway, and TLS 1.2 needs another one beside it.
    let first = offered.iter().find_map(own).filter(|group| !group.name().post_quantum_secure())?;
    Some(CryptoProvider { kx_groups: vec![first], ..usual.clone() })
}
