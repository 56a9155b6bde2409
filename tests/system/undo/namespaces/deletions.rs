//! `deleted` and `undo --deletion`.

use super::*;

const CLAIM: &str = "persistentvolumeclaims/shop/data";
const DEFINITION: &str = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
const SHOP: [&str; 3] = ["deployments/shop/web", "replicasets/shop/web-1", "pods/shop/web-1-a"];

impl Fixture {
    /// The command for the newest deletion with this title.
    #[track_caller]
    pub(super) fn undo_of(&self, title: &str) -> String {
        let list = self.ctl("deleted");
        let line = list.lines().rfind(|line| line.contains(title)).unwrap_or_else(|| panic!("{list}"));
        format!("undo --deletion {} --pause 0s", line.split(' ').next().unwrap())
    }

    pub(super) fn read(&self, path: &str) -> Value {
        serde_json::from_slice(&self.keys(0)[format!("/registry/{path}").as_bytes()].0).unwrap()
    }
}

#[test]
fn pods_that_were_deleted_before_their_owner_are_listed_also_from_the_backup() {
    let store = BackupStore::new();
    let cluster = Fixture::of(store.member(&[])).with_shop();
    cluster.owned("pods/shop/unrelated", "ReplicaSet", "replicasets/shop/other");
    cluster.owned("pods/shop/between", "ReplicaSet", SHOP[1]);
    let metadata = json!({ "deletionTimestamp": "2026-01-31T14:05:00Z", "ownerReferences": [{ "name": "web-1", "uid": SHOP[1], "controller": true }] });
    cluster.object("pods/shop/stopping", json!({ "metadata": metadata }));
    for path in ["pods/shop/unrelated", SHOP[2], SHOP[0], "pods/shop/between", SHOP[1], "pods/shop/stopping"]
    {
        cluster.remove(path);
    }
    cluster.store("later", "");
    let undo = cluster.undo_of("shop/deployments/web");
    let parts =
        ["pods/web-1-a: it was deleted before its owner", "pods/between", "pods/stopping", "3 recreated"];
    cluster.expect(&undo, 0, &parts);
    wait_for_metric(&cluster.server, "revision", cluster.revision());
    cluster.ctl(&format!("compaction {}", cluster.revision()));
    cluster.expect(&format!("{undo} --yes"), 0, &parts);
}

#[test]
fn a_definition_comes_back_first_from_before_its_deletion_began_also_from_the_members_backup() {
    let store = BackupStore::new();
    let (cluster, widget) = (Fixture::of(store.member(&[])), "example.com/widgets/shop/blue");
    [DEFINITION, widget].iter().for_each(|path| cluster.object(path, json!({})));
    let before = cluster.keys(0);
    cluster.terminate(DEFINITION);
    let undo = cluster.undo_of("crd/widgets.example.com");
    cluster.expect(&undo, 1, &["still being deleted"]);
    [widget, DEFINITION].iter().for_each(|path| cluster.remove(path));
    // Its last state has a deletionTimestamp.
    let wrong = format!("undo /registry/{DEFINITION} --exact --to-revision 5");
    for line in [format!("{wrong} --yes"), wrong] {
        cluster.expect(&line, INCOMPLETE, &["terminating", "`deleted`"]);
    }
    wait_for_metric(&cluster.server, "revision", 6);
    cluster.ctl("compaction 5");
    cluster.expect("deleted --no-backup --since 1", INCOMPLETE, &["compacted", "began before"]);
    cluster.expect(&format!("{undo} --no-backup"), 1, &["compacted"]);
    assert_eq!(cluster.undo_of("2  crd/widgets.example.com"), undo);
    assert_eq!((paste(&cluster.ctl(&undo)).1, cluster.keys(0)), (0, before));
    assert_eq!(cluster.written_after(6), [DEFINITION, widget]);
    // As after an interruption between the two.
    cluster.remove(widget);
    cluster.expect(&format!("{undo} --yes"), 0, &["1 created", "1 present"]);
}

#[test]
fn a_claim_in_use_is_never_removed_and_its_volume_is_saved_first() {
    let cluster = Fixture::start(&[]).with_shop();
    let claim = json!({ "uid": CLAIM, "namespace": "shop", "name": "data" });
    let spec = json!({ "claimRef": claim, "persistentVolumeReclaimPolicy": "Delete" });
    cluster.object("persistentvolumes/pv-1", json!({ "spec": spec }));
    cluster.object(CLAIM, json!({}));
    assert!(!cluster.ctl("deleted").contains("kubectl"));
    let before = cluster.keys(0);
    cluster.terminate(CLAIM);
    let (undo, deleted) = (cluster.undo_of("shop/persistentvolumeclaims/data"), cluster.revision());
    for line in ["deleted".to_owned(), format!("deleted /registry/{CLAIM}"), format!("{undo} --yes")] {
        assert!(cluster.ctl(&line).lines().nth(1).unwrap().starts_with("  kubectl patch pv/pv-1 "));
    }
    assert_eq!((cluster.revision(), cluster.keys(0)), (deleted + 1, before));
    cluster.terminate(NAMESPACE);
    cluster.expect(UNDO, 1, &["kubectl patch pv/pv-1", "still being deleted"]);
}

#[test]
fn an_emptied_namespace_comes_back_with_its_objects() {
    let cluster = Fixture::start(&[]).with_shop();
    let before = cluster.keys(0);
    SHOP.iter().for_each(|path| cluster.remove(path));
    cluster.delete_shop();
    assert_eq!(paste(&cluster.expect(UNDO, 0, &["1 deployments", "add --to-revision 8"])).1, 0);
    assert_eq!(cluster.keys(0), before);
}

#[test]
fn a_helm_release_comes_back_as_deployed() {
    let (cluster, record) = (Fixture::start(&[]), "secrets/shop/sh.helm.release.v1.app.v1");
    let annotations = json!({ "meta.helm.sh/release-name": "app", "meta.helm.sh/release-namespace": "shop" });
    cluster.object("clusterroles/app", json!({ "metadata": { "annotations": annotations } }));
    cluster.store(record, "k8s:enc:kms:v2:one:pending-install");
    cluster.store(record, "k8s:enc:kms:v2:one:deployed");
    let before = cluster.keys(0);
    cluster.store(record, "k8s:enc:kms:v2:one:uninstalling");
    ["clusterroles/app", record].iter().for_each(|path| cluster.remove(path));
    let undo = cluster.undo_of("Helm release shop/app");
    cluster.expect(&format!("{undo} --yes"), 0, &["1 of these: encrypted", "not checked"]);
    assert_eq!(cluster.keys(0), before);
}

#[test]
fn no_device_or_address_of_a_pod_is_given_out_twice() {
    let cluster = Fixture::start(&[]).with_shop();
    let pod = |owner: &[Value]| json!({ "metadata": { "ownerReferences": owner }, "spec": { "resourceClaims": [{}] } });
    cluster.object("pods/shop/train", pod(&[]));
    for (path, is_controller) in [("pods/shop/web-1-b", true), ("pods/shop/only-owned", false)] {
        cluster.object(path, pod(&[json!({ "name": "web-1", "uid": SHOP[1], "controller": is_controller })]));
    }
    cluster.object("pods/shop/extended", json!({ "status": { "extendedResourceClaimStatus": {} } }));
    let address = json!({ "status": { "podIPs": [{ "ip": "10.1.0.7" }] } });
    cluster.object("pods/shop/bare", address.clone());
    let cbor = b"\xd9\xd9\xf7\xa4\x44kind\x41K\x4aapiVersion\x42v1\x48metadata\xa1\x43uid\x41u\x46status\xa1\x4aallocation\xa0";
    cluster.store("resourceclaims/shop/gpu", &cbor[..]);
    cluster.delete_shop();
    cluster.object("pods/other/new", address);
    let parts = [
        "lost      pods/train: its devices were released",
        "lost      pods/extended: its devices were released",
        "lost      pods/only-owned",
        "recreated pods/web-1-b",
        "pods/bare: its address 10.1.0.7 belongs to Pod other/new now",
    ];
    assert_eq!(paste(&cluster.expect(UNDO, INCOMPLETE, &parts)).1, INCOMPLETE);
    let claim = cluster.read("resourceclaims/shop/gpu");
    assert_eq!(claim, json!({ "apiVersion": "v1", "kind": "K", "metadata": { "uid": "u" } }));
}

#[test]
fn no_host_port_address_range_or_storage_is_given_out_twice() {
    let cluster = Fixture::start(&[]);
    let ports = |protocol: &str| json!([{ "restartPolicy": "Always", "ports": [{ "hostPort": 80, "protocol": protocol }] }]);
    let pod = |node: &str, kind: &str, protocol: &str| json!({ "nodeName": node, kind: ports(protocol) });
    let csi = |driver: &str| json!({ "csi": { "driver": driver, "volumeHandle": "vol-1" } });
    let local = |node: &str| {
        let terms = json!([{ "matchExpressions": [{ "values": [node] }] }]);
        json!({ "local": { "path": "/disk" }, "nodeAffinity": { "required": { "nodeSelectorTerms": terms } } })
    };
    // One release is one deletion, however slow the machine is.
    let annotations = json!({ "meta.helm.sh/release-name": "app", "meta.helm.sh/release-namespace": "shop" });
    let create = |path: &str, mut spec: Value| {
        spec["persistentVolumeReclaimPolicy"] = "Retain".into();
        cluster.object(path, json!({ "metadata": { "annotations": annotations }, "spec": spec }));
    };
    let deleted = [
        (CLAIM, json!({ "volumeName": "csi" })),
        ("pods/shop/tcp", pod("a", "containers", "TCP")),
        ("pods/shop/udp", pod("a", "containers", "UDP")),
        ("pods/shop/elsewhere", pod("b", "containers", "TCP")),
        ("minions/inside", json!({ "podCIDRs": ["10.1.1.0/24"] })),
        ("minions/same", json!({ "podCIDRs": ["10.2.0.0/24", "fd00:1::/64"] })),
        ("minions/beside", json!({ "podCIDRs": ["10.1.2.0/24", "fd00:2::/64"] })),
        ("persistentvolumes/csi", csi("x.io")),
        ("persistentvolumes/other-driver", csi("y.io")),
        ("persistentvolumes/local", local("a")),
        ("persistentvolumes/other-node", local("b")),
    ];
    deleted.iter().for_each(|(path, spec)| create(path, spec.clone()));
    create("persistentvolumes/shared", csi("y.io"));
    deleted.iter().for_each(|(path, _)| cluster.remove(path));
    create("persistentvolumes/shared", csi("y.io"));
    create("pods/other/new", pod("a", "initContainers", "TCP"));
    create("minions/new", json!({ "podCIDRs": ["10.1.0.0/23", "fd00:1::/64"] }));
    create("persistentvolumes/new-csi", csi("x.io"));
    create("persistentvolumes/new-local", local("a"));
    let parts = [
        "pods/tcp: its port 80/TCP of node a belongs to Pod other/new now",
        "nodes/inside: its address range 10.1.1.0/24 belongs to Node new now",
        "nodes/same: its address range fd00:1::/64 belongs to Node new now",
        "persistentvolumes/csi: its storage csi x.io vol-1 belongs to PersistentVolume new-csi now",
        "persistentvolumes/local: its storage local /disk a belongs to PersistentVolume new-local now",
        "6 created",
        "5 lost",
    ];
    cluster.expect(&format!("{} --yes", cluster.undo_of("and 8 more")), INCOMPLETE, &parts);
}

#[test]
fn a_prefix_gets_back_only_its_deleted_keys_and_a_wrong_id_changes_nothing() {
    let cluster = Fixture::start(&[]);
    cluster.fill("/a/\x1b", 0..3, "old");
    cluster.ctl("del /a/ --prefix");
    cluster.fill("/a/\x1b", [1, 4].into_iter(), "later");
    let (undo, later) = (cluster.undo_of("3  keys below /a/\\x1b00000"), cluster.keys(0));
    for (line, code, reason) in [
        ("undo --yes --deletion 3".to_owned(), 128, "not an ID"),
        (undo.replace(" 3-", " 2-") + " --yes", 1, "found no deletion"),
        ("undo --yes --deletion 99-0000".to_owned(), 1, "found no deletion"),
        (format!("{undo} --to-revision 2"), 128, "cannot be used"),
        (format!("{undo} --check-for soon"), 128, "invalid"),
        ("deleted --no-backup --backup-url /b".to_owned(), 128, "only one of"),
        ("deleted --since soon".to_owned(), 128, "--since needs"),
    ] {
        cluster.expect(&line, code, &[reason]);
    }
    assert_eq!(cluster.keys(0), later);
    cluster.expect(
        &format!("{undo} --yes"),
        INCOMPLETE,
        &["2 created", "1 in conflict", "the other deleted keys"],
    );
    cluster.expect("deleted /a/", 0, &["`undo /a/ --deletion ID`"]);
    let mut expected = cluster.keys(2);
    expected.extend(later);
    assert_eq!(cluster.keys(0), expected);
}

/// `tests/system/emulators/run.py` also runs this on object stores.
#[test]
fn a_user_sees_only_readable_deletions_and_only_root_finds_the_backup() {
    let store = BackupStore::new();
    let cluster = Fixture::of(store.member(&["--bcrypt-cost=4"]));
    let setup = "put /a/x 1,put /b/x 2,del /a/x,del /b/x,put /c 3,user add root:r,user grant-role root root,\
        user add ann:a,role add app,user grant-role ann app,role grant-permission app read /a/ --prefix";
    setup.split(',').for_each(|line| _ = cluster.ctl(line));
    wait_for_metric(&cluster.server, "revision", 6);
    cluster.ctl("auth enable");
    cluster.expect("deleted --user ann:a", 1, &["permission denied"]);
    let own = cluster.expect("deleted /a/ --user ann:a", 0, &["key /a/x"]);
    assert!(!own.contains("/b/"), "{own}");
    let id = own.lines().nth(1).unwrap().split(' ').next().unwrap();
    cluster.expect(&format!("undo /a/ --deletion {id} --yes --user ann:a"), 1, &["permission denied"]);
    cluster.ctl("compaction 6 --user root:r");
    cluster.expect(
        "deleted /a/ --user ann:a",
        INCOMPLETE,
        &["that could be read", "--backup-url may have them"],
    );
    for (line, part) in
        [("deleted --since 1", "key /b/x"), (&format!("undo --deletion {id} --yes"), "1 created")]
    {
        // An emulator's address and keys.
        let variables = std::env::vars().filter(|_| std::env::var_os("BACKUP_TEST_URL").is_some());
        let output = cluster.command(&format!("{line} --user root:r")).envs(variables).output().unwrap();
        assert!(
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains(part),
            "{output:?}"
        );
    }
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn what_is_deleted_again_after_an_undo_is_listed() {
        let cluster = Fixture::start(&[]).with_shop();
        cluster.remove(SHOP[0]);
        let of_key = format!("undo /registry/{} --exact --to-revision 5", SHOP[0]);
        for (undo, action) in [(cluster.undo_of("web"), "lost"), (of_key, "deleted_again")] {
            let mut command = cluster.command(&format!("{undo} --check-for 4s --yes -w json"));
            let mut running = Running::begin(command.stderr(Stdio::piped()));
            let mut notes = BufReader::new(running.child.stderr.take().unwrap()).lines();
            assert!(notes.any(|note| note.unwrap().contains("checking for 4s")));
            cluster.remove(SHOP[0]);
            let (lines, code) = running.finish();
            assert_eq!((code, keys_with(action, &lines).len()), (INCOMPLETE, 1), "{lines:?}");
        }
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_deployment_comes_back_after_its_dependents_which_get_their_owners_last() {
        let cluster = Fixture::start(&[]).with_shop();
        cluster.owned("pods/shop/old", "ReplicaSet", SHOP[1]);
        cluster.remove("pods/shop/old");
        cluster.expect("deleted", 0, &["Found no deletion"]);
        SHOP.iter().for_each(|path| cluster.remove(path));
        let mut before = cluster.keys(cluster.revision() - 3);
        cluster.store("configmaps/shop/later", "kept");
        before.extend(cluster.keys(0));
        let deleted = cluster.revision();
        let plan = cluster.ctl(&cluster.undo_of("3  shop/deployments/web"));
        assert_eq!((paste(&plan).1, paste(&plan).1, cluster.keys(0)), (0, 0, before));
        assert_eq!(cluster.written_after(deleted), [SHOP[2], SHOP[1], SHOP[0], SHOP[2], SHOP[1]]);
        let first = &cluster.keys(deleted + 1)[&b"/registry/pods/shop/web-1-a"[..]].0;
        assert!(!String::from_utf8_lossy(first).contains("ownerReferences"));
        cluster.expect("deleted", 0, &["web (written again)"]);
        cluster.remove(SHOP[2]);
        let (text, code) = paste(&plan);
        assert!(code == INCOMPLETE && text.contains("lost      pods/web-1-a: it is missing"), "{text}");
    }
}
