//! `undo --namespace` on objects in JSON, under the keys of Kubernetes. `tests/compat/kubernetes/undo.py` has real controllers.

mod deletions;
mod encrypted;
mod losses;
mod needs;
mod rejections;

use serde_json::json;

use super::*;
use crate::backup::{BackupStore, wait_for_metric};

const UNDO: &str = "undo --namespace shop --pause 0s";
const NAMESPACE: &str = "namespaces/shop";

/// Paths are below `/registry/`. An object's UID is its path.
impl Fixture {
    fn store(&self, path: &str, value: impl Into<Bytes>) {
        let request =
            PutRequest { key: format!("/registry/{path}").into(), value: value.into(), ..Default::default() };
        self.runtime.block_on(self.clients.kv.clone().put(request)).unwrap();
    }

    fn object(&self, path: &str, mut fields: Value) {
        fields["apiVersion"] = "example.com/v1".into();
        fields["kind"] = "Object".into();
        if fields["metadata"]["uid"].is_null() {
            fields["metadata"]["uid"] = path.into();
        }
        self.store(path, fields.to_string());
    }

    fn owned(&self, path: &str, kind: &str, owner: &str) {
        let mut owner =
            json!({ "apiVersion": "v1", "kind": kind, "name": owner.rsplit('/').next(), "uid": owner });
        owner["controller"] = (path.starts_with("pods/") || path.starts_with("replicasets/")).into();
        self.object(path, json!({ "metadata": { "ownerReferences": [owner] } }));
    }

    fn terminate(&self, path: &str) {
        self.object(path, json!({ "metadata": { "deletionTimestamp": "2026-01-31T14:05:00Z" } }));
    }

    fn remove(&self, path: &str) {
        let key = format!("/registry/{path}").into();
        let request = api::etcdserverpb::DeleteRangeRequest { key, ..Default::default() };
        self.runtime.block_on(self.clients.kv.clone().delete_range(request)).unwrap();
    }

    fn with_shop(self) -> Fixture {
        self.object(NAMESPACE, json!({}));
        self.object("deployments/shop/web", json!({}));
        self.owned("replicasets/shop/web-1", "Deployment", "deployments/shop/web");
        self.owned("pods/shop/web-1-a", "ReplicaSet", "replicasets/shop/web-1");
        self
    }

    /// As the namespace controller does it. Returns the keys from before.
    fn delete_shop(&self) -> Keys {
        let before = self.keys(0);
        self.terminate(NAMESPACE);
        let paths = before.keys().map(|key| &str::from_utf8(key).unwrap()["/registry/".len()..]);
        paths.filter(|path| path.contains("/shop/")).for_each(|path| self.remove(path));
        self.terminate(NAMESPACE);
        self.remove(NAMESPACE);
        before
    }

    /// The paths that have changed after `revision`, in order. Each must have a revision of its own.
    fn written_after(&self, revision: i64) -> Vec<String> {
        let text = self.ctl(&format!("changes /registry/ --since {revision}"));
        let paths: Vec<_> =
            text.lines().filter_map(|line| Some(line.split_once("/registry/")?.1.to_owned())).collect();
        assert_eq!(paths.len() as i64, self.revision() - revision);
        paths
    }
}

#[test]
fn owners_come_first_and_the_namespace_last_and_nothing_else_is_written() {
    let cluster = Fixture::start(&[]).with_shop();
    cluster.object("example.com/widgets/shop/blue", json!({}));
    cluster.owned("deployments/shop/web", "Widget", "example.com/widgets/shop/blue");
    cluster.store("secrets/shop/db", &b"k8s:enc:aescbc:v1:key1:\xff\0"[..]);
    cluster.owned("configmaps/shop/of-secret", "Secret", "secrets/shop/db");
    cluster.owned("clusterroles/reader", "Namespace", NAMESPACE);
    let others =
        ["namespaces/shop-staging", "pods/shop-staging/a", "pods/other/shop", "example.com/shop/a", "health"];
    others.iter().for_each(|path| cluster.object(path, json!({})));
    let before = cluster.delete_shop();
    others.iter().chain(&["clusterroles/reader"]).for_each(|path| cluster.remove(path));
    let deleted = cluster.revision();

    let plan = cluster.expect(UNDO, 0, &["1 widgets.example.com", "1 of these: encrypted"]);
    assert_eq!(cluster.revision(), deleted);
    assert_eq!((paste(&plan).1, paste(&plan).1), (0, 0));
    let expected = [
        "example.com/widgets/shop/blue",
        "deployments/shop/web",
        "replicasets/shop/web-1",
        "pods/shop/web-1-a",
        "secrets/shop/db",
        "configmaps/shop/of-secret",
        NAMESPACE,
        "clusterroles/reader",
    ];
    assert_eq!(cluster.written_after(deleted), expected);
    assert!(cluster.keys(0).iter().all(|(key, value)| before[key] == *value));
}

#[test]
fn the_last_deletion_is_found_in_the_backup() {
    let store = BackupStore::new();
    let (cluster, flags) = (Fixture::of(store.member(&[])).with_shop(), store.flags().join(" "));
    // First the compaction is in the middle of the deletion, then after it.
    for later_writes in [0, 2] {
        cluster.object("configmaps/shop/a", json!({ "data": later_writes }));
        let before = cluster.delete_shop();
        if later_writes > 0 {
            cluster.store("other", "");
            cluster.remove("other");
        }
        wait_for_metric(&cluster.server, "revision", cluster.revision());
        cluster.ctl(&format!("compaction {}", cluster.revision() - 1));
        cluster.expect(&format!("{UNDO} --no-backup"), 1, &["compacted", "--backup-url"]);
        cluster.expect(UNDO, 0, &["the members' backup", "--backup-key-file="]);
        assert_eq!(paste(&cluster.ctl(&format!("{UNDO} {flags}"))).1, 0);
        assert_eq!(cluster.keys(0), before);
    }
}

#[test]
fn a_snapshot_from_before_or_after_the_deletion_gives_the_namespace() {
    let (cluster, dir) = (Fixture::start(&[]).with_shop(), harness::test_support::memory_dir());
    let dir = dir.path().display();
    cluster.ctl(&format!("snapshot save {dir}/before"));
    let before = cluster.delete_shop();
    cluster.ctl(&format!("snapshot save {dir}/after"));
    cluster.ctl(&format!("compaction {}", cluster.revision()));
    cluster.expect(&format!("{UNDO} --snapshot {dir}/before"), 0, &["to revision 5 "]);
    assert_eq!(paste(&cluster.ctl(&format!("{UNDO} --snapshot {dir}/after"))).1, 0);
    assert_eq!(cluster.keys(0), before);
}

#[test]
fn a_fully_encrypted_namespace_needs_its_revision_and_is_ordered_by_resource() {
    let cluster = Fixture::start(&[]);
    let custom = ["x.io/trees/shop/a", "x.io/leaves/shop/a"];
    let paths =
        [&custom[..], &["deployments/shop/a", "replicasets/shop/a", "pods/shop/a", NAMESPACE]].concat();
    paths.iter().for_each(|path| cluster.store(path, "k8s:enc:kms:v2:one:x"));
    paths.iter().for_each(|path| cluster.remove(path));
    cluster.expect(UNDO, 1, &["encrypted", "--to-revision"]);
    cluster.expect(&format!("{UNDO} --to-revision 7 --yes"), INCOMPLETE, &["unchecked pods: encrypted"]);
    assert_eq!(cluster.written_after(13), paths);
}

/// A run that has written the Deployment, and blocks on its output before it reaches the Namespace.
fn halfway() -> (Fixture, Keys, Running) {
    let cluster = Fixture::start(&[]).with_shop();
    cluster.fill(&format!("/registry/configmaps/shop/{}", "a".repeat(4000)), 0..20, "k8s:enc:kms:v2:one:");
    let before = cluster.delete_shop();
    let mut running = cluster.begin(UNDO);
    while running.next().unwrap()["object"] != "pods/web-1-a" {}
    (cluster, before, running)
}

#[test]
fn a_namespace_that_is_created_during_the_undo_stops_it() {
    let (cluster, _, running) = halfway();
    cluster.object(NAMESPACE, json!({ "metadata": { "uid": "new" } }));
    cluster.remove("pods/shop/web-1-a");
    let revision = cluster.revision();
    assert_eq!((running.finish().1, cluster.revision()), (1, revision));
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn an_interrupted_undo_is_continued() {
        let (cluster, before, mut running) = halfway();
        running.child.kill().unwrap();
        running.child.wait().unwrap();
        let output = pasted(running.read[0]["plan"]["command"].as_str().unwrap()).output().unwrap();
        assert_eq!((output.status.code(), cluster.keys(0)), (Some(0), before));
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn what_a_controller_deletes_during_the_undo_is_written_again_before_the_namespace() {
        let (cluster, before, running) = halfway();
        cluster.remove("replicasets/shop/web-1");
        cluster.terminate("pods/shop/web-1-a");
        assert_eq!((running.finish().1, cluster.keys(0)), (0, before));
        assert_eq!(cluster.written_after(cluster.revision() - 1), [NAMESPACE]);
    }
}
