//! Where a backup lies.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use object_store::path::Path;
use reqwest::Url;

use crate::Error;

/// A folder, `file:///folder`, `s3://bucket/prefix`, `gs://bucket/prefix` or `az://container/prefix`. Holds no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    text: String,
    pub(crate) place: Place,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Folder(PathBuf),
    Bucket { cloud: Cloud, bucket: String, prefix: Path },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cloud {
    S3,
    Google,
    Azure,
}

impl Location {
    /// The absolute path, if it is a folder.
    pub fn folder(&self) -> Option<&std::path::Path> {
        match &self.place {
            Place::Folder(folder) => Some(folder),
            Place::Bucket { .. } => None,
        }
    }
}

impl FromStr for Location {
    type Err = Error;

    /// What is refused is not repeated: there may be a password in it.
    fn from_str(text: &str) -> Result<Location, Error> {
        let place = place(text).map_err(|why| Error::Setting(why.to_owned()))?;
        Ok(Location { text: text.trim_end_matches('/').to_owned(), place })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn place(text: &str) -> Result<Place, &'static str> {
    const FORMS: &str =
        "expected a folder, file:///folder, s3://bucket/prefix, gs://bucket/prefix or az://container/prefix";
    if text.contains(char::is_control) || text.trim() != text {
        return Err("has a control character, or a space at one end");
    }
    let Some((scheme, rest)) = text.split_once(':').filter(|(scheme, _)| !scheme.contains('/')) else {
        return absolute(text)
            .map(Place::Folder)
            .map_err(|_| "the path is empty, or leads through '..' of a folder that is not there");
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
            let folder =
                Url::parse(text).ok().filter(|_| rest.len() > 1).and_then(|url| url.to_file_path().ok());
            return folder.map(Place::Folder).ok_or("a file URL needs an absolute path: file:///folder");
        }
        _ => return Err(FORMS),
    };
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if !is_plain(bucket) {
        return Err(
            "a bucket's name has letters, digits, '.', '-' and '_'; an endpoint is set in the environment",
        );
    }
    let prefix = Path::parse(prefix).map_err(|_| "the prefix has an empty part, '.' or '..'")?;
    Ok(Place::Bucket { cloud, bucket: bucket.to_owned(), prefix })
}

/// Without `..`, which names of objects can't have. The folder itself need not be there.
fn absolute(text: &str) -> std::io::Result<PathBuf> {
    let mut path = PathBuf::new();
    for part in &std::path::absolute(text)? {
        path.push(part);
        if part == ".." {
            path = path.canonicalize()?;
        }
    }
    Ok(path)
}

/// Whether it can be part of a host's name.
pub(crate) fn is_plain(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
}
