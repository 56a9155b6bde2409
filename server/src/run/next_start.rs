//! Reads again the files that a start reads, with the same code, so that `doctor` can warn before a restart fails.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use admin_api::gravenpb::StartCheck;
use anyhow::{Result, bail};

use super::continuous_backup::BackupSetup;
use super::listener_tls;
use super::users::UsersFile;
use crate::auth::Authorizer;
use crate::config::{AuthTokens, Config, Flags, Parsed};
use crate::logging::{self, error_chain};

/// It changes nothing, and logs nothing.
pub(super) fn check(running: &Config, config_file: Option<&Path>) -> Vec<StartCheck> {
    logging::muted(|| {
        let reread = config_file.map(read_config);
        // The file may name other certificates and keys by now.
        let config = reread.as_ref().and_then(|config| config.as_ref().ok()).unwrap_or(running);
        let has_keys = matches!(config.auth.tokens, AuthTokens::Jwt(_));
        let read_keys =
            || -> Result<()> { Ok(Authorizer::new(&config.auth, 1, Arc::new(Instant::now)).map(drop)?) };
        let results = [
            ("client-tls", listener_tls::check_clients(config)),
            ("peer-tls", listener_tls::check_peers(config)),
            ("auth-token", has_keys.then(read_keys)),
            ("users-file", config.users_file.is_some().then(|| UsersFile::read(config).map(drop))),
            ("backup", config.backup.is_some().then(|| BackupSetup::prepare(config).map(drop))),
        ];
        let results = results.into_iter().chain([("config-file", reread.map(|config| config.map(drop)))]);
        let checks = results.filter_map(|(name, result)| {
            let error = result?.err().map(|error| error_chain(error.as_ref()));
            Some(StartCheck {
                name: name.to_owned(),
                failed: error.is_some(),
                error: error.unwrap_or_default(),
            })
        });
        checks.collect()
    })
}

fn read_config(file: &Path) -> Result<Config> {
    let words = ["--config-file".to_owned(), file.to_string_lossy().into_owned()];
    let environment = std::env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()));
    let Parsed::Run(flags) = Flags::parse(words, environment)? else { bail!("the file asks for help") };
    Ok(Config::from_flags(&flags)?)
}
