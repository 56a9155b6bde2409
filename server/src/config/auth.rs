//! The flags for passwords and tokens. `--auth-token` has etcd's syntax.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::command_line::Flags;
use super::{ConfigError, reject};

const DEFAULT_COST: u32 = 10;
const COSTS: std::ops::RangeInclusive<u64> = 4..=31;
const DEFAULT_TTL: Duration = Duration::from_secs(300);
const INVALID: &str = "auth: invalid auth options";

/// Authentication settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Auth {
    /// The kind of token that a login returns.
    pub tokens: AuthTokens,
    /// The bcrypt cost; each step doubles the work.
    pub bcrypt_cost: u32,
    /// How long an unused simple token stays valid.
    pub token_ttl: Duration,
}

/// Kinds of tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthTokens {
    /// Random tokens that all members keep in memory.
    Simple,
    /// Signed JSON web tokens.
    Jwt(JwtOptions),
    /// Logins are disabled.
    None,
}

/// How tokens are signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtOptions {
    /// The `alg` of the token header.
    pub sign_method: String,
    /// The public key, which is enough to verify tokens.
    pub public_key: Option<PathBuf>,
    /// The private key, or the HMAC secret.
    pub private_key: Option<PathBuf>,
    /// The lifetime of a token.
    pub ttl: Duration,
}

impl Default for Auth {
    fn default() -> Auth {
        Auth { tokens: AuthTokens::Simple, bcrypt_cost: DEFAULT_COST, token_ttl: DEFAULT_TTL }
    }
}

impl Auth {
    pub(super) fn from_flags(flags: &Flags, warnings: &mut Vec<String>) -> Result<Auth, ConfigError> {
        let cost = flags.uint("bcrypt-cost");
        let bcrypt_cost = match COSTS.contains(&cost) {
            true => cost as u32,
            false => {
                warnings.push(format!(
                    "--bcrypt-cost must be from 4 to 31 (set to {cost}): using {DEFAULT_COST}"
                ));
                DEFAULT_COST
            }
        };
        let token_ttl = match flags.uint("auth-token-ttl") {
            0 => DEFAULT_TTL,
            seconds => Duration::from_secs(seconds.min(u32::MAX.into())),
        };
        Ok(Auth { tokens: tokens(flags.text("auth-token"), warnings)?, bcrypt_cost, token_ttl })
    }
}

fn tokens(text: &str, warnings: &mut Vec<String>) -> Result<AuthTokens, ConfigError> {
    let (kind, options) = text.split_once(',').map_or((text, None), |(kind, rest)| (kind, Some(rest)));
    let mut given: Vec<(&str, &str)> = Vec::new();
    for option in options.into_iter().flat_map(|options| options.split(',')) {
        match option.split_once('=') {
            Some((name, value)) if !value.contains('=') && given.iter().all(|(known, _)| *known != name) => {
                given.push((name, value));
            }
            _ => return reject(INVALID),
        }
    }
    let mut take = |name: &str| {
        let at = given.iter().position(|(known, _)| *known == name)?;
        Some(given.swap_remove(at).1).filter(|value| !value.is_empty())
    };
    match kind {
        "simple" => Ok(AuthTokens::Simple),
        "" => Ok(AuthTokens::None),
        "jwt" => {
            let ttl = match take("ttl").map(|ttl| base::text::parse_duration(ttl.as_bytes())) {
                None => DEFAULT_TTL,
                Some(Ok(nanoseconds)) => Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(0)),
                Some(Err(_)) => return reject(INVALID),
            };
            let (public_key, private_key) = (take("pub-key"), take("priv-key"));
            let Some(sign_method) = take("sign-method") else { return reject(INVALID) };
            let options = JwtOptions {
                sign_method: sign_method.to_owned(),
                public_key: public_key.map(PathBuf::from),
                private_key: private_key.map(PathBuf::from),
                ttl,
            };
            if let Some((name, _)) = given.first() {
                warnings.push(format!("--auth-token has an unknown option {name:?}"));
            }
            Ok(AuthTokens::Jwt(options))
        }
        _ => reject(INVALID),
    }
}

pub(super) const FILE_FLAG: &str = "root-password-file";
pub(super) const VARIABLE: &str = "ETCD_ROOT_PASSWORD";

/// The password with which a member enables authentication. No flag takes the password itself, because other users and
/// `/debug/vars` can read a command line.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum RootPassword {
    Variable(String),
    File(PathBuf),
}

impl RootPassword {
    pub(crate) fn setting(&self) -> &'static str {
        match self {
            RootPassword::Variable(_) => VARIABLE,
            RootPassword::File(_) => "--root-password-file (ETCD_ROOT_PASSWORD_FILE)",
        }
    }
}

impl fmt::Debug for RootPassword {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.setting())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<AuthTokens, String> {
        tokens(text, &mut Vec::new()).map_err(|error| error.to_string())
    }

    #[test]
    fn tokens_as_etcd_reads_them() {
        let jwt = |public: Option<&str>, private: Option<&str>, seconds| {
            Ok(AuthTokens::Jwt(JwtOptions {
                sign_method: "RS256".into(),
                public_key: public.map(PathBuf::from),
                private_key: private.map(PathBuf::from),
                ttl: Duration::from_secs(seconds),
            }))
        };
        let cases = [
            ("simple", Ok(AuthTokens::Simple)),
            ("simple,a=b", Ok(AuthTokens::Simple)),
            ("", Ok(AuthTokens::None)),
            ("jwt,sign-method=RS256,priv-key=a", jwt(None, Some("a"), 300)),
            ("jwt,pub-key=b,priv-key=a,ttl=10m,sign-method=RS256", jwt(Some("b"), Some("a"), 600)),
            ("jwt,sign-method=RS256,pub-key=b,ttl=,other=1", jwt(Some("b"), None, 300)),
        ];
        for (text, expected) in cases {
            assert_eq!(read(text), expected, "{text}");
        }
        for text in [
            "Simple",
            "jwt",
            "jwt,priv-key=a",
            "jwt,sign-method=",
            "jwt,sign-method=RS256,ttl=5",
            "jwt,sign-method=RS256,sign-method=RS256",
            "jwt,sign-method=RS256,priv-key=a=b",
            "jwt,sign-method",
            "simple,",
        ] {
            assert_eq!(read(text), Err(INVALID.into()), "{text}");
        }
    }
}
