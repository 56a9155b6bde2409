//! What exit code 0 means: needed objects come back first, other deleted ones are listed, and all could be read.

use super::*;

const DATABASE: &str = "x.io/databases/shop/pg";
const SET: &str = "statefulsets/shop/db";
const CLAIM: &str = "persistentvolumeclaims/shop/data-db-0";

impl Fixture {
    /// An object that is a deletion of its own however fast the test runs, because it has its own Helm release.
    fn separate(&self, path: &str, spec: Value) {
        let annotations =
            json!({ "meta.helm.sh/release-name": path, "meta.helm.sh/release-namespace": "shop" });
        let metadata = json!({ "name": path.rsplit('/').next(), "annotations": annotations });
        self.object(path, json!({ "metadata": metadata, "spec": spec }));
    }

    fn with_database(self) -> Fixture {
        self.separate("persistentvolumes/full", json!({ "persistentVolumeReclaimPolicy": "Retain" }));
        self.separate(CLAIM, json!({ "volumeName": "full" }));
        self.separate("secrets/shop/login", json!({}));
        let templates = json!([{ "metadata": { "name": "data" } }]);
        self.separate(SET, json!({ "volumeClaimTemplates": templates, "secretRef": { "name": "login" } }));
        self
    }

    fn remove_all(&self, paths: &[&str]) {
        paths.iter().for_each(|path| self.remove(path));
    }

    #[track_caller]
    fn apply(&self, title: &str, code: i32, parts: &[&str]) -> String {
        self.expect(&format!("{} --yes", self.undo_of(title)), code, parts)
    }
}

#[test]
fn needed_objects_come_back_first_and_the_others_are_listed() {
    let cluster = Fixture::start(&[]).with_database();
    let (before, other) = (cluster.keys(0), "persistentvolumeclaims/shop/data-db-other-0");
    cluster.separate(other, json!({}));
    cluster.owned("pods/other/a", "ReplicaSet", "replicasets/other/a");
    cluster.remove_all(&["secrets/shop/login", SET, CLAIM, "persistentvolumes/full", other, "pods/other/a"]);
    let (undo, deleted) = (cluster.undo_of("statefulsets/db"), cluster.revision());
    cluster.expect("deleted", 0, &["Left out 1 routine deletions: 1 pods"]);
    let parts =
        ["refers to persistentvolumeclaims/data-db-0, which is missing", "left_out  persistentvolumes/full"];
    cluster.expect(&format!("{undo} --exclude persistentvolumeclaims"), INCOMPLETE, &parts);
    let parts = [
        "data-db-0: statefulsets/db needs it",
        "left_out  other/pods/a",
        "Also deleted: shop/persistentvolumeclaims/data-db-other-0",
        "2 left out",
    ];
    assert_eq!((paste(&cluster.expect(&undo, 0, &parts)).1, cluster.keys(0)), (0, before));
    assert_eq!(cluster.written_after(deleted), ["persistentvolumes/full", CLAIM, "secrets/shop/login", SET]);
    cluster.apply("claims/data-db-0", 0, &["nothing to write"]);
}

#[test]
fn a_statefulset_never_comes_back_on_another_claim() {
    let cluster = Fixture::start(&[]).with_database();
    let before = cluster.keys(0);
    cluster.remove(SET);
    let plan = cluster.ctl(&cluster.undo_of("statefulsets/db"));
    cluster.remove(CLAIM);
    assert_eq!(paste(&plan).1, 1);
    cluster.object(CLAIM, json!({ "metadata": { "uid": "empty" } }));
    cluster.apply("statefulsets/db", 1, &["would run without the data", "Nothing was changed"]);
    cluster.remove(CLAIM);
    cluster.apply("statefulsets/db", 0, &[]);
    assert_eq!(cluster.keys(0), before);
}

#[test]
fn objects_that_need_each_other_come_back_with_their_definition_and_dependents() {
    let cluster = Fixture::start(&[]);
    let paths = [
        "x.io/widgets/shop/a",
        "x.io/widgets/shop/b",
        "secrets/shop/of-b",
        "apiextensions.k8s.io/customresourcedefinitions/widgets.x.io",
    ];
    cluster.separate(paths[0], json!({ "peerWidgetName": "b" }));
    cluster.separate(paths[1], json!({ "peer": { "kind": "Widget", "name": "a" } }));
    cluster.owned(paths[2], "Widget", paths[1]);
    cluster.separate(paths[3], json!({}));
    let before = cluster.keys(0);
    cluster.remove_all(&paths);
    cluster.apply("widgets.x.io/a", 0, &["secrets/of-b: it was deleted with widgets.x.io/b"]);
    assert_eq!(cluster.keys(0), before);
}

#[test]
fn a_rejection_has_the_order_that_works_and_a_node_brings_its_pods() {
    let cluster = Fixture::start(&[]);
    cluster.separate("minions/n", json!({}));
    cluster.separate("pods/shop/early", json!({ "nodeName": "n" }));
    cluster.separate("pods/shop/late", json!({ "nodeName": "n" }));
    cluster.object(NAMESPACE, json!({}));
    let before = cluster.keys(0);
    cluster.remove_all(&["pods/shop/early", "minions/n"]);
    cluster.object("pods/shop/late", json!({ "spec": { "nodeName": "n" }, "status": { "phase": "Failed" } }));
    cluster.remove("pods/shop/late");
    let follow = |title: &str, reason: &str| {
        for command in
            cluster.apply(title, 1, &[reason]).lines().filter(|line| line.starts_with("  gravenctl"))
        {
            let output = pasted(&format!("{} --yes", command.trim())).output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
        assert_eq!(cluster.keys(0), before);
    };
    follow("pods/early", "its node n was deleted");
    cluster.remove_all(&["minions/n", "pods/shop/early", "pods/shop/late"]);
    cluster.delete_shop();
    follow("nodes/n", "its namespace shop was deleted");
}

#[test]
fn a_scaled_down_claim_loses_its_owner_and_an_orphan_gets_it_back() {
    let cluster = Fixture::start(&[]).with_shop();
    let before = cluster.keys(0);
    cluster.terminate("deployments/shop/web");
    cluster.object("replicasets/shop/web-1", json!({}));
    cluster.remove("deployments/shop/web");
    cluster.apply("deployments/web", 0, &["replicasets/web-1: it gets its owner back"]);
    assert_eq!(cluster.keys(0), before);
    cluster.owned(CLAIM, "Pod", "pods/shop/db-0");
    cluster.remove(CLAIM);
    cluster.apply("data-db-0", 0, &["scale StatefulSet db up again"]);
    assert_eq!(cluster.read(CLAIM)["metadata"], json!({ "uid": CLAIM }));
}

#[test]
fn an_orphan_that_was_deleted_later_comes_back_with_its_owner() {
    let (cluster, orphan) = (Fixture::start(&[]).with_shop(), "replicasets/shop/web-1");
    let before = cluster.keys(0);
    cluster.terminate("deployments/shop/web");
    cluster.separate(orphan, json!({}));
    cluster.remove_all(&["deployments/shop/web", orphan]);
    cluster.apply("deployments/web", 0, &["replicasets/web-1: its owner may create it anew"]);
    assert_eq!(cluster.keys(0), before);
}

#[test]
fn the_rest_of_an_overlapping_deletion_is_left_out_also_from_the_backup() {
    let store = BackupStore::new();
    let (cluster, paths) =
        (Fixture::of(store.member(&[])).with_shop(), ["secrets/shop/a", "secrets/other/a"]);
    let annotations = json!({ "meta.helm.sh/release-name": "app", "meta.helm.sh/release-namespace": "shop" });
    cluster.object("namespaces/other", json!({}));
    paths.iter().for_each(|path| cluster.object(path, json!({ "metadata": { "annotations": annotations } })));
    cluster.terminate("namespaces/other");
    cluster.remove_all(&[paths[0], paths[1], "namespaces/other"]);
    cluster.expect(&cluster.undo_of("shop/secrets/a"), 0, &["1 secrets", "left_out  other/secrets/a"]);
    wait_for_metric(&cluster.server, "revision", cluster.revision());
    cluster.ctl(&format!("compaction {}", cluster.revision()));
    cluster.apply("shop/secrets/a", 0, &["1 created", "left_out  other/secrets/a"]);
}

#[test]
fn a_plan_reads_the_history_once() {
    let cluster = Fixture::start(&[]).with_database();
    cluster.remove(SET);
    let undo = cluster.undo_of("statefulsets/db");
    let series = ["grpc_server_started_total", "grpc_method=\"Watch\""];
    let watches =
        || harness::test_support::MetricsPage::get(cluster.server.endpoint()).unwrap().sum(&series) as u64;
    let before = watches();
    cluster.ctl(&undo);
    assert_eq!(watches() - before, 1);
}

#[test]
fn an_encrypted_secret_that_a_custom_resource_may_own_is_unchecked_until_it_is_back() {
    let cluster = Fixture::start(&[]);
    let secrets = ["secrets/shop/login", "secrets/other/unrelated"];
    cluster.separate(DATABASE, json!({}));
    secrets.iter().for_each(|path| cluster.store(path, "k8s:enc:kms:v2:one:x"));
    cluster.remove_all(&[secrets[0], secrets[1], DATABASE]);
    cluster.apply("x.io/pg", INCOMPLETE, &["secrets/login is left out, but databases.x.io/pg may own it"]);
    cluster.apply("secrets/login", 0, &[]);
    cluster.apply("x.io/pg", 0, &["left_out  other/secrets/unrelated"]);
}

#[test]
fn an_api_service_is_not_a_custom_resource() {
    let cluster = Fixture::start(&[]);
    let paths = ["secrets/shop/login", "apiregistration.k8s.io/apiservices/v1.metrics"];
    cluster.store(paths[0], "k8s:enc:kms:v2:one:x");
    cluster.separate(paths[1], json!({}));
    cluster.remove_all(&paths);
    cluster.apply("v1.metrics", 0, &["left_out  shop/secrets/login"]);
}

#[test]
fn what_a_custom_resource_owns_comes_back_even_if_it_was_deleted_first() {
    let cluster = Fixture::start(&[]);
    let (first, secret, job) = ("configmaps/shop/first", "secrets/shop/login", "jobs/shop/done");
    let annotations = json!({ "meta.helm.sh/release-name": "app", "meta.helm.sh/release-namespace": "shop" });
    for path in [first, DATABASE] {
        cluster.object(path, json!({ "metadata": { "annotations": annotations } }));
    }
    let owners = json!([{ "name": "pg", "uid": DATABASE, "controller": true }]);
    let create = |path| cluster.object(path, json!({ "metadata": { "ownerReferences": owners } }));
    [CLAIM, secret].into_iter().for_each(create);
    let before = cluster.keys(0);
    create(job);
    cluster.remove_all(&[job, CLAIM, first, secret, DATABASE]);
    cluster.apply("x.io/pg", 0, &["data-db-0: databases.x.io/pg needs it", "left_out  shop/jobs/done"]);
    assert_eq!(cluster.keys(0), before);
}

#[test]
fn a_namespace_does_not_come_back_empty_with_its_owner() {
    let (cluster, tenant) = (Fixture::start(&[]).with_shop(), "x.io/tenants/team");
    cluster.separate(tenant, json!({}));
    cluster.owned(NAMESPACE, "Tenant", tenant);
    let before = cluster.keys(0);
    cluster.remove(tenant);
    cluster.delete_shop();
    cluster.apply("x.io/team", INCOMPLETE, &["namespaces/shop is left out, but tenants.x.io/team owns it"]);
    cluster.apply("namespace shop", 0, &[]);
    assert_eq!(cluster.keys(0), before);
}

#[test]
fn objects_that_were_deleted_in_the_store_come_back_with_their_dependents() {
    let cluster = Fixture::start(&[]).with_shop();
    cluster.object("deployments/shop/api", json!({}));
    let before = cluster.keys(0);
    cluster.ctl("del /registry/deployments/ --prefix");
    cluster.remove_all(&["replicasets/shop/web-1", "pods/shop/web-1-a"]);
    cluster.apply("4  keys below", 0, &["4 created"]);
    cluster.ctl("del /registry/ --prefix");
    cluster.apply("5  keys below", INCOMPLETE, &["not checked"]);
    assert_eq!(cluster.keys(0), before);
}

#[test]
fn an_encrypted_secret_that_may_be_terminating_is_unchecked_and_the_advice_works() {
    let (cluster, secret) = (Fixture::start(&[]), "secrets/shop/login");
    cluster.store(secret, "k8s:enc:kms:v2:one:active");
    let before = cluster.keys(0);
    cluster.store(secret, "k8s:enc:kms:v2:one:terminating");
    cluster.remove(secret);
    let text = cluster.apply("secrets/login", INCOMPLETE, &["unchecked secrets/login"]);
    assert!(!text.contains("is back"), "{text}");
    let command = text.split('`').nth(1).unwrap();
    cluster.ctl(&format!("{command} --yes"));
    cluster.expect(text.split('`').nth(3).unwrap(), 0, &["updated"]);
    assert_eq!(cluster.keys(0), before);
}

#[test]
fn compacted_history_is_unchecked() {
    let cluster = Fixture::start(&[]).with_database();
    cluster.remove("secrets/shop/login");
    cluster.store("later", "");
    cluster.remove(SET);
    let undo = cluster.undo_of("statefulsets/db");
    cluster.ctl(&format!("compaction {}", cluster.revision() - 1));
    let parts = ["unchecked the history", "unchecked statefulsets/db refers to secrets/login"];
    cluster.expect(&format!("{undo} --yes"), INCOMPLETE, &parts);
}

#[test]
fn an_emptied_namespace_gets_its_old_claim_and_not_the_replacement() {
    let cluster = Fixture::start(&[]).with_shop().with_database();
    let before = cluster.keys(0);
    cluster.remove_all(&["secrets/shop/login", CLAIM]);
    cluster.object(CLAIM, json!({ "metadata": { "uid": "empty" } }));
    cluster.delete_shop();
    cluster.ctl(&format!("{UNDO} --yes"));
    assert_eq!(cluster.keys(0), before);
}

#[test]
fn a_needed_secret_that_was_replaced_is_lost() {
    let (cluster, secret) = (Fixture::start(&[]).with_database(), "secrets/shop/login");
    cluster.remove_all(&[SET, secret]);
    cluster.store(secret, "k8s:enc:kms:v2:one:another password");
    cluster.apply("statefulsets/db", INCOMPLETE, &["lost      secrets/login: another object has its name"]);
}

#[test]
fn a_claim_that_was_deleted_before_its_statefulset_is_not_mistaken_for_its_replacement() {
    let cluster = Fixture::start(&[]).with_database();
    let before = cluster.keys(0);
    cluster.remove_all(&[CLAIM, SET]);
    cluster.object(CLAIM, json!({ "metadata": { "uid": "empty" } }));
    cluster.apply("statefulsets/db", 1, &["would run without the data"]);
    cluster.remove(CLAIM);
    cluster.apply("statefulsets/db", 0, &[]);
    assert_eq!(cluster.keys(0), before);
}

#[test]
fn the_advice_for_a_replaced_default_service_account_works() {
    let cluster = Fixture::start(&[]);
    let paths = ["configmaps/shop/kube-root-ca.crt", "serviceaccounts/shop/default"];
    paths.iter().for_each(|path| cluster.separate(path, json!({})));
    cluster.remove_all(&paths);
    paths.iter().for_each(|path| cluster.object(path, json!({ "metadata": { "uid": "new" } })));
    cluster.apply("kube-root-ca.crt", 0, &["recreated configmaps/kube-root-ca.crt"]);
    let text = cluster.apply("serviceaccounts/default", INCOMPLETE, &["Overwrite it"]);
    cluster.ctl(&format!("{} --yes", text.split('`').nth(1).unwrap()));
    assert_eq!(cluster.read(paths[1])["metadata"]["uid"], paths[1]);
}

#[test]
fn the_advice_for_a_replaced_claim_works() {
    let (cluster, pod) = (Fixture::start(&[]).with_database(), "pods/shop/db-0");
    let old = cluster.read(CLAIM);
    cluster.remove(CLAIM);
    let undo = format!("{} --yes", cluster.undo_of("data-db-0"));
    cluster.object(CLAIM, json!({ "metadata": { "uid": "empty" } }));
    cluster.object(pod, json!({ "spec": { "claimName": "data-db-0" } }));
    cluster.expect(&undo, INCOMPLETE, &["delete it with its pods", "--cascade=orphan"]);
    cluster.remove_all(&[SET, pod, CLAIM]);
    cluster.expect(&undo, 0, &["1 created", "left_out  shop/statefulsets/db"]);
    assert_eq!(cluster.read(CLAIM), old);
}

/// Its child is deleted first, which looks routine.
fn with_encrypted_owner_of_deleted_child() -> Fixture {
    let cluster = Fixture::start(&[]).with_shop();
    cluster.store(DATABASE, "k8s:enc:kms:v2:one:first");
    let owners = json!([{ "kind": "Database", "name": "pg", "uid": "unreadable", "controller": true }]);
    cluster.object("secrets/shop/login", json!({ "metadata": { "ownerReferences": owners } }));
    cluster.remove("secrets/shop/login");
    cluster
}

#[test]
fn no_run_vouches_for_an_encrypted_custom_resource_with_a_readable_child() {
    let cluster = with_encrypted_owner_of_deleted_child();
    cluster.remove(DATABASE);
    let parts = ["left_out  shop/secrets/login", "unchecked databases.x.io: encrypted"];
    let plan = cluster.expect(&cluster.undo_of("x.io/pg"), INCOMPLETE, &parts);
    assert_eq!([paste(&plan).1, paste(&plan).1], [INCOMPLETE; 2]);
    cluster.apply("x.io/pg", INCOMPLETE, &parts);
    cluster.store(DATABASE, "k8s:enc:kms:v2:one:updated by its operator");
    assert_eq!(paste(&plan).1, INCOMPLETE);
    cluster.apply("x.io/pg", INCOMPLETE, &[]);
}

#[test]
fn an_encrypted_custom_resource_stays_unchecked_after_it_has_changed_in_a_restored_namespace() {
    let cluster = with_encrypted_owner_of_deleted_child();
    cluster.delete_shop();
    let plan = cluster.expect(UNDO, INCOMPLETE, &["left_out  shop/secrets/login"]);
    assert_eq!([paste(&plan).1, paste(&plan).1], [INCOMPLETE; 2]);
    cluster.store(DATABASE, "k8s:enc:kms:v2:one:updated by its operator");
    let (text, code) = paste(&plan);
    assert!(code == INCOMPLETE && text.contains("unchecked databases.x.io: encrypted"), "{text}");
}

#[test]
fn newer_objects_beyond_the_memory_limit_are_listed_and_never_written() {
    let cluster = Fixture::start(&[]);
    let [older, newer, child, back] =
        ["configmaps/shop/older", "secrets/shop/newer", "secrets/shop/child", "secrets/other/back"];
    cluster.separate(older, json!({}));
    cluster.separate(SET, json!({ "configMapName": "older", "secretName": "newer" }));
    cluster.remove(SET);
    let undo = format!("{} --yes", cluster.undo_of("statefulsets/db"));
    let large = format!("k8s:enc:kms:v2:one:{}", "x".repeat(1 << 20));
    let owner = "secrets/shop/owner";
    cluster.separate(owner, json!({}));
    cluster.owned(older, "Secret", owner);
    cluster.separate(newer, json!({}));
    cluster.owned(child, "ConfigMap", older);
    let before = [older, newer].map(|path| cluster.read(path));
    for _ in 0..17 {
        cluster.store(back, large.clone());
        cluster.remove(back);
    }
    cluster.store(back, large);
    cluster.remove_all(&[older, child, newer, owner]);
    let parts = [
        "2 created",
        "3 left out",
        "older refers to secrets/owner, which is missing",
        "secrets/newer, which is missing",
        "Also deleted: shop/secrets/newer",
    ];
    cluster.expect(&undo, INCOMPLETE, &parts);
    cluster.apply("secrets/newer", 0, &["1 created"]);
    cluster.apply("secrets/owner", 0, &["1 created"]);
    cluster.expect(&undo, 0, &["1 left out", "left_out  shop/secrets/child"]);
    assert_eq!([older, newer].map(|path| cluster.read(path)), before);
}

#[test]
fn names_with_control_characters_stay_on_one_line() {
    let (cluster, odd) = (Fixture::start(&[]).with_database(), "secrets/shop/begin\n\u{1b}end");
    cluster.separate(odd, json!({}));
    cluster.remove_all(&[SET, odd]);
    for text in [cluster.ctl("deleted"), cluster.apply("statefulsets/db", 0, &[])] {
        let rests = Vec::from_iter(text.lines().filter_map(|line| Some(line.split_once("/begin")?.1)));
        assert!(!rests.is_empty() && rests.iter().all(|rest| rest.contains("end")), "{text}");
        assert!(!text.contains('\u{1b}'), "{text}");
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn an_optional_reference_does_not_bring_back_what_was_revoked_earlier() {
        let cluster = Fixture::start(&[]);
        let revoked = ["serviceaccounts/shop/former", "secrets/shop/token", "secrets/shop/leaked"];
        let spec = json!({
            "subjects": [{ "kind": "ServiceAccount", "name": "former" }],
            "secrets": [{ "name": "token" }],
            "imagePullSecrets": [{ "name": "pull" }],
        });
        cluster.separate("x.io/widgets/shop/a", spec);
        cluster.separate("replicasets/shop/old", json!({ "replicas": 0, "secretName": "leaked" }));
        cluster.separate("secrets/shop/pull", json!({}));
        let before = cluster.keys(0);
        revoked.iter().for_each(|path| cluster.separate(path, json!({})));
        cluster.remove_all(&revoked);
        cluster.remove("secrets/shop/pull");
        // The age of the deletions is the input.
        std::thread::sleep(std::time::Duration::from_secs(70));
        cluster.remove_all(&["x.io/widgets/shop/a", "replicasets/shop/old"]);
        cluster.apply("widgets.x.io/a", 0, &["left_out  shop/serviceaccounts/former"]);
        cluster.apply("replicasets/old", 0, &["left_out  shop/secrets/leaked"]);
        assert_eq!(cluster.keys(0), before);
    }
}
