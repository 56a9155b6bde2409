//! Files that cannot be read or written because of modes, owners or a read-only file system. As root, the binaries run
//! under `setpriv` without the capabilities that bypass permissions.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::{Command, Stdio};

use harness::test_size;
use harness::test_support::TestCommand;

use super::{Case, Expect, Origin};

const WITHOUT_CAPABILITIES: [&str; 4] =
    ["setpriv", "--bounding-set=-all", "--inh-caps=-all", "--ambient-caps=-all"];
/// Mounts the directory `$0` read-only, then runs the remaining arguments.
const READ_ONLY: &str = "mount --bind \"$0\" \"$0\" && mount -o remount,bind,ro \"$0\" && exec \"$@\"";

fn works(command: &mut Command) -> bool {
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|meta| meta.uid() == 0)
}

pub(crate) fn cases() -> Vec<Case> {
    let mut wrapper = Vec::new();
    if is_root() {
        if !works(Command::for_test(WITHOUT_CAPABILITIES[0]).args(&WITHOUT_CAPABILITIES[1..]).arg("true")) {
            test_size::skip("root ignores file modes, and setpriv does not work");
            return Vec::new();
        }
        wrapper.extend(WITHOUT_CAPABILITIES.map(str::to_owned));
    }
    let mode = |path: &'static str, mode: u32| {
        move |data: &Path| fs::set_permissions(data.join(path), fs::Permissions::from_mode(mode)).unwrap()
    };
    let unreadable = |what, path: &'static str| {
        Case::new("access", what, Origin::FullWal, Expect::Unknown(path.to_owned()), mode(path, 0))
    };
    let rejected = |what, path| Case::new("access", what, Origin::FullWal, Expect::Rejected, mode(path, 0));
    let mut cases = vec![
        unreadable("an unreadable database", "member/db"),
        unreadable("an unreadable marker", "member/GRAVEN"),
        rejected("an unreadable WAL directory", "member/wal"),
        rejected("an inaccessible directory", ""),
    ];
    if is_root() {
        let owner = |data: &Path| std::os::unix::fs::chown(data, Some(65_534), Some(65_534)).unwrap();
        cases.push(Case::new(
            "access",
            "a directory of another user",
            Origin::FullWal,
            Expect::Rejected,
            owner,
        ));
    } else {
        test_size::skip("only root can give a directory to another user");
    }
    cases.into_iter().map(|case| Case { wrapper: wrapper.clone(), ..case }).collect()
}

/// A wrapper under which `data` is read-only. `None` if this machine does not permit the mount.
pub(crate) fn read_only(data: &Path) -> Option<Vec<String>> {
    let data = data.to_str()?;
    let mut words = ["unshare", "--mount", "sh", "-c", READ_ONLY, data].map(str::to_owned).to_vec();
    if !is_root() {
        words.insert(1, "--map-root-user".to_owned());
    }
    works(Command::for_test(&words[0]).args(&words[1..]).arg("true")).then_some(words)
}
