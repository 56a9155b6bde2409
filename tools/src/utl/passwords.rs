//! Hashes the passwords in an etcd 3.4 log. That version logs them in plaintext and hashes them on apply.

use api::etcdserverpb::InternalRaftRequest;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bcrypt::{BcryptError, Version};
use bytes::Bytes;
use prost::Message as _;

/// etcd's default.
const COST: u32 = 10;

/// Replaces the password in a request with its hash, as later etcd versions do.
pub(super) fn hashed(encoded: Bytes) -> Result<Bytes, BcryptError> {
    let Ok(mut request) = InternalRaftRequest::decode(encoded.clone()) else { return Ok(encoded) };
    let (password, hash) = match (&mut request.auth_user_add, &mut request.auth_user_change_password) {
        (Some(add), _) => (&mut add.password, &mut add.hashed_password),
        (_, Some(change)) => (&mut change.password, &mut change.hashed_password),
        _ => return Ok(encoded),
    };
    if password.is_empty() || !hash.is_empty() {
        return Ok(encoded);
    }
    let parts = bcrypt::hash_with_result(std::mem::take(password), COST)?;
    *hash = STANDARD.encode(parts.format_for_version(Version::TwoA));
    Ok(request.encode_to_vec().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_a_password_exactly_once() {
        // Fields 1100 and 1103: user add and password change.
        for typed in [b"\xe2\x44\x0b\x0a\x01u\x12\x06secret", b"\xfa\x44\x0b\x0a\x01u\x12\x06secret"] {
            let encoded = hashed(Bytes::from_static(typed)).unwrap();
            assert!(!encoded.windows(6).any(|bytes| bytes == b"secret"));
            assert_eq!(hashed(encoded.clone()).unwrap(), encoded);
            let request = InternalRaftRequest::decode(encoded).unwrap();
            let changed = request.auth_user_change_password.map(|change| change.hashed_password);
            let hash = request.auth_user_add.map(|add| add.hashed_password).or(changed).unwrap();
            assert!(
                bcrypt::verify("secret", str::from_utf8(&STANDARD.decode(hash).unwrap()).unwrap()).unwrap()
            );
        }
    }
}
