//! The format of `--users-file`, and of passwords.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use api::authpb::{Permission, permission};
use serde::Deserialize;
use server_base::encoding;

use super::ROOT;
use crate::auth::check_password;
use crate::config::RootPassword;

const MAX_NAME_BYTES: usize = 256;
const MAX_FILE_BYTES: usize = 64 << 20;

/// A user as the file declares it.
pub(super) struct DeclaredUser {
    pub(super) name: String,
    /// `None` for a user who is identified by a certificate.
    pub(super) password: Option<String>,
    pub(super) permissions: Vec<Permission>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawFile {
    users: Vec<RawUser>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct RawUser {
    name: String,
    password_file: Option<PathBuf>,
    #[serde(default)]
    permissions: Vec<RawPermission>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawPermission {
    key: Option<String>,
    prefix: Option<String>,
    access: RawAccess,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum RawAccess {
    Read,
    Write,
    ReadWrite,
}

/// Reads the file, and the files of the passwords.
pub(super) fn read_users_file(path: &Path) -> Result<Vec<DeclaredUser>> {
    let RawFile { users } = serde_json::from_str(&read_text(path)?)?;
    let mut names = BTreeSet::new();
    for RawUser { name, .. } in &users {
        ensure!((1..=MAX_NAME_BYTES).contains(&name.len()), "a name must have 1 to {MAX_NAME_BYTES} bytes");
        ensure!(names.insert(name.as_str()), "the user {name:?} is listed twice");
    }
    ensure!(names.contains(ROOT), "the user \"root\" is missing");
    let directory = path.parent().unwrap_or(path);
    users.iter().map(|user| user.parse(directory).with_context(|| format!("user {:?}", user.name))).collect()
}

pub(super) fn read_root(source: &RootPassword) -> Result<DeclaredUser> {
    let password = match source {
        RootPassword::Variable(text) => parse_password(text)?,
        RootPassword::File(path) => read_password(path)?,
    };
    Ok(DeclaredUser { name: ROOT.to_owned(), password: Some(password), permissions: Vec::new() })
}

impl RawUser {
    fn parse(&self, directory: &Path) -> Result<DeclaredUser> {
        ensure!(self.name != ROOT || self.permissions.is_empty(), "root has all permissions: list none");
        let permissions = self.permissions.iter().map(RawPermission::parse).collect::<Result<Vec<_>>>()?;
        let keys: BTreeSet<_> = permissions.iter().map(|permission| &permission.key).collect();
        ensure!(keys.len() == permissions.len(), "two permissions have the same key or prefix");
        let password = self.password_file.as_ref().map(|file| read_password(&directory.join(file)));
        Ok(DeclaredUser { name: self.name.clone(), password: password.transpose()?, permissions })
    }
}

impl RawPermission {
    fn parse(&self) -> Result<Permission> {
        let (key, range_end) = match (self.key.as_deref(), self.prefix.as_deref()) {
            (Some(key), None) if !key.is_empty() => (key.as_bytes().to_vec(), Vec::new()),
            (None, Some("")) => (vec![0], vec![0]),
            (None, Some(prefix)) => {
                let mut end = prefix.as_bytes().to_vec();
                // UTF-8 has no byte 0xff, so this does not overflow.
                end[prefix.len() - 1] += 1;
                (prefix.as_bytes().to_vec(), end)
            }
            _ => bail!("a permission needs either a key that is not empty, or a prefix"),
        };
        let perm_type = match self.access {
            RawAccess::Read => permission::Type::Read,
            RawAccess::Write => permission::Type::Write,
            RawAccess::ReadWrite => permission::Type::Readwrite,
        };
        Ok(Permission { perm_type: perm_type as i32, key: key.into(), range_end: range_end.into() })
    }
}

fn read_text(path: &Path) -> Result<String> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(MAX_FILE_BYTES as u64).read_to_end(&mut bytes)?;
    ensure!(bytes.len() < MAX_FILE_BYTES, "it is too large");
    Ok(encoding::decode(&bytes)?)
}

fn read_password(path: &Path) -> Result<String> {
    let text = read_text(path).with_context(|| format!("cannot read {}", path.display()))?;
    parse_password(&text).with_context(|| path.display().to_string())
}

fn parse_password(text: &str) -> Result<String> {
    let password = encoding::password_line(text).map_err(anyhow::Error::msg)?;
    check_password(password).map_err(|status| anyhow::Error::msg(status.message))?;
    Ok(password.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT_USER: &str = r#"{"name": "root"}"#;

    /// Reads a file with these users, beside the password files `empty` and `long`.
    fn read_users(users: &[&str]) -> Result<Vec<DeclaredUser>> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("users.json");
        fs::write(dir.path().join("empty"), "\n")?;
        fs::write(dir.path().join("long"), "x".repeat(73))?;
        fs::write(&path, format!(r#"{{"users": [{}]}}"#, users.join(",")))?;
        read_users_file(&path)
    }

    #[test]
    fn a_permission_covers_one_key_or_all_keys_with_a_prefix() {
        use permission::Type::{Read, Readwrite, Write};
        for (text, access, key, range_end) in [
            (r#"{"key": "shared", "access": "read"}"#, Read, "shared", ""),
            (r#"{"prefix": "app/", "access": "readwrite"}"#, Readwrite, "app/", "app0"),
            (r#"{"prefix": "", "access": "write"}"#, Write, "\0", "\0"),
        ] {
            let user = format!(r#"{{"name": "app", "permissions": [{text}]}}"#);
            let expected =
                Permission { perm_type: access as i32, key: key.into(), range_end: range_end.into() };
            assert_eq!(read_users(&[ROOT_USER, &user]).unwrap()[1].permissions, [expected]);
        }
    }

    #[test]
    fn rejects_a_bad_file() {
        let rejection = |users: &[&str]| format!("{:#}", read_users(users).err().expect("it is rejected"));
        assert_eq!(rejection(&[]), "the user \"root\" is missing");
        for (user, expected) in [
            (ROOT_USER, "is listed twice"),
            ("{", "line 1 column"),
            (r#"{"name": ""}"#, "a name must have"),
            (r#"{"name": "a", "password": "x"}"#, "unknown field"),
            (r#"{"name": "a", "passwordFile": "absent"}"#, "cannot read"),
            (r#"{"name": "a", "passwordFile": "empty"}"#, "is empty"),
            (r#"{"name": "a", "passwordFile": "long"}"#, "exceeds 72 bytes"),
            (r#"{"name": "a", "permissions": [{"access": "read"}]}"#, "needs either a key"),
            (r#"{"name": "a", "permissions": [{"key": "k", "access": "all"}]}"#, "unknown variant"),
        ] {
            let error = rejection(&[ROOT_USER, user]);
            assert!(error.contains(expected), "{user}: {error}");
        }
    }

    #[test]
    fn every_password_is_one_line_without_spaces_around_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let user = format!(r#"{{"name": "root", "passwordFile": {:?}}}"#, file.path());
        for (text, expected) in [
            ("two words\r\n \r", "Some(\"two words\")"),
            ("\n\t\none\n \n", "Some(\"one\")"),
            ("\n", "is empty"),
            (" \n", "is empty"),
            ("planted \r\n", "ends with a space"),
            ("# root\nplanted\n", "one line"),
            ("planted\u{fffd}", "UTF-8"),
            ("planted".repeat(11).as_str(), "exceeds 72 bytes"),
        ] {
            fs::write(&file, text).unwrap();
            for root in [
                read_root(&RootPassword::Variable(text.into())),
                read_root(&RootPassword::File(file.path().into())),
                read_users(&[&user]).map(|mut users| users.remove(0)),
            ] {
                let outcome = format!("{:?}", root.map(|root| root.password));
                assert!(outcome.contains(expected) && !outcome.contains("planted"), "{text:?}: {outcome}");
            }
        }
        assert_eq!(read_text(Path::new("/dev/zero")).unwrap_err().to_string(), "it is too large");
    }

    #[test]
    fn the_file_and_its_passwords_may_be_saved_on_windows() {
        let dir = tempfile::tempdir().unwrap();
        let (users, password) = (dir.path().join("users.json"), dir.path().join("password"));
        let utf8 = |text: &str| text.as_bytes().to_vec();
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        for encode in [utf8, utf16] {
            fs::write(
                &users,
                encode("\u{feff}{\"users\": [{\"name\": \"root\", \"passwordFile\": \"password\"}]}"),
            )
            .unwrap();
            fs::write(&password, encode("\u{feff}s\u{e9}cret\r\n")).unwrap();
            assert_eq!(read_users_file(&users).unwrap()[0].password.as_deref(), Some("s\u{e9}cret"));
        }
        fs::write(&password, b"s\xe9cret").unwrap();
        let error = format!("{:#}", read_users_file(&users).err().unwrap());
        assert!(error.ends_with("password: line 1: the text is not UTF-8: save it as such"), "{error}");
    }
}
