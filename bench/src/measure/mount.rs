//! Mount points and their options, which for an overlay lead to the file system that stores its files.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxFlags, statvfs, statx};

use super::public_text::printable;

/// The options whose values are keywords. Other values can name a host, a user or a path.
const KEYWORD_OPTIONS: &str = "barrier cache compress compress-force data data_err dax discard errors fsync fsync_mode \
    huge index local_lock lookupcache metacopy mode proto redirect_dir sec space_cache trans vers xino";

/// A line of `/proc/self/mountinfo`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The mount point.
    pub point: PathBuf,
    /// The file system type: `ext4`.
    pub kind: String,
    /// The mounted device: `/dev/vda1`.
    pub source: String,
    /// The options of the mount, followed by those of the file system.
    pub options: Vec<String>,
}

impl Mount {
    /// The mount that holds a canonical path: the deepest mount point, and of equal ones the latest. `root` is `/`
    /// except in tests.
    pub fn of(root: &Path, path: &Path) -> Option<Mount> {
        let text = mount_table(root);
        // The kernel knows better than the path: a later mount of a parent directory hides deeper mounts.
        if root == Path::new("/")
            && let Some(id) = mount_id(path)
        {
            let start = format!("{id} ");
            return text.lines().find(|line| line.starts_with(&start)).and_then(parse);
        }
        let above = text.lines().filter_map(parse).filter(|mount| path.starts_with(&mount.point));
        above.max_by_key(|mount| mount.point.components().count())
    }

    /// Whether the mount has `option`.
    pub fn has(&self, option: &str) -> bool {
        self.options.iter().any(|found| found == option)
    }

    pub(crate) fn all(root: &Path) -> Vec<Mount> {
        mount_table(root).lines().filter_map(parse).collect()
    }

    /// A mount of the file system with this device number.
    pub(crate) fn of_device(root: &Path, (major, minor): (u32, u32)) -> Option<Mount> {
        let number = format!("{major}:{minor}");
        mount_table(root).lines().find(|line| line.split(' ').nth(2) == Some(&number)).and_then(parse)
    }

    /// The value of the option `name`.
    pub(crate) fn value(&self, name: &str) -> Option<Vec<u8>> {
        self.options.iter().find_map(|option| option.strip_prefix(name)?.strip_prefix('=')).map(unescape)
    }

    /// The type as printable text. A FUSE process chooses its own.
    pub(crate) fn public_kind(&self) -> String {
        printable(&self.kind)
    }

    /// The source, unless it can contain a host name or a serial number, as those of servers, pools and volumes do.
    pub fn public_source(&self) -> Option<&str> {
        let is_plain =
            |name: &str| name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '-');
        let is_device = self.source.strip_prefix("/dev/").is_some_and(is_plain);
        (is_device || ["none", "tmpfs", "ramfs", "overlay"].contains(&self.source.as_str()))
            .then_some(self.source.as_str())
    }

    /// The options as printable text, with `...` for each value that is neither a keyword nor an amount.
    pub fn public_options(&self) -> String {
        let options = self.options.iter().map(|option| match option.split_once('=') {
            Some((name, value)) if !is_public(name, value) => format!("{name}=..."),
            _ => option.clone(),
        });
        printable(&options.collect::<Vec<_>>().join(","))
    }
}

fn is_public(name: &str, value: &str) -> bool {
    let is_amount = value.trim_end_matches(['k', 'm', 'g', 'K', 'M', 'G']).parse::<u64>().is_ok();
    let is_name = name.ends_with("name") || name == "user";
    (is_amount && !is_name)
        || ["on", "off"].contains(&value)
        || KEYWORD_OPTIONS.split(' ').any(|known| known == name)
}

/// The text of `mountinfo`, with octal escapes for bytes that are not UTF-8.
fn mount_table(root: &Path) -> String {
    let bytes = fs::read(root.join("proc/self/mountinfo")).unwrap_or_default();
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|byte| format!("\\{byte:03o}")));
    }
    text
}

/// Linux reports it since 5.8.
fn mount_id(path: &Path) -> Option<u64> {
    let found = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::MNT_ID).ok()?;
    (found.stx_mask & StatxFlags::MNT_ID.bits() != 0).then_some(found.stx_mnt_id)
}

/// `36 35 98:0 /mnt1 /mnt2 rw,noatime master:1 - ext4 /dev/root rw,errors=continue`
fn parse(line: &str) -> Option<Mount> {
    let (left, right) = line.split_once(" - ")?;
    let mut left = left.split(' ').skip(4);
    let point = OsString::from_vec(unescape(left.next()?));
    let own = left.next()?;
    let mut right = right.split(' ');
    let kind = right.next()?.to_owned();
    let source = String::from_utf8_lossy(&unescape(right.next()?)).into_owned();
    let of_all = right.next().unwrap_or_default();
    let mut options: Vec<String> = own.split(',').map(str::to_owned).collect();
    for option in of_all.split(',').filter(|option| !option.is_empty()) {
        if !options.iter().any(|known| known == option) {
            options.push(option.to_owned());
        }
    }
    Some(Mount { point: PathBuf::from(point), kind, source, options })
}

/// Decodes the octal escapes of white space and backslashes, such as `\040`.
fn unescape(text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('\\') {
        out.extend(before.bytes());
        let code = after.get(..3).and_then(|digits| u8::from_str_radix(digits, 8).ok());
        out.push(code.unwrap_or(b'\\'));
        rest = if code.is_some() { &after[3..] } else { after };
    }
    out.extend(rest.bytes());
    out
}

/// How often two file systems are compared, since other processes change their free space.
const COMPARISONS: usize = 256;

/// A path on the file system of the upper directory. `path` is in the overlay. `None` for other kinds of mounts.
pub(crate) fn upper_file_system(root: &Path, overlay: &Mount, path: &Path) -> Option<PathBuf> {
    let named = unescape_option(&overlay.value("upperdir").filter(|_| overlay.kind == "overlay")?);
    // The kernel shows the path as it was given. It may be relative, or from another mount namespace.
    let named = Some(named).filter(|named| named.is_absolute()).and_then(|named| named.canonicalize().ok());
    // Only local file systems are asked, because a file server may not respond.
    let is_local = |mount: &Mount| {
        mount.kind == "tmpfs" || (mount.source.starts_with("/dev/") && !mount.kind.starts_with("fuse"))
    };
    let others = Mount::all(root).into_iter().filter(is_local).map(|mount| mount.point);
    named.into_iter().chain(others).find(|candidate| {
        has_same_usage(candidate, path)
            && Mount::of(root, candidate).is_some_and(|mount| mount.kind != "overlay")
    })
}

/// An overlay reports the blocks and inodes of its upper file system.
pub(crate) fn has_same_usage(one: &Path, other: &Path) -> bool {
    let usage = |path| statvfs(path).ok().map(|it| [it.f_blocks, it.f_bfree, it.f_files, it.f_ffree]);
    (0..COMPARISONS).any(|_| usage(one).is_some_and(|found| Some(found) == usage(other)))
}

/// In the paths of an overlay's options, a backslash escapes the next byte.
fn unescape_option(escaped: &[u8]) -> PathBuf {
    let mut bytes = escaped.iter().copied();
    let mut path = Vec::new();
    while let Some(byte) = bytes.next() {
        path.extend(if byte == b'\\' { bytes.next() } else { Some(byte) });
    }
    OsString::from_vec(path).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_mountinfo() {
        let line =
            r"36 35 98:0 / /var/lib/my\040etcd rw,noatime shared:1 - ext4 /dev/mapper/a\134b rw,data=ordered";
        let mount = parse(line).unwrap();
        assert_eq!(mount.point, PathBuf::from("/var/lib/my etcd"));
        assert_eq!((mount.kind.as_str(), mount.source.as_str()), ("ext4", "/dev/mapper/a\\b"));
        assert_eq!(mount.options, ["rw", "noatime", "data=ordered"]);
        assert!(mount.has("noatime") && !mount.has("atime"));
        for bad in ["", "36 35 98:0 / /", "a - b", " - "] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn public_text_names_no_host_and_no_user() {
        for source in
            ["filer:/a", "//filer/a", "me@filer:", "filer/pool", "/dev/mapper/filer-a", "/dev/disk/by-id/a"]
        {
            let options = "vers=4.2,rsize=8k,hard,addr=10.0.0.1,username=1234,domain=corp";
            let mount = parse(&format!("1 0 0:9 / / rw - nfs4 {source} {options}")).unwrap();
            assert_eq!(mount.public_source(), None);
            assert_eq!(mount.public_options(), "rw,vers=4.2,rsize=8k,hard,addr=...,username=...,domain=...");
        }
    }

    #[test]
    fn picks_the_deepest_and_latest_mount() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("proc/self")).unwrap();
        let lines = "1 0 8:1 / / rw - ext4 /dev/root rw\n2 1 8:2 / /data rw - ext4 /dev/first rw\n\
                     3 1 8:3 / /data rw - xfs /dev/second rw\n";
        fs::write(root.path().join("proc/self/mountinfo"), lines).unwrap();
        let source = |path: &str| Mount::of(root.path(), Path::new(path)).map(|mount| mount.source);
        assert_eq!(source("/data/x").as_deref(), Some("/dev/second"));
        // `/database` is not below `/data`.
        assert_eq!(source("/database").as_deref(), Some("/dev/root"));
        assert_eq!(source("relative"), None);
    }
}
