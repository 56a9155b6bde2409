//! `gravenutl verify`. `features::backup` compares its results with restores.

use std::process::Command;

use api::etcdserverpb::PutRequest;
use harness::test_support::{TestCommand, binary};
use serde_json::Value;
use tests::Clients;

use super::{BackupStore, wait_for_metric};

fn verify(flags: &[&str]) -> (String, i32) {
    let output = Command::for_test(binary("gravenutl")).arg("verify").args(flags).output().unwrap();
    (String::from_utf8([output.stdout, output.stderr].concat()).unwrap(), output.status.code().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn tells_a_sound_backup_from_a_faulty_and_an_unreadable_one() {
    let store = BackupStore::new();
    let server = store.member(&[]);
    let mut kv = Clients::connect(&server.endpoint()).await.unwrap().kv;
    for revision in 2..=4 {
        kv.put(PutRequest { key: "key".into(), ..PutRequest::default() }).await.unwrap();
        wait_for_metric(&server, "revision", revision);
    }
    let [url, key] = store.flags();
    let (text, code) = verify(&[&url, &key]);
    assert!(code == 0 && text.contains(": sound") && text.contains("revisions 1 to 4, times 2"), "{text}");
    server.terminate().unwrap();

    let (text, code) = verify(&[&url]);
    assert!(code == 2 && text.contains(": not checked") && text.contains("is encrypted: name"), "{text}");
    assert!(!text.contains("FAULTY") && !text.contains("restorable:"), "{text}");
    assert_eq!(verify(&[&url, &key, "--history=other"]).1, 2);
    assert_eq!(verify(&[&key]).1, 128);

    // An object store cannot be damaged from here.
    let Ok(mut histories) = std::fs::read_dir(&store.url) else { return assert!(store.url.contains("://")) };
    let log = std::fs::read_dir(histories.next().unwrap().unwrap().path().join("log")).unwrap();
    let object = log.map(|entry| entry.unwrap().path()).max().unwrap();
    std::fs::write(&object, "damaged").unwrap();
    let (text, code) = verify(&[&url, &key, "-w=json"]);
    let history = &serde_json::from_str::<Value>(&text).unwrap()[0];
    assert!(code == 1 && history["newest_restorable"] == false, "{text}");
    assert!(text.contains(&format!("{} is corrupt", object.file_name().unwrap().display())), "{text}");
}
