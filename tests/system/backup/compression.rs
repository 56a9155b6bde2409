//! `--compression` of both restore commands.

use std::fs;
use std::path::Path;
use std::process::Command;

use api::etcdserverpb::{CompactionRequest, HashKvRequest, PutRequest};
use harness::test_support::{Server, TestCommand, binary, incompressible, server_binary};
use tests::Clients;

use super::{BackupStore, SMALL, succeeds, wait_for_metric};
use crate::ctl::TIMEOUTS;

const PREFIXES: [&str; 3] = ["/pods/", "/vault/", "/registry/secrets/"];
/// For each prefix. All of them are more than a restore keeps in memory.
const PUTS: usize = 400;
const VALUE_BYTES: usize = 20_000;

/// The hash of the history, and the revision.
async fn everything(server: &Server) -> (u32, i64) {
    let mut clients = Clients::connect(&server.endpoint()).await.unwrap();
    let response = clients.maintenance.hash_kv(HashKvRequest { revision: 0 }).await.unwrap().into_inner();
    (response.hash, response.hash_revision)
}

/// The format of the directory, and for each prefix whether its values are stored as they are.
fn inspect(data: &Path) -> (String, [bool; 3]) {
    let file = fs::read(data.join("member/db")).unwrap();
    let file = String::from_utf8_lossy(&file);
    let is_plain = |prefix| file.matches(&format!("a value below {prefix}")).count() >= PUTS / 2;
    let marker = fs::read_to_string(data.join("member/GRAVEN")).unwrap();
    (marker.lines().nth(1).unwrap().to_owned(), PREFIXES.map(is_plain))
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "long: run by .ci/run long"]
    async fn a_restore_compresses_on_request_but_never_secrets() {
        let store = BackupStore::new();
        let server = store.member(&[]);
        let mut clients = Clients::connect(&server.endpoint()).await.unwrap();
        let text: String =
            incompressible(VALUE_BYTES).iter().map(|byte| char::from(b'a' + byte % 26)).collect();
        // Compression must go on after a batch that it cannot shrink.
        for value in incompressible(5 << 20).chunks(1 << 20) {
            let put = PutRequest {
                key: value[..8].to_vec().into(),
                value: value.to_vec().into(),
                ..Default::default()
            };
            clients.kv.put(put).await.unwrap();
        }
        for number in 0..PUTS {
            for prefix in PREFIXES {
                let (key, value) = (format!("{prefix}{number}"), format!("a value below {prefix}{text}"));
                clients
                    .kv
                    .put(PutRequest { key: key.into(), value: value.into(), ..Default::default() })
                    .await
                    .unwrap();
            }
            if number == PUTS - 10 {
                clients.kv.compact(CompactionRequest { revision: 1000, physical: true }).await.unwrap();
            }
        }
        wait_for_metric(&server, "revision", 3 * PUTS as i64 + 6);
        let (expected, snapshot) = (everything(&server).await, store.dir.path().join("snapshot"));
        let mut save = Command::for_test(binary("gravenctl"));
        save.args(TIMEOUTS);
        succeeds(save.args(["--endpoints", &server.endpoint(), "snapshot", "save"]).arg(&snapshot));
        let mut from_file = Command::for_test(binary("gravenutl"));
        from_file.args(["snapshot", "restore"]).arg(&snapshot);
        for (mut restore, compresses) in
            [(store.restore(), false), (store.restore(), true), (from_file, true)]
        {
            restore
                .args([&format!("--compression={compresses}"), "--uncompressed-prefixes=/other/, /vault/"]);
            restore.arg("--bump-revision=0");
            let make = |data: &Path| {
                succeeds(restore.arg("--data-dir").arg(data));
                assert_eq!(inspect(data), ("format 6".to_owned(), [!compresses, true, true]));
                Ok(())
            };
            let restored = Server::start_prepared(server_binary(), &SMALL, make).unwrap();
            assert_eq!(everything(&restored).await, expected);
        }
    }
}
