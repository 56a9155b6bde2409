//! A member's own credentials for the witness's store. They never leave the member, except to that store.

use std::fmt;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use net::discovery;

use super::problem::Problem;

const MAX_PASSWORD_FILE_BYTES: u64 = 4096;

/// The `--witness-*` flags of the same names. A bucket uses only `cacert`, and the backup's variables.
///
/// The files are read for each new connection or login, so they can be replaced without a restart.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    /// The trusted CAs. `None` selects the system's.
    pub cacert: Option<PathBuf>,
    /// The client certificate.
    pub cert: Option<PathBuf>,
    /// Its private key.
    pub key: Option<PathBuf>,
    /// The user to log in as.
    pub user: Option<String>,
    /// That user's password, which `Debug` omits.
    pub password: Option<String>,
    /// A file with that password.
    pub password_file: Option<PathBuf>,
}

impl Credentials {
    /// Checks that the flags fit together. It reads no file: a member must start even if its witness is unusable.
    pub fn validate(&self) -> Result<(), Problem> {
        let has_password = self.password.is_some() || self.password_file.is_some();
        let why = if self.cert.is_some() != self.key.is_some() {
            "--witness-cert and --witness-key must both be set"
        } else if self.password.is_some() && self.password_file.is_some() {
            "--witness-password and --witness-password-file cannot both be set"
        } else if self.user.as_ref().is_some_and(|user| user.contains(':')) {
            "--witness-user takes only a name: give the password with --witness-password-file"
        } else if self.user.is_some() && !has_password {
            "--witness-user needs --witness-password-file or ETCD_WITNESS_PASSWORD"
        } else if self.user.is_none() && has_password {
            "a password for the witness needs --witness-user"
        } else {
            return Ok(());
        };
        Err(Problem::Invalid(why.to_owned()))
    }

    pub(crate) fn login(&self) -> Result<Option<discovery::Credentials>, Problem> {
        let Some(user) = self.user.clone() else { return Ok(None) };
        let password = match &self.password_file {
            Some(file) => read_password(file).map_err(|why| {
                Problem::Invalid(format!("--witness-password-file {}: {why}", file.display()))
            })?,
            None => self.password.clone().unwrap_or_default(),
        };
        Ok(Some(discovery::Credentials { user, password }))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

fn read_password(file: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = |file: std::fs::File| file.take(MAX_PASSWORD_FILE_BYTES + 1).read_to_end(&mut bytes);
    let length = std::fs::File::open(file).and_then(read).map_err(|error| error.to_string())?;
    let text = server_base::encoding::decode(&bytes).map_err(|why| why.to_string())?;
    if length as u64 > MAX_PASSWORD_FILE_BYTES {
        return Err("it must have one line of text, the password".to_owned());
    }
    Ok(server_base::encoding::password_line(&text)?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_file_is_read_for_each_login() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("password");
        let credentials = Credentials {
            user: Some("site".into()),
            password_file: Some(file.clone()),
            ..Default::default()
        };
        assert!(credentials.login().unwrap_err().to_string().starts_with("--witness-password-file /"));
        let long = "x".repeat(5000);
        for (contents, password) in [
            ("one\n", Some("one")),
            ("\r\ntwo words\r\n \r\n", Some("two words")),
            ("two \n", None),
            ("\n", None),
            ("a\nb", None),
            (&*long, None),
        ] {
            std::fs::write(&file, contents).unwrap();
            assert_eq!(credentials.login().ok().flatten().map(|login| login.password).as_deref(), password);
        }
    }
}
