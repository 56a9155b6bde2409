//! Bad input and unsafe undos, which must change nothing.

use super::*;

#[track_caller]
fn assert_rejected(cluster: &Fixture, flags: &str, code: i32, reason: &str) {
    let revision = cluster.revision();
    cluster.expect(format!("{UNDO} --yes {flags}").trim_end(), code, &[reason]);
    assert_eq!(cluster.revision(), revision);
}

#[test]
fn bad_input_changes_nothing() {
    let cluster = Fixture::start(&[]).with_shop();
    cluster.delete_shop();
    for (flags, code, reason) in [
        ("/registry/", 128, "one prefix"),
        ("--namespace=", 128, "not a name"),
        ("--namespace shop/\x1b", 128, "shop/\\x1b"),
        ("--pause -1s", 128, "negative"),
        ("--expired-leases detach", 128, "cannot be used"),
        ("--namespace sho", 1, "no deletion of namespace sho"),
        ("--registry-prefix /other", 1, "no deletion"),
        ("--to-revision 1", 1, "did not exist"),
        ("--to-revision 6", 1, "already being deleted"),
        ("--exclude pod", 1, "had deployments, namespaces, pods, replicasets"),
        ("--exclude namespaces", 1, "cannot be restored"),
        ("--expect-cluster 1", 1, "another cluster"),
    ] {
        assert_rejected(&cluster, flags, code, reason);
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_retired_encryption_key_needs_a_confirmation() {
        let cluster = Fixture::start(&[]).with_shop();
        cluster.store("secrets/shop/a", "k8s:enc:aescbc:v1:old:x");
        cluster.store("secrets/other/b", "k8s:enc:aescbc:v1:old:y");
        cluster.delete_shop();
        cluster.store("secrets/other/a", "k8s:enc:aescbc:v1:new:x");
        cluster.ctl(UNDO);
        cluster.store("secrets/other/b", "k8s:enc:aescbc:v1:new:y");
        assert_rejected(&cluster, "", 1, "aescbc:v1:old");
        cluster.ctl(&format!("{UNDO} --exclude secrets"));
        cluster.ctl(&format!("{UNDO} --trust-encryption-keys --yes"));
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_namespace_that_exists_is_replaced_only_while_terminating_without_controllers() {
        let cluster = Fixture::start(&[]).with_shop();
        let before = cluster.keys(0);
        assert_rejected(&cluster, "", 1, "shop exists");
        cluster.terminate(NAMESPACE);
        cluster.terminate("pods/shop/web-1-a");
        cluster.remove("deployments/shop/web");
        assert_rejected(&cluster, "", 1, "still being deleted");
        cluster.expect(
            &format!("{UNDO} --yes --controllers-stopped"),
            0,
            &["1 created", "2 replaced", "1 present"],
        );
        assert_eq!(cluster.keys(0), before);
        assert_rejected(&cluster, "", 1, "already restored");
        cluster.delete_shop();
        assert_rejected(&cluster, "--to-revision 5 --as-of 8", 1, "deleted again");
        cluster.object(NAMESPACE, json!({ "metadata": { "uid": "new" } }));
        assert_rejected(&cluster, "", 1, "created again");
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn owners_that_would_let_controllers_delete_or_duplicate_are_rejected() {
        let cluster = Fixture::start(&[]).with_shop();
        let labels = json!({ "kube-aggregator.kubernetes.io/automanaged": "onstart" });
        cluster.object("apiregistration.k8s.io/apiservices/v1.", json!({ "metadata": { "labels": labels } }));
        cluster.owned(NAMESPACE, "Tenant", "tenants/a");
        cluster.owned("deployments/shop/web", "Namespace", NAMESPACE);
        cluster.delete_shop();
        assert_rejected(&cluster, "", 1, "its owner Tenant a was deleted");
        cluster.object("tenants/a", json!({}));
        assert_rejected(&cluster, "", 1, "owns the controller of pods/web-1-a");
        cluster.expect(&format!("{UNDO} --exclude pods --yes"), 0, &["3 created"]);
    }
}
