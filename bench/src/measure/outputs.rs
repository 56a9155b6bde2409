//! Output files: they are checked before a long measurement, and written after it.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use crate::error::{Error, Result};

/// Checks that each (option, path) pair names a writable file, and that no two name the same file. Existing files are
/// not modified.
pub fn check_outputs<'a>(outputs: impl IntoIterator<Item = (&'a str, Option<&'a Path>)>) -> Result<()> {
    check_outputs_beside([], outputs)
}

/// Like [`check_outputs`], and also rejects an output that is one of `inputs` under any name.
pub fn check_outputs_beside<'a>(
    inputs: impl IntoIterator<Item = &'a Path>,
    outputs: impl IntoIterator<Item = (&'a str, Option<&'a Path>)>,
) -> Result<()> {
    // A missing input cannot be overwritten, and its reader reports the error.
    let inputs: Vec<PathBuf> = inputs.into_iter().filter_map(|path| canonical(path).ok()).collect();
    let mut seen: Vec<(&str, PathBuf)> = Vec::new();
    for (option, path) in outputs.into_iter().filter_map(|(option, path)| Some((option, path?))) {
        let canonical = canonical(path).and_then(|canonical| try_to_write(path).map(|()| canonical));
        let canonical = canonical.map_err(|error| {
            let what = "give a file that can be written, in a directory that exists";
            Error::Usage(format!("{option} {}: cannot be written: {error}; {what}", path.display()))
        })?;
        if let Some((other, _)) = seen.iter().find(|(_, taken)| *taken == canonical) {
            let path = path.display();
            return Err(Error::Usage(format!("{other} and {option} both name {path}; give two files")));
        }
        if inputs.contains(&canonical) && canonical.is_file() {
            let path = path.display();
            return Err(Error::Usage(format!(
                "{option} {path}: is the input report and would be overwritten; give another file"
            )));
        }
        // Several outputs may share a device or a pipe.
        if !canonical.exists() || canonical.is_file() {
            seen.push((option, canonical));
        }
    }
    Ok(())
}

/// Writes an output file through a temporary file and a rename, so that a failure keeps the old contents. It does not
/// sync.
///
/// # Errors
/// [`Error::Usage`] if the write fails, for example on a full disk.
pub(crate) fn write_output(path: &Path, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result<()> {
    let to = canonical(path);
    let written = match &to {
        // A device or a pipe cannot be replaced by a rename.
        Ok(to) if to.exists() && !to.is_file() => write_all(File::options().write(true).open(to), write),
        Ok(to) => {
            let mut name = to.file_name().unwrap_or_default().to_owned();
            name.push(format!(".{}.new", std::process::id()));
            let new = to.with_file_name(name);
            match File::create_new(&new) {
                Ok(file) => {
                    let written = write_all(Ok(file), write).and_then(|()| fs::rename(&new, to));
                    if written.is_err() {
                        let _ = fs::remove_file(&new);
                    }
                    written
                }
                // The existing file may be writable even if the directory is not.
                Err(_) => write_all(File::create(to), write),
            }
        }
        Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
    };
    written.map_err(|error| {
        let what = "give a file in a writable location";
        Error::Usage(format!("cannot write {}: {error}; {what}", path.display()))
    })
}

fn write_all(file: io::Result<File>, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
    let mut out = BufWriter::new(file?);
    write(&mut out)?;
    out.flush()
}

/// The canonical path of a file that may not exist yet.
fn canonical(path: &Path) -> io::Result<PathBuf> {
    if path.exists() {
        return path.canonicalize();
    }
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    Ok(dir.canonicalize()?.join(name))
}

fn try_to_write(path: &Path) -> io::Result<()> {
    if path.exists() {
        return File::options().append(true).open(path).map(drop);
    }
    File::create_new(path)?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejected(outputs: &[(&str, &Path)]) -> String {
        let outputs = outputs.iter().map(|(option, path)| (*option, Some(*path)));
        check_outputs(outputs).err().map_or_else(String::new, |error| error.to_string())
    }

    #[test]
    fn rejects_unwritable_paths_without_changing_files() {
        let dir = tempfile::tempdir().unwrap();
        let (new, old) = (dir.path().join("new"), dir.path().join("old"));
        fs::write(&old, "content").unwrap();
        assert_eq!(rejected(&[("--json", &new), ("--html", &old)]), "");
        assert!(!new.exists() && fs::read_to_string(&old).unwrap() == "content");
        for wrong in [dir.path(), &dir.path().join("no/such"), Path::new("/proc/new"), Path::new("")] {
            let message = rejected(&[("--json", wrong)]);
            assert!(
                message.starts_with("--json ") && message.contains("cannot be written: "),
                "{wrong:?}: {message}"
            );
        }
        assert_eq!(rejected(&[("--json", Path::new("/dev/null")), ("--html", Path::new("/dev/null"))]), "");
        assert!(check_outputs([("--json", None)]).is_ok());
    }

    #[test]
    fn rejects_an_output_that_is_also_an_input() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link, other) = (dir.path().join("a"), dir.path().join("b"), dir.path().join("c"));
        fs::write(&file, "content").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        let check = |out: &Path| check_outputs_beside([other.as_path(), &file], [("--html", Some(out))]);
        for name in [&file, &link] {
            let message = check(name).unwrap_err().to_string();
            assert!(
                message.contains("is the input report") && message.contains("give another file"),
                "{message}"
            );
        }
        assert!(check(&dir.path().join("new")).is_ok());
        assert_eq!(fs::read_to_string(&file).unwrap(), "content");
    }

    #[test]
    fn replaces_a_file_atomically() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("a"), dir.path().join("b"));
        fs::write(&file, "old").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        let fails = |path: &Path| {
            let failed = write_output(path, |out| {
                out.write_all(b"half")?;
                Err(io::ErrorKind::StorageFull.into())
            });
            failed.unwrap_err()
        };
        let message = fails(&file);
        assert_eq!(
            (message.exit_code(), fs::read_to_string(&file).unwrap().as_str()),
            (2, "old"),
            "{message}"
        );
        assert_eq!(fails(&dir.path().join("new")).exit_code(), 2);
        write_output(&link, |out| out.write_all(b"new")).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "new");
        assert!(link.is_symlink());
        write_output(Path::new("/dev/null"), |out| out.write_all(b"new")).unwrap();
        let mut left: Vec<_> =
            fs::read_dir(dir.path()).unwrap().map(|one| one.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left, ["a", "b"]);
        assert_eq!(
            write_output(Path::new("/dev/full"), |out| out.write_all(b"x")).unwrap_err().exit_code(),
            2
        );
    }

    #[test]
    fn rejects_two_paths_to_the_same_file() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("a"), dir.path().join("b"));
        let around = dir.path().join("../").join(dir.path().file_name().unwrap()).join("a");
        let message = rejected(&[("--json", &file), ("--html", &around)]);
        assert!(
            message.starts_with("--json and --html both name ") && message.ends_with("give two files"),
            "{message}"
        );
        fs::write(&file, "content").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        assert!(rejected(&[("--json", &link), ("--hdr", &file)]).starts_with("--json and --hdr both name "));
    }
}
