//! JSON web tokens, which carry the user name and the auth revision at which they were issued.
//!
//! Only the method from `--auth-token` is accepted, regardless of a token's header. A member with only the public key
//! can verify tokens that another party issues.

mod key;
#[cfg(test)]
mod tests;

use std::time::Duration;

use base::text::since_epoch;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use net::front::grpc::{Code, Status};
use serde::{Deserialize, Serialize};

use self::key::Key;
pub(crate) use self::key::KeyError;
use super::tokens::Token;
use crate::config::JwtOptions;

const VERIFY_ONLY: Status =
    Status::fixed(Code::Unknown, "auth: token signing attempted with verify-only key");

/// A token that expires later is verified again after this time.
const MAX_CACHE_TIME: Duration = Duration::from_secs(3600);

pub(super) struct Jwt {
    /// The encoded header of every token.
    header: String,
    method: String,
    key: Key,
    ttl: Duration,
}

#[derive(Serialize, Deserialize)]
struct Header {
    alg: String,
    #[serde(default)]
    typ: String,
}

/// The claims that this member writes.
#[derive(Serialize)]
struct Claims<'u> {
    exp: u64,
    revision: u64,
    username: &'u str,
}

/// The claims that this member accepts. Numbers may have any JSON form.
#[derive(Deserialize)]
struct ParsedClaims {
    username: String,
    revision: f64,
    /// Required: a token must expire.
    exp: f64,
    nbf: Option<f64>,
}

impl Jwt {
    pub(super) fn open(options: &JwtOptions) -> Result<Jwt, KeyError> {
        let method = options.sign_method.clone();
        let key = Key::open(options)?;
        let header = Header { alg: method.clone(), typ: "JWT".into() };
        Ok(Jwt { header: part(&header), method, key, ttl: options.ttl })
    }

    pub(super) fn sign(&self, user: &str, revision: u64) -> Result<String, Status> {
        let exp = since_epoch().saturating_add(self.ttl).as_secs();
        let signed = format!("{}.{}", self.header, part(&Claims { exp, revision, username: user }));
        let signature = self.key.sign(signed.as_bytes()).ok_or(VERIFY_ONLY)?;
        Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// Verifies a token, and returns it with the time for which it may be cached. `None` if it is invalid.
    pub(super) fn read(&self, token: &[u8]) -> Option<(Token, Duration)> {
        let text = std::str::from_utf8(token).ok()?;
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header: Header = read_part(header)?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        if header.alg != self.method || !self.key.verify(signed.as_bytes(), &signature) {
            return None;
        }
        let ParsedClaims { username, revision, exp, nbf } = read_part(claims)?;
        let now = since_epoch().as_secs_f64();
        if username.is_empty() || revision < 0.0 || exp <= now || nbf.is_some_and(|begins| now < begins) {
            return None;
        }
        let left = Duration::try_from_secs_f64(exp - now).unwrap_or(MAX_CACHE_TIME).min(MAX_CACHE_TIME);
        // An oversized revision saturates, and so counts as a future one.
        Some((Token::signed(token, &username, revision as u64), left))
    }
}

fn part(value: &impl Serialize) -> String {
    URL_SAFE_NO_PAD.encode(serde_json::to_vec(value).expect("it has text and numbers only"))
}

fn read_part<T: for<'de> Deserialize<'de>>(text: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()
}
