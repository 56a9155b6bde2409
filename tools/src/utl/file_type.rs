//! Says what a file is that was given as a snapshot but is none: an archive, a part of a snapshot, or something else.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use state::bolt;

/// The offset and bytes of a file type's magic number, the type, and what to do about it.
const TYPES: &[(usize, &[u8], &str, &str)] = &[
    (0, b"PK\x03\x04", "a zip archive", "extract it first (unzip)"),
    (0, b"\x1f\x8b", "compressed with gzip", "decompress it first (gunzip)"),
    (0, b"\x28\xb5\x2f\xfd", "compressed with zstd", "decompress it first (unzstd)"),
    (0, b"\xfd7zXZ\0", "compressed with xz", "decompress it first (unxz)"),
    (0, b"BZh", "compressed with bzip2", "decompress it first (bunzip2)"),
    (0, b"\x04\x22\x4d\x18", "compressed with lz4", "decompress it first (unlz4)"),
    (0, b"\x1f\x9d", "compressed with compress", "decompress it first (uncompress)"),
    (0, b"7z\xbc\xaf\x27\x1c", "a 7z archive", "extract it first (7z x)"),
    (257, b"ustar", "a tar archive", "extract it first (tar -xf)"),
    (0, b"age-encryption.org/", "encrypted with age", "decrypt it first"),
    (0, b"-----BEGIN AGE", "encrypted with age", "decrypt it first"),
    (0, b"-----BEGIN PGP", "encrypted with PGP", "decrypt it first"),
    (0, b"Salted__", "encrypted with OpenSSL", "decrypt it first"),
    (0, b"<", "an HTML or XML document", "if a download returned an error page, repeat it"),
    (0, b"{", "a JSON document", "use a file of `snapshot save`"),
];

/// The bytes to read for the magic numbers.
const HEAD_BYTES: usize = 512;

/// Fails if the file is empty, truncated or of a known other type. Other errors are left to the reader.
pub(super) fn check_whole_snapshot(path: &Path, file: &File) -> Result<(), String> {
    let mut head = [0; HEAD_BYTES];
    let Ok(length) = file.read_at(&mut head, 0) else { return Ok(()) };
    let (path, head) = (path.display(), &head[..length]);
    if head.is_empty() {
        return Err(format!("{path} is empty: save or copy the snapshot again"));
    }
    let matches = |at: usize, magic: &[u8]| head.get(at..).is_some_and(|rest| rest.starts_with(magic));
    if let Some((_, _, kind, advice)) = TYPES.iter().find(|(at, magic, ..)| matches(*at, magic)) {
        return Err(format!("{path} is not a snapshot, it is {kind}: {advice}"));
    }
    match file.try_clone().map(bolt::Reader::open) {
        // Opening reads only the meta pages, and reports a page as corrupt only if the file ends too early.
        Ok(Err(bolt::Error::Damaged { reason, .. })) => {
            Err(format!("{path} is truncated: {reason}; save or copy the snapshot again"))
        }
        _ => Ok(()),
    }
}
