//! The flags with a member's credentials for its witness. The witness's URL is stored in the cluster.

use std::path::PathBuf;

use features::witness::Credentials;

use super::{ConfigError, Flags, reject};

pub(super) fn from_flags(flags: &Flags) -> Result<Credentials, ConfigError> {
    let path = |name| flags.nonempty_text(name).map(PathBuf::from);
    let mut credentials = Credentials::default();
    credentials.cacert = path("witness-cacert");
    credentials.cert = path("witness-cert");
    credentials.key = path("witness-key");
    credentials.user = flags.nonempty_text("witness-user").map(str::to_owned);
    credentials.password = flags.nonempty_text("witness-password").map(str::to_owned);
    credentials.password_file = path("witness-password-file");
    credentials.validate().or_else(|problem| reject(problem.to_string()))?;
    Ok(credentials)
}

#[cfg(test)]
mod tests {
    use super::super::{Config, Parsed};
    use super::*;

    fn flags(line: &str, password: &str) -> Flags {
        let environment = [("ETCD_WITNESS_PASSWORD".to_owned(), password.to_owned())];
        match Flags::parse(line.split_whitespace().map(str::to_owned), environment) {
            Ok(Parsed::Run(flags)) => flags,
            _ => panic!("{line}"),
        }
    }

    #[test]
    fn the_password_for_the_witness_is_never_shown() {
        let flags = flags("--witness-user site", "planted");
        let config = Config::from_flags(&flags).unwrap();
        assert_eq!(config.witness.password.as_deref(), Some("planted"));
        assert!(!format!("{config:?}{:?}", flags.changed_settings()).contains("planted"));
    }

    #[test]
    fn credentials_that_do_not_fit_together_are_rejected() {
        for (line, password, reason) in [
            ("--witness-cert c", "", "must both be set"),
            ("--witness-user site", "", "needs --witness-password-file"),
            ("--witness-user site:planted", "", "takes only a name"),
            ("--witness-user site --witness-password-file f", "planted", "cannot both be set"),
            ("", "planted", "needs --witness-user"),
        ] {
            let error = from_flags(&flags(line, password)).unwrap_err().to_string();
            assert!(error.contains(reason) && !error.contains("planted"), "{line}: {error}");
        }
    }
}
