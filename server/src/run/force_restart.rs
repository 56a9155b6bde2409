//! Checks what the restart of a forced member needs, before anything is changed. It may be the last member, so a start
//! that fails would end the service.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};

use super::continuous_backup::BackupSetup;
use super::diagnostic_record::is_program;
use super::{next_start, repair, sockets};
use crate::config::{Config, LogOutput, Logging};
use crate::logging;

/// Reads the settings and the files as the restart will. It changes nothing, and logs nothing.
pub(super) fn check(running: &Config, needs_root_password: bool) -> Result<()> {
    // Any other program takes its settings from elsewhere.
    let mut config = if is_program() { logging::muted(check_program)? } else { running.clone() };
    let (storage, before) = (&config.storage, &running.storage);
    ensure!(
        storage.data_dir == before.data_dir && storage.wal_dir == before.wal_dir,
        "its settings name another --data-dir or --wal-dir by now"
    );
    check_addresses(&sockets::tcp_addresses(&config), &sockets::tcp_addresses(running))?;
    logging::muted(|| BackupSetup::prepare(&config))?;
    // A start does not need the backup's store, which may be at the lost site.
    config.backup = None;
    match next_start::check(&config, None, needs_root_password).into_iter().find(|check| check.failed) {
        Some(check) => bail!("{}", check.error),
        None => Ok(()),
    }
}

/// Checks what `graven` does before it starts its member. Returns the configuration that it would have.
fn check_program() -> Result<Config> {
    repair::check_executable()?;
    let flags = repair::read_flags()?;
    for output in Logging::from_flags(&flags)?.outputs {
        if let LogOutput::File(path) = output {
            check_log_file(&path).with_context(|| format!("cannot write to --log-outputs {path:?}"))?;
        }
    }
    Ok(Config::from_flags(&flags)?)
}

fn check_log_file(path: &Path) -> Result<()> {
    ensure!(!path.is_dir(), "it is a directory");
    // A start would wait for the reader of a pipe.
    repair::open_pipe(path).context("the pipe cannot be opened, or has no reader")?;
    Ok(logging::check_writable(path)?)
}

/// The machine may have lost an address, and the settings may name a new port.
fn check_addresses(addresses: &[SocketAddr], in_use: &[SocketAddr]) -> Result<()> {
    for address in addresses {
        let mut trial = *address;
        if in_use.iter().any(|own| own.port() == address.port()) {
            trial.set_port(0);
        }
        match TcpListener::bind(trial) {
            // For an unspecified address, a start uses the other IP version instead.
            Err(error) if !address.ip().is_unspecified() || error.kind() == io::ErrorKind::AddrInUse => {
                bail!("cannot listen on {address}: {error}")
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::fs::{CWD, Mode, mkfifoat};

    use super::*;

    #[test]
    fn only_the_members_own_ports_may_be_in_use() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = [listener.local_addr().unwrap()];
        check_addresses(&address, &address).unwrap();
        assert!(check_addresses(&address, &[]).unwrap_err().to_string().contains("in use"));
    }

    #[test]
    fn a_log_file_needs_its_directory_and_a_pipe_needs_its_reader() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = dir.path().join("pipe");
        mkfifoat(CWD, pipe.as_path(), Mode::RWXU).unwrap();
        for (name, is_ok) in [("new", true), ("missing/new", false), (".", false), ("pipe", false)] {
            assert_eq!(check_log_file(&dir.path().join(name)).is_ok(), is_ok, "{name}");
        }
        let _reader = fs::File::options().read(true).write(true).open(&pipe).unwrap();
        check_log_file(&pipe).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "the check creates nothing");
    }
}
