//! Invalid objects, keys and settings.

use std::fs;

use super::*;
use crate::backup::location::Cloud;
use crate::backup::object;
use crate::backup::settings::Settings;

#[test]
fn errors_name_each_corrupt_missing_or_swapped_object() {
    let (site, mut data) = (Site::new(), Data::new());
    (0..5).for_each(|_| data.put("long", &vec![7; 1 << 20], 0));
    let mut member = site.start_single(data);
    (0..2).for_each(|_| member.work(1));
    let mut heads = site.names("/heads/");
    let names = [site.names("/checkpoint/"), heads.split_off(heads.len() - 1), site.names("/log/")].concat();
    site.remote().delete(&heads).1.unwrap();
    assert_eq!(names.len(), 5, "two parts, the head, two of the log");
    for (name, other) in names.iter().zip(names.iter().cycle().skip(1)) {
        let path = site.directory().join(name);
        let (good, swapped) = (fs::read(&path).unwrap(), fs::read(site.directory().join(other)).unwrap());
        assert!(good.len() < 4096, "compressed");
        for (bytes, fault) in [(&good[..good.len() - 1], "is corrupt"), (&swapped[..], "has the wrong name")]
        {
            fs::write(&path, bytes).unwrap();
            site.assert_rejects(Target::Newest, &format!("object {name} {fault}"));
        }
        fs::write(&path, good).unwrap();
        without(&path, || {
            site.assert_rejects(Target::Newest, &format!("object {}", name.split("/0").next().unwrap()))
        });
    }
    assert_eq!(site.contents(Target::Newest), member.data.contents());
}

#[test]
fn an_object_needs_the_right_key_and_every_byte_is_verified() {
    let (key, other) = (Key::parse(&[b'a'; 64]), Key::parse(&[b'b'; 64]));
    let [plain, encrypted] =
        [&None, &key].map(|key| object::finish("n", b"secret", &[], key.as_ref()).unwrap());
    let leaks = |object: &[u8]| object.windows(6).any(|bytes| bytes == b"secret");
    assert!(leaks(&plain) && !leaks(&encrypted));
    assert_eq!(object::open("n", &encrypted, key.as_ref()).unwrap(), b"secret");
    for (object, key, expected) in [
        (&encrypted, &other, "another key"),
        (&encrypted, &None, "name its key"),
        (&plain, &key, "not encrypted"),
    ] {
        assert!(object::open("n", object, key.as_ref()).unwrap_err().to_string().contains(expected));
    }
    let changed = |object: &[u8], at: usize| [&object[..at], &[object[at] ^ 1], &object[at + 1..]].concat();
    assert!((0..plain.len()).all(|at| object::open("n", &changed(&plain, at), None).is_err()));
    let covered = &encrypted[..encrypted.len() - 32];
    assert!((0..covered.len()).all(|at| object::decode("n", &changed(covered, at), key.as_ref()).is_err()));
}

#[test]
fn parses_keys_in_common_text_encodings() {
    let (digits, file) = ("0aF9".repeat(16), tempfile::NamedTempFile::new().unwrap());
    let id = |saved: &[u8]| {
        std::fs::write(file.path(), saved).unwrap();
        Key::read(file.path()).ok().map(|key| key.id())
    };
    let marked = format!("\u{feff}{digits}\r\n");
    let wide: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!([id(marked.as_bytes()), id(&wide)], [Some(id(digits.as_bytes()).unwrap()); 2]);
    for bad in ["", &digits[1..], &digits[2..], &digits.replace('a', "g"), &digits.repeat(2)] {
        assert_eq!(id(bad.as_bytes()), None, "{bad}");
    }
}

#[test]
fn parses_urls_and_times() {
    for good in ["backups", "../b", "./a:b", "file:///a%20b", "s3://b", "s3://b/p/q/", "gs://b/p", "az://c/p"]
    {
        good.parse::<Location>().unwrap();
    }
    for bad in [
        "s3://id:hush@b",
        "az://c?sig=hush",
        "s3:/b",
        "s3://",
        "s3://h:1/b",
        "s3://b/../p",
        "ftp://b",
        "file://b/c",
        "b\r",
    ] {
        assert!(!bad.parse::<Location>().unwrap_err().to_string().contains("hush"));
    }
    for same in
        ["2026-01-31T14:05:00.5Z", "2026-01-31 15:05:00.500+01:00", "2026-01-31T14:05:00,500000000+00:00"]
    {
        assert_eq!(same.parse::<Time>().unwrap().to_string(), "2026-01-31T14:05:00.500000Z");
    }
    let invalid = ["", "yesterday", "2026-01-31T14:05:00", "2026-02-30T00:00:00Z"];
    assert!(invalid.iter().all(|bad| bad.parse::<Time>().is_err()));
}

#[test]
fn variables_are_validated_and_errors_omit_their_secrets() {
    let settings = |last: (&str, &str)| {
        let all = [
            ("AWS_ENDPOINT", "http://127.0.0.1:1"),
            ("AWS_ACCESS_KEY_ID", "id\n"),
            ("AWS_SECRET_ACCESS_KEY", "hush"),
            ("AWS_METADATA_ENDPOINT", "http://127.0.0.1:1"),
            last,
        ];
        Settings::of(Cloud::S3, all.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())))
    };
    for bad in [("AWS_ENDPOINT", "127.0.0.1:1"), ("AWS_REGION", "a b"), ("AWS_SESSION_TOKEN", "hush\nhush")] {
        let error =
            settings(bad).connect(Cloud::S3, "bucket", Bucket::new(Machine::new())).unwrap_err().to_string();
        assert!(error.contains(bad.0) && !error.contains("hush"), "{error}");
    }
    let error = std::io::Error::other(
        "PUT /b?sig=s with hush:\n<Error><Code>InvalidToken</Code><Token>t</Token></Error>",
    );
    assert_eq!(settings(("", "")).describe(&error), "PUT /b with $AWS_SECRET_ACCESS_KEY: InvalidToken");
}

/// The bucket is simulated, and gets no request.
#[test]
#[should_panic(expected = "metadata endpoint on loopback")]
fn a_test_cannot_build_a_client_with_the_default_metadata_endpoint() {
    _ = Settings::of(Cloud::S3, owned(&VARIABLES[..3])).connect(
        Cloud::S3,
        "bucket",
        Bucket::new(Machine::new()),
    );
}
