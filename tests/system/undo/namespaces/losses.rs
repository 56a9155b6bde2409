//! The objects that are left out, and the reasons that the undo gives.

use super::*;

#[test]
fn volumes_are_reported_and_never_written() {
    let cluster = Fixture::start(&[]).with_shop();
    for (name, policy) in [("kept", "Retain"), ("gone", "Delete"), ("going", "Delete"), ("taken", "Retain")] {
        let claim = format!("persistentvolumeclaims/shop/{name}");
        cluster.object(&claim, json!({ "spec": { "volumeName": name } }));
        let spec = json!({ "claimRef": { "uid": claim }, "persistentVolumeReclaimPolicy": policy });
        cluster.object(
            &format!("persistentvolumes/{name}"),
            json!({ "spec": spec, "status": { "phase": "Released" } }),
        );
    }
    cluster.delete_shop();
    cluster.remove("persistentvolumes/gone");
    let claim = json!({ "uid": "other", "namespace": "other", "name": "\x1b[2J" });
    cluster.object("persistentvolumes/taken", json!({ "spec": { "claimRef": claim } }));
    let deleted = cluster.revision();
    let parts =
        ["gone was reclaimed", "going is being reclaimed", "claim other/\\x1b[2J now", "3 lost", "8 created"];
    cluster.expect(&format!("{UNDO} --yes"), INCOMPLETE, &parts);
    assert_eq!(cluster.revision(), deleted + 8);
}

#[test]
fn objects_without_their_definition_or_node_are_lost_with_their_dependents() {
    let cluster = Fixture::start(&[]).with_shop();
    let definition = |plural| format!("apiextensions.k8s.io/customresourcedefinitions/{plural}.example.com");
    for plural in ["widgets", "gadgets"] {
        cluster.object(&definition(plural), json!({ "spec": { "versions": [{ "name": "v2" }] } }));
        cluster.object(&format!("example.com/{plural}/shop/a"), json!({}));
    }
    cluster.owned("secrets/shop/a", "Widget", "example.com/widgets/shop/a");
    cluster.object("minions/n1", json!({}));
    cluster.object("pods/shop/b", json!({ "spec": { "nodeName": "n1" } }));
    cluster.delete_shop();
    cluster.remove(&definition("widgets"));
    cluster.remove("minions/n1");
    let parts = [
        "widgets.example.com/a: its CustomResourceDefinition widgets.example.com was deleted",
        "gadgets.example.com/a: its CustomResourceDefinition no longer has version v1",
        "secrets/a: its owner widgets.example.com/a is left out",
        "pods/b: its node n1 was deleted",
        "4 created",
    ];
    cluster.expect(
        &format!("{UNDO} --yes --exclude /registry/{}", definition("widgets")),
        INCOMPLETE,
        &parts,
    );
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_service_is_restored_with_its_allocations_unless_one_was_reused() {
        let cluster = Fixture::start(&[]).with_shop();
        let service = |namespace: &str, name: &str, ip: &str, port: u16| {
            let spec = json!({ "clusterIPs": [ip], "ports": [{ "nodePort": port }] });
            cluster.object(&format!("services/specs/{namespace}/{name}"), json!({ "spec": spec }));
            cluster.object(&format!("services/endpoints/{namespace}/{name}"), json!({}));
            let spec = json!({ "parentRef": { "namespace": namespace, "name": name } });
            cluster.object(&format!("ipaddresses/{ip}"), json!({ "spec": spec }));
        };
        service("shop", "a", "10.0.0.1", 30_001);
        service("shop", "b", "10.0.0.2", 30_002);
        service("shop", "c", "10.0.0.3", 30_003);
        cluster.delete_shop();
        cluster.ctl("del /registry/ipaddresses/ --prefix");
        service("other", "x", "10.0.0.1", 30_002);
        let bitmap = |bits: char| format!("k8s\0\x12\x10\x12\x0b30000-32767\x1a\x01{bits}");
        cluster.store("ranges/servicenodeports", bitmap('\x04'));
        let deleted = cluster.revision();
        let parts = [
            "services/a: its address 10.0.0.1 belongs to Service other/x now",
            "services/b: its node port 30002 belongs to Service other/x now",
            "3 excluded",
        ];
        cluster.expect(&format!("{UNDO} --yes --exclude deployments/web"), INCOMPLETE, &parts);
        assert_eq!(
            cluster.written_after(deleted),
            [
                "ranges/servicenodeports",
                "services/specs/shop/c",
                "ipaddresses/10.0.0.3",
                "services/endpoints/shop/c",
                NAMESPACE
            ]
        );
        assert_eq!(cluster.keys(0)[&b"/registry/ranges/servicenodeports"[..]].0, bitmap('\x0c'));
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn events_keep_their_leases_and_what_would_be_gone_anyway_is_no_loss() {
        let cluster = Fixture::start(&[]).with_shop();
        cluster.ctl(&format!("put /registry/events/shop/new x --lease {}", cluster.grant()));
        cluster.owned("configmaps/shop/cycle", "ConfigMap", "configmaps/shop/cycle");
        let (expected, lease) = (cluster.keys(0), cluster.grant());
        cluster.ctl(&format!("put /registry/events/shop/old x --lease {lease}"));
        cluster.terminate("jobs/shop/old");
        cluster.owned("pods/shop/old-a", "Job", "jobs/shop/old");
        cluster.delete_shop();
        cluster.ctl(&format!("lease revoke {lease}"));
        cluster.expect(&format!("{UNDO} --yes"), 0, &["3 obsolete"]);
        assert_eq!(cluster.keys(0), expected);
    }
}
