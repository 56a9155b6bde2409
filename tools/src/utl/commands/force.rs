//! The command `force`, also named `witness force`. The running member decides and acts: see [`base::files::force`].

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use base::files;
use base::files::force;

use super::required;
use crate::cli::{Arguments, Command, Exit, Invocation, printable, switch, text_flag, write_out};
use crate::utl::data_dir::{open_regular, path_error};
use crate::utl::lock::{EXCLUSIVE, LockTimeout, SHARED};

pub(super) static WITNESS: Command = Command {
    usage: "witness <subcommand>",
    short: "Recovers a cluster of two members and a witness",
    subcommands: &[&FORCE],
    ..Command::EMPTY
};

pub(super) static FORCE: Command = Command {
    usage: "force --data-dir {directory}",
    short: "Makes a running member continue without its lost peers",
    long: "Makes a running member continue without its lost peers.

The writes that only the peers have are lost. With --dry-run, the command only says up to where the member has the data,
whether its backup has more, and what it finds at each peer.

The member restarts as a cluster of one, without a witness. It continues at a far higher revision, so that
watchers list again. It refuses while a peer has a leader, or any voter responds.
It also refuses if another learner has later writes, or if the restart would fail.

Only a peer that is silent counts as lost. If a peer's machine is off, but its name no longer resolves or something else
responds at its address, name the peer in --assume-lost.
",
    flags: &[
        text_flag("data-dir", "Required. The data directory of the running member."),
        switch("dry-run", "Say what would be lost, and change nothing."),
        text_flag(
            "assume-lost",
            "Names or IDs of peers that are off, although their addresses are not silent. Separated by commas.",
        ),
    ],
    arguments: Arguments::Rejected,
    ..Command::running(run)
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The member reads its log again, and waits for the witness's store.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_RESPONSE_BYTES: u64 = 64 << 10;

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    required(&invocation, &["data-dir"])?;
    let (data_dir, timeout) = (Path::new(invocation.flags.text("data-dir")), LockTimeout::of(&invocation));
    let request =
        if invocation.flags.bool("dry-run") { force::dry_run(data_dir) } else { force::request(data_dir) };
    check_member(data_dir).map_err(Exit::error)?;
    send_request(data_dir, &request, invocation.flags.text("assume-lost"), timeout).map_err(Exit::error)?;
    let response = wait_for_result(data_dir);
    // The next request removes it too.
    let _ = remove(&force::status(data_dir));
    let response = response.map_err(Exit::error)?;
    let mut lines = response.lines().map(printable);
    let first = lines.next().unwrap_or_default();
    let text = lines.collect::<Vec<_>>().join("\n");
    let next = "Watchers must list again. Keep the data of the lost members, and add new ones.";
    let output = match &*first {
        force::FORCED => format!("The member is now a cluster of one.\n{text}\n{next}\n"),
        force::POSSIBLE => format!("The member can be forced. Nothing was changed.\n{text}\n"),
        _ => return Err(Exit::error(text)),
    };
    write_out(output);
    Ok(())
}

fn check_member(data_dir: &Path) -> Result<(), String> {
    let (path, dir) = (files::marker(data_dir), data_dir.display());
    let marker = open_regular(&path).map_err(|error| path_error(&path, &error))?;
    files::read_format(&marker).map_err(|error| format!("the marker of {dir}: {error}"))?;
    match LockTimeout::NONE.lock(data_dir, &marker, &path, SHARED) {
        Ok(()) => {
            Err(format!("no member runs in {dir}. Start it first: only it can check that it has no leader"))
        }
        Err(_) => Ok(()),
    }
}

/// Returns once the member has taken the request.
fn send_request(
    data_dir: &Path,
    path: &Path,
    assumed_lost: &str,
    timeout: LockTimeout,
) -> Result<(), String> {
    let failed = |error: io::Error| path_error(path, &error);
    remove(&force::response(data_dir))?;
    remove(&force::status(data_dir))?;
    remove(path)?;
    let mut request = File::create_new(path).map_err(failed)?;
    request.write_all(assumed_lost.as_bytes()).map_err(failed)?;
    // The member may run as another user.
    request.set_permissions(Permissions::from_mode(0o644)).map_err(failed)?;
    timeout.lock(data_dir, &request, path, EXCLUSIVE)?;
    wait_until(timeout.duration(), || !path.exists());
    if remove(path)? {
        return Err("the member has not taken the request, and nothing was changed. It may still be starting, or in an \
                    election: read its log, and try again"
            .to_owned());
    }
    Ok(())
}

/// Returns the member's response. A member that was forced serves again by then.
fn wait_for_result(data_dir: &Path) -> Result<String, String> {
    let (path, status_path) = (force::response(data_dir), force::status(data_dir));
    let status = open_regular(&status_path).ok();
    // The member removes the file before it releases the lock.
    let has_ended =
        || status.as_ref().is_some_and(|file| file.try_lock_shared().is_ok()) && status_path.exists();
    let is_over = wait_until(RESTART_TIMEOUT, || path.exists() || has_ended());
    if !path.exists() {
        let problem = match is_over {
            true => format!("the member has ended: {}", cause_of_end(&status_path)),
            false => "the member has not responded: read its log".to_owned(),
        };
        let marker = force::marker(data_dir);
        let advice = match marker.exists() {
            true => format!(
                "While {} exists, its next start forces it; delete that file to cancel",
                marker.display()
            ),
            false => "It has not been forced".to_owned(),
        };
        return Err(format!("{problem}. {advice}"));
    }
    let response = read_text(&path).map_err(|error| path_error(&path, &error))?;
    // The next request removes it too.
    let _ = remove(&path);
    if response.lines().next() == Some(force::FORCED) {
        wait_until(RESTART_TIMEOUT, || !status_path.exists() || has_ended());
        if has_ended() {
            let cause = cause_of_end(&status_path);
            return Err(format!("the member was forced, but has ended: {cause}. Start it again"));
        }
    }
    Ok(response)
}

fn cause_of_end(status: &Path) -> String {
    match read_text(status) {
        Ok(error) if !error.is_empty() => printable(&error),
        _ => "read its log".to_owned(),
    }
}

fn read_text(path: &Path) -> io::Result<String> {
    let mut text = String::new();
    open_regular(path)?.take(MAX_RESPONSE_BYTES).read_to_string(&mut text)?;
    Ok(text)
}

/// Returns whether the file existed.
fn remove(path: &Path) -> Result<bool, String> {
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(path_error(path, &error)),
    }
}

fn wait_until(timeout: Duration, condition: impl Fn() -> bool) -> bool {
    let started = Instant::now();
    while !condition() {
        if started.elapsed() >= timeout {
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}
