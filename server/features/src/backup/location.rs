//! The location of a backup, and the risk that its directory would be lost together with the member.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::str::FromStr;
use std::{fmt, fs, io};

use object_store::path::Path;
use reqwest::Url;

use crate::backup::Error;
use crate::backup::transport::tls_config;

/// A directory, `file:///dir`, `s3://bucket/prefix`, `gs://bucket/prefix` or `az://container/prefix`; no secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    text: String,
    pub(crate) backend: Backend,
    pub(crate) ca_file: Option<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Backend {
    Directory(PathBuf),
    Bucket { cloud: Cloud, bucket: String, prefix: Path },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cloud {
    S3,
    Google,
    Azure,
}

impl Location {
    /// Trusts the certificates in a PEM file instead of the system's: the store's CAs, or its self-signed certificate.
    ///
    /// # Errors
    /// If the file cannot be read or has no certificate.
    pub fn with_ca_file(self, file: PathBuf) -> Result<Location, Error> {
        tls_config(&file, false).map_err(Error::Setting)?;
        Ok(Location { ca_file: Some(file), ..self })
    }

    /// The flags, without dashes, with which a tool reads this backup from any working directory.
    pub fn flags(&self, key_file: Option<&std::path::Path>) -> Vec<(&'static str, String)> {
        let shown =
            |path: &std::path::Path| std::path::absolute(path).unwrap_or(path.into()).display().to_string();
        let mut flags = vec![("backup-url", self.directory().map_or_else(|| self.text.clone(), shown))];
        flags.extend(key_file.map(|file| ("backup-key-file", shown(file))));
        flags.extend(self.ca_file.as_deref().map(|file| ("backup-ca-file", shown(file))));
        flags
    }

    /// The absolute path, if the location is a directory.
    pub fn directory(&self) -> Option<&std::path::Path> {
        match &self.backend {
            Backend::Directory(directory) => Some(directory),
            Backend::Bucket { .. } => None,
        }
    }
}

impl FromStr for Location {
    type Err = Error;

    /// Errors do not quote the input, which may contain a password.
    fn from_str(text: &str) -> Result<Location, Error> {
        let backend = parse_backend(text).map_err(|why| Error::Setting(why.to_owned()))?;
        Ok(Location { text: text.trim_end_matches('/').to_owned(), backend, ca_file: None })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn parse_backend(text: &str) -> Result<Backend, &'static str> {
    const FORMS: &str =
        "expected a directory, file:///dir, s3://bucket/prefix, gs://bucket/prefix or az://container/prefix";
    if text.contains(char::is_control) || text.trim() != text {
        return Err("has a control character, or a space at one end");
    }
    let Some((scheme, rest)) = text.split_once(':').filter(|(scheme, _)| !scheme.contains('/')) else {
        return absolute(&expand_home(text, std::env::var_os("HOME"))?)
            .map(Backend::Directory)
            .map_err(|_| "the path is empty, or leads through '..' of a directory that does not exist");
    };
    let rest = rest.strip_prefix("//").ok_or(FORMS)?;
    if rest.contains(['?', '#']) || scheme != "file" && rest.contains('@') {
        return Err("takes no credentials or parameters: they are read from the environment");
    }
    let cloud = match scheme {
        "s3" => Cloud::S3,
        "gs" => Cloud::Google,
        "az" => Cloud::Azure,
        "file" => {
            // Another host is never valid, and the library asserts on some of their names.
            let is_local = |(host, _): (&str, _)| host.is_empty() || host.eq_ignore_ascii_case("localhost");
            let is_path = rest.len() > 1 && rest.split_once('/').is_some_and(is_local);
            let directory = is_path.then(|| Url::parse(text).ok()?.to_file_path().ok()).flatten();
            return directory.map(Backend::Directory).ok_or("a file URL needs an absolute path: file:///dir");
        }
        _ => return Err(FORMS),
    };
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if !is_host_label(bucket) {
        return Err(
            "a bucket's name has letters, digits, '.', '-' and '_'; an endpoint is set in the environment",
        );
    }
    let prefix = Path::parse(prefix).map_err(|_| "the prefix has an empty part, '.' or '..'")?;
    Ok(Backend::Bucket { cloud, bucket: bucket.to_owned(), prefix })
}

/// Replaces a leading `~`, which a shell leaves in `--backup-url=~/backups`. An existing path keeps its meaning.
pub(crate) fn expand_home(text: &str, home: Option<std::ffi::OsString>) -> Result<PathBuf, &'static str> {
    let path = std::path::Path::new(text);
    if !text.starts_with('~') || path.exists() {
        return Ok(path.to_owned());
    }
    match (path.strip_prefix("~"), home.filter(|home| !home.is_empty())) {
        (Ok(rest), Some(home)) => Ok(PathBuf::from(home).join(rest)),
        (Ok(_), None) => Err("starts with '~', but HOME is not set: give an absolute path"),
        (Err(_), _) => Err("starts with '~name', which is not expanded: give an absolute path"),
    }
}

/// Resolves `..`, which object names cannot contain. The directory itself need not exist.
fn absolute(given: &std::path::Path) -> std::io::Result<PathBuf> {
    let mut path = PathBuf::new();
    for part in &std::path::absolute(given)? {
        path.push(part);
        if part == ".." {
            path = path.canonicalize()?;
        }
    }
    Ok(path)
}

pub(crate) fn is_host_label(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
}

// From linux/magic.h.
const TMPFS_MAGIC: u32 = 0x0102_1994;
const RAMFS_MAGIC: u32 = 0x8584_58f6;
const OVERLAYFS_MAGIC: u32 = 0x794c_7630;

/// A file system on which a backup does not outlast the loss of its member.
///
/// A typical cause is that the backup's volume is not mounted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Risk {
    /// A file system in memory.
    Tmpfs,
    /// A container's own file system.
    Overlay,
    /// The file system of the data directory.
    Data,
}

impl Risk {
    /// All variants.
    pub const ALL: [Risk; 3] = [Risk::Tmpfs, Risk::Overlay, Risk::Data];

    /// The name in metrics and log lines.
    pub fn name(self) -> &'static str {
        match self {
            Risk::Tmpfs => "tmpfs",
            Risk::Overlay => "overlay",
            Risk::Data => "data",
        }
    }

    pub(crate) fn from_name(name: &str) -> Option<Risk> {
        Risk::ALL.into_iter().find(|risk| risk.name() == name)
    }

    /// Examines the file system of `directory`. `data` is a directory of the member.
    pub fn of(directory: &std::path::Path, data: &std::path::Path) -> io::Result<Option<Risk>> {
        let magic = rustix::fs::statfs(directory)?.f_type as u32;
        Ok(Risk::classify(magic, [fs::metadata(directory)?.dev(), fs::metadata(data)?.dev()]))
    }

    fn classify(magic: u32, [backup_device, data_device]: [u64; 2]) -> Option<Risk> {
        match magic {
            TMPFS_MAGIC | RAMFS_MAGIC => Some(Risk::Tmpfs),
            OVERLAYFS_MAGIC => Some(Risk::Overlay),
            _ => (backup_device == data_device).then_some(Risk::Data),
        }
    }

    pub(crate) fn description(self) -> &'static str {
        match self {
            Risk::Tmpfs => "a tmpfs, and is lost at a reboot",
            Risk::Overlay => "an overlay, and is lost with the container",
            Risk::Data => "the data directory's file system, and is lost with the data",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_persistent_file_system_has_no_risk() {
        const EXT4_MAGIC: u32 = 0xef53;
        let magics = [TMPFS_MAGIC, RAMFS_MAGIC, OVERLAYFS_MAGIC, EXT4_MAGIC];
        let risks = |devices| magics.map(|magic| Risk::classify(magic, devices).map_or("", Risk::name));
        assert_eq!(risks([1, 2]), ["tmpfs", "tmpfs", "overlay", ""]);
        assert_eq!(risks([1, 1]), ["tmpfs", "tmpfs", "overlay", "data"]);
    }
}
