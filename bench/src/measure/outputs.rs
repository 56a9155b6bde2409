//! Output files: they are checked before a long measurement, and written after it.

use std::io::{self, Write as _};
use std::path::Path;

use server_base::output::{Content, Destination, Output};

use super::progress::print_results_to_stderr;
use super::stop::has_signal;
use crate::error::{Error, Result};

/// Checks that each (option, path) pair can be written, and that no two name the same file or pipe. Existing files are
/// not modified. If one is stdout, the tables go to stderr from now on.
pub fn check_outputs<'a>(outputs: impl IntoIterator<Item = (&'a str, Option<&'a Path>)>) -> Result<()> {
    check_outputs_beside([], outputs)
}

/// Like [`check_outputs`], and also rejects an output that is one of `inputs` under any name.
pub fn check_outputs_beside<'a>(
    inputs: impl IntoIterator<Item = &'a Path>,
    outputs: impl IntoIterator<Item = (&'a str, Option<&'a Path>)>,
) -> Result<()> {
    // A missing input cannot be overwritten, and its reader reports the error.
    let files = inputs.into_iter().filter(|path| path.is_file());
    let inputs = Vec::from_iter(files.filter_map(|path| Destination::of(&path.canonicalize().ok()?).ok()));
    let mut seen: Vec<(&str, Destination)> = Vec::new();
    for (option, path) in outputs.into_iter().filter_map(|(option, path)| Some((option, path?))) {
        let checked = Destination::of(path).and_then(|output| output.check().map(|()| output));
        let path = path.display();
        let output = checked.map_err(|error| {
            let what = "give a file that can be written, in a directory that exists";
            Error::Usage(format!("{option} {path}: cannot be written: {error}; {what}"))
        })?;
        if let Some((other, _)) = seen.iter().find(|(_, taken)| taken.overlaps(&output)) {
            return Err(Error::Usage(format!("{other} and {option} both name {path}; give two files")));
        }
        if inputs.iter().any(|input| input.overlaps(&output)) {
            return Err(Error::Usage(format!(
                "{option} {path}: is the input report and would be overwritten; give another file"
            )));
        }
        if output.is_stdout() {
            print_results_to_stderr();
        }
        seen.push((option, output));
    }
    Ok(())
}

/// Whether `path` is a pipe, a device or a descriptor. Those get only the final results.
pub fn is_stream(path: &Path) -> bool {
    Destination::of(path).is_ok_and(|output| output.is_stream())
}

/// Writes a report. A failure keeps the old file.
///
/// # Errors
/// [`Error::Usage`] if the write fails, for example on a full disk.
pub fn write_output(path: &Path, contents: impl AsRef<[u8]>) -> Result<()> {
    let mut output = open_output(path, Content::Report)?;
    output.write_all(contents.as_ref()).and_then(|()| output.complete()).map_err(unwritable(path))
}

/// Like [`write_output`], for indented JSON with a final newline.
pub fn write_json(document: &impl serde::Serialize, path: &Path) -> Result<()> {
    write_output(
        path,
        serde_json::to_string_pretty(document).expect("documents have only string keys") + "\n",
    )
}

/// After Ctrl-C, the output no longer waits for a reader.
pub(crate) fn open_output(path: &Path, content: Content) -> Result<Output> {
    Destination::of(path).and_then(|output| output.open(content, has_signal)).map_err(unwritable(path))
}

fn unwritable(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| {
        Error::Usage(format!("cannot write {}: {error}; give a file in a writable location", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File, Permissions};
    use std::os::fd::AsRawFd as _;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, lchown, symlink};

    use rustix::fs::{CWD, Mode, mkfifoat};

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
        symlink(&file, &link).unwrap();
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
    fn replaces_the_target_of_a_link_only_with_a_complete_file() {
        let dir = tempfile::tempdir().unwrap();
        let [inner, link, first] = ["inner", "link", "first"].map(|name| dir.path().join(name));
        let file = inner.join("file");
        fs::create_dir(&inner).unwrap();
        symlink("inner/file", &link).unwrap();
        symlink(&link, &first).unwrap();
        assert_eq!(rejected(&[("--json", &first)]), "");
        write_output(&first, "old").unwrap();

        let mut unfinished = open_output(&first, Content::Report).unwrap();
        unfinished.write_all(b"half").unwrap();
        assert!(inner.join("file.part").exists());
        drop(unfinished);
        assert_eq!(fs::read_to_string(&file).unwrap(), "old");

        write_output(&first, "new").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "new");
        assert!(link.is_symlink() && first.is_symlink() && fs::read_dir(&inner).unwrap().count() == 1);

        fs::remove_file(&link).unwrap();
        symlink(&first, &link).unwrap();
        assert!(rejected(&[("--json", &first)]).contains("symbolic links"));
    }

    #[test]
    fn keeps_the_mode_and_the_owner_and_creates_user_data_private() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        let rights =
            || file.metadata().map(|found| (found.mode() & 0o777, found.uid(), found.gid())).unwrap();
        open_output(&file, Content::UserData).unwrap().complete().unwrap();
        assert_eq!(rights().0, 0o600);
        fs::set_permissions(&file, Permissions::from_mode(0o660)).unwrap();
        // This succeeds only for root.
        let _ = chown(&file, Some(1), Some(2));
        let before = rights();
        for (content, mode) in [(Content::Report, before.0), (Content::UserData, 0o600)] {
            open_output(&file, content).unwrap().complete().unwrap();
            assert_eq!(rights(), (mode, before.1, before.2));
        }
    }

    #[test]
    fn another_user_cannot_prepare_a_name_in_a_shared_directory() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("file"), dir.path().join("link"));
        fs::set_permissions(&dir, Permissions::from_mode(0o1777)).unwrap();
        fs::write(&file, "").unwrap();
        symlink(&file, &link).unwrap();
        if [&file, &link].iter().any(|path| lchown(path, Some(1), None).is_err()) {
            return harness::test_size::skip("only root can create files of another user");
        }
        assert!(rejected(&[("--json", &link)]).contains("another user has created it"));
        open_output(&file, Content::UserData).unwrap().complete().unwrap();
        assert_eq!(file.metadata().map(|found| (found.mode() & 0o777, found.uid())).unwrap(), (0o600, 0));
    }

    #[test]
    fn writes_to_devices_and_appends_to_descriptors() {
        write_output(Path::new("/dev/null"), "new").unwrap();
        assert_eq!(write_output(Path::new("/dev/full"), "new").unwrap_err().exit_code(), 2);
        let log = tempfile::NamedTempFile::new().unwrap();
        fs::write(&log, "old\n").unwrap();
        write_output(Path::new(&format!("/dev/fd/{}", log.as_raw_fd())), "new\n").unwrap();
        assert_eq!(fs::read_to_string(&log).unwrap(), "old\nnew\n");
    }

    #[test]
    fn a_pipe_gets_one_output_and_its_writer_can_give_up() {
        let dir = tempfile::tempdir().unwrap();
        let (pipe, long) = (dir.path().join("pipe"), "x".repeat(2 << 20));
        mkfifoat(CWD, &pipe, Mode::RWXU).unwrap();
        assert_eq!(rejected(&[("--json", &pipe)]), "", "the check needs no reader");
        assert!(rejected(&[("--json", &pipe), ("--html", &pipe)]).contains("both name"));
        std::thread::scope(|scope| {
            scope.spawn(|| write_output(&pipe, &long).unwrap());
            assert!(fs::read_to_string(&pipe).unwrap() == long);
        });

        let write = || Destination::of(&pipe)?.open(Content::Report, || true)?.write_all(long.as_bytes());
        assert_eq!(write().unwrap_err().to_string(), "nothing reads from it");
        let _idle_reader = File::options().read(true).write(true).open(&pipe).unwrap();
        assert_eq!(write().unwrap_err().to_string(), "nothing reads from it");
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
        symlink(&file, &link).unwrap();
        assert!(rejected(&[("--json", &link), ("--hdr", &file)]).starts_with("--json and --hdr both name "));
    }
}
