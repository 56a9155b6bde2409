//! Reads again the files that a start reads, with the same code, so that `doctor` can warn before a restart fails. Also
//! checks that the directories are writable, and that the backup's store responds.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use base::files;
use features::backup::Location;
use rustix::fs::Access;
use server_base::admin_api::gravenpb::StartCheck;

use super::continuous_backup::BackupSetup;
use super::listener_tls;
use super::users::DeclaredUsers;
use crate::audit;
use crate::auth::Authorizer;
use crate::config::{AuthTokens, Config, Flags, Parsed};
use crate::logging::{self, error_chain};

/// Less than a request for the record waits for these checks.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// One slow response does not show that the store fails.
#[derive(Debug, thiserror::Error)]
#[error("the backup's store did not respond within {STORE_TIMEOUT:?}")]
struct StoreTimeout;

/// It changes nothing, and logs nothing. `needs_root_password` says whether the member would start as a voter with
/// authentication off.
pub(super) fn check(
    running: &Config,
    config_file: Option<&Path>,
    needs_root_password: bool,
) -> Vec<StartCheck> {
    logging::muted(|| {
        let reread = config_file.map(read_config);
        // The file may name other certificates and keys by now.
        let config = reread.as_ref().and_then(|config| config.as_ref().ok()).unwrap_or(running);
        let has_keys = matches!(config.auth.tokens, AuthTokens::Jwt(_));
        let read_keys =
            || Ok(Authorizer::new(&config.auth, 1, config.cores, Arc::new(Instant::now)).map(drop)?);
        let users = if config.users_file.is_some() { "users-file" } else { "root-password" };
        let results = [
            ("client-tls", listener_tls::check_clients(config)),
            ("peer-tls", listener_tls::check_peers(config)),
            ("auth-token", has_keys.then(read_keys)),
            (users, DeclaredUsers::read(config).transpose().map(|read| read?.check(needs_root_password))),
            ("directories", Some(check_directories(config))),
            ("audit-log", config.audit.as_ref().map(audit::check)),
            ("backup", config.backup.as_ref().map(|backup| check_backup(config, &backup.options.location))),
        ];
        let results = results.into_iter().chain([("config-file", reread.map(|config| config.map(drop)))]);
        let checks = results.filter_map(|(name, result)| {
            let error = result?.err();
            let is_late = error.as_ref().is_some_and(|error| error.is::<StoreTimeout>());
            Some(StartCheck {
                name: if is_late { "timeout" } else { name }.to_owned(),
                failed: error.is_some() && !is_late,
                error: error.map(|error| error_chain(error.as_ref())).unwrap_or_default(),
            })
        });
        checks.collect()
    })
}

fn check_directories(config: &Config) -> Result<()> {
    let data_dir = &config.storage.data_dir;
    check_writable(&files::member(data_dir))?;
    check_writable(&config.storage.wal_dir.clone().unwrap_or_else(|| files::wal(data_dir)))
}

/// A bucket is only listed, so missing permission to write shows only when the member leads.
fn check_backup(config: &Config, location: &Location) -> Result<()> {
    BackupSetup::prepare(config)?;
    if let Some(directory) = location.directory() {
        return check_writable(directory);
    }
    ensure!(location.check_access(STORE_TIMEOUT)?, StoreTimeout);
    Ok(())
}

/// A start creates a missing directory, so then the nearest existing parent must be writable.
fn check_writable(directory: &Path) -> Result<()> {
    let existing = directory.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    ensure!(existing.is_dir(), "{} is not a directory", existing.display());
    rustix::fs::access(existing, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK)
        .with_context(|| format!("cannot write to {}", existing.display()))
}

fn read_config(file: &Path) -> Result<Config> {
    let parsed = Flags::parse_with_environment(["--config-file".into(), file.into()])?;
    let Parsed::Run(flags) = parsed else { bail!("the file asks for help") };
    Ok(Config::from_flags(&flags)?)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn an_invalid_root_password_fails_only_if_the_start_would_set_it() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(files::member(dir.path())).unwrap();
        let words =
            [format!("--data-dir={}", dir.path().display()), "--root-password-file=/dev/null".to_owned()];
        let Parsed::Run(flags) = Flags::parse(words, Vec::<(String, String)>::new()).unwrap() else {
            panic!("unexpected --help")
        };
        let running = Config::from_flags(&flags).unwrap();
        for needs_root_password in [false, true] {
            let checks = check(&running, None, needs_root_password);
            let of_password = checks.iter().find(|check| check.name == "root-password").unwrap();
            assert_eq!(of_password.failed, needs_root_password);
        }
    }

    #[test]
    fn the_directories_and_the_configuration_file_are_checked() {
        let dir = tempfile::tempdir().unwrap();
        let (root, file) = (dir.path().display(), dir.path().join("config"));
        let write = |data: &str, wal: &str, backup: &str| {
            let text =
                format!("data-dir: {root}/{data}\nwal-dir: {root}/{wal}\nbackup-url: {root}/{backup}\n");
            fs::write(&file, text).unwrap();
        };
        write("data", "wal", "backup");
        let running = read_config(&file).unwrap();
        let failed = || {
            let failed = check(&running, Some(&file), true).into_iter().filter(|check| check.failed);
            failed.map(|check| check.name).collect::<Vec<_>>().join(" ")
        };
        let read_only = dir.path().join("read-only");
        fs::create_dir(&read_only).unwrap();
        fs::set_permissions(&read_only, fs::Permissions::from_mode(0o500)).unwrap();
        // Root may write there.
        let if_denied = if fs::create_dir(read_only.join("probe")).is_err() { "directories" } else { "" };
        for (data, wal, backup, expected) in [
            ("data", "wal", "backup", ""),
            ("config/data", "wal", "backup", "directories"),
            ("data", "config", "backup", "directories"),
            ("data", "read-only", "backup", if_denied),
            ("data", "wal", "config/backup", "backup"),
        ] {
            write(data, wal, backup);
            assert_eq!(failed(), expected, "{data} {wal} {backup}");
        }
        for (path, expected) in [("audit", ""), ("config", ""), ("missing/audit", "audit-log")] {
            fs::write(&file, format!("data-dir: {root}/data\naudit-log-path: {root}/{path}\n")).unwrap();
            assert_eq!(failed(), expected, "{path}");
        }
        fs::write(&file, "max-txn-ops: many").unwrap();
        assert_eq!(failed(), "config-file");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "the checks create nothing");
    }
}
