//! Encrypted objects whose deletion began with an update. The test plays the garbage collector.

use super::*;

/// A Secret's name, the size of each of its versions, how often it is deleted again, and the version that comes back.
const SECRETS: [(&str, &[usize], usize, usize); 7] = [
    ("foreground", &[200, 232], 2, 0),
    ("updated-then-foreground", &[200, 200, 232], 2, 1),
    ("orphaning-with-a-finalizer", &[200, 220, 212], 2, 0),
    ("updated", &[200, 232], 0, 1),
    ("updated-and-written-before-its-owner", &[200, 232], 1, 1),
    ("rotated", &[200, 200], 2, 1),
    ("given-an-owner", &[200, 400], 2, 1),
];

fn ciphertext(version: usize, bytes: usize) -> String {
    format!("k8s:enc:kms:v2:one:{version:x<bytes$}")
}

#[test]
fn an_encrypted_secret_comes_back_as_before_its_deletion_only_if_it_was_terminating() {
    let cluster = Fixture::start(&[]);
    let path = |name: &str| format!("secrets/shop/{name}");
    for (name, sizes, ..) in SECRETS {
        for (version, bytes) in sizes.iter().enumerate() {
            cluster.store(&path(name), ciphertext(version, *bytes));
        }
    }
    // Their lines fill the pipe, so the undo waits in each round until the test reads on.
    let padding: Vec<_> = (0..40).map(|number| path(&format!("z{number:02000}"))).collect();
    padding.iter().for_each(|path| cluster.store(path, ciphertext(0, 10)));
    cluster.object(NAMESPACE, json!({}));
    cluster.ctl("del /registry/secrets/ --prefix");
    let undo = cluster.undo_of("keys below");

    let mut running = cluster.begin(&undo);
    for round in 1..=2 {
        while running.next().unwrap()["object"] != "secrets/foreground" {}
        let deleted = SECRETS.iter().filter(|(_, _, deletions, _)| *deletions >= round);
        deleted.for_each(|(name, ..)| cluster.remove(&path(name)));
        padding.iter().for_each(|path| cluster.remove(path));
    }
    let (lines, _) = running.finish();
    let result = &lines.last().unwrap()["result"];
    assert_eq!(result["keys"]["lost"], 0, "{result}");

    let keys = cluster.keys(0);
    for (name, sizes, _, version) in SECRETS {
        let (value, _) = &keys[format!("/registry/{}", path(name)).as_bytes()];
        assert_eq!(*value, ciphertext(version, sizes[version]), "{name}");
        let is_unchecked = result["unchecked"].to_string().contains(&format!("secrets/{name}:"));
        assert_eq!(is_unchecked, version + 1 == sizes.len(), "{name}: {result}");
    }
    let (again, _) = cluster.run(&format!("{undo} --yes"));
    assert!(again.contains("47 present already") && !again.contains("lost  "), "{again}");
    assert_eq!(cluster.keys(0), keys);
}
