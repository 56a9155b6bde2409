use std::collections::HashMap;

use serde_json::{Value, json};

use super::*;

/// Paths are below `/r/`. An object's UID is its path.
struct History {
    finder: Finder,
    keys: HashMap<String, (Vec<u8>, i64)>,
    revision: i64,
    time_ms: i64,
}

impl History {
    fn new() -> History {
        History { finder: Finder::new(b"/r/", Detail::Full), keys: HashMap::new(), revision: 1, time_ms: 0 }
    }

    fn write(&mut self, paths: &[&str], value: Option<Vec<u8>>) {
        (self.revision, self.time_ms) = (self.revision + 1, self.time_ms + 10);
        let old: Vec<_> = paths.iter().map(|path| (format!("/r/{path}"), self.keys.remove(*path))).collect();
        let changes = old.iter().map(|(key, previous)| Change {
            key: key.as_bytes(),
            value: value.as_deref(),
            previous: previous.as_ref().map(|(value, mod_revision)| Previous {
                value,
                lease: key.contains("/events/").into(),
                create_revision: *mod_revision,
                mod_revision: *mod_revision,
                version: 1,
            }),
        });
        self.finder.add(self.revision, Some(self.time_ms), &changes.collect::<Vec<_>>());
        self.keys.extend(value.map(|value| (paths[0].to_owned(), (value, self.revision))));
    }

    fn put(&mut self, path: &str, mut metadata: Value) {
        metadata["uid"] = path.into();
        let object = json!({ "apiVersion": "v1", "kind": "K", "metadata": metadata });
        self.write(&[path], Some(object.to_string().into()));
    }

    fn create(&mut self, paths: &[&str], metadata: &Value) {
        paths.iter().for_each(|path| self.put(path, metadata.clone()));
    }

    fn terminate(&mut self, path: &str) {
        self.put(path, json!({ "deletionTimestamp": "2026-01-31T14:05:00Z" }));
    }

    fn remove(&mut self, paths: &[&str]) {
        paths.iter().for_each(|path| self.write(&[path], None));
    }

    fn list(self) -> Vec<String> {
        let line = |one: &Deletion| {
            let state = [(one.is_recreated, ", back"), (one.is_partial, ", partial")];
            let state: String = state.iter().filter(|(is, _)| *is).map(|(_, text)| *text).collect();
            format!("{}: {}{state}", one.title(), one.keys)
        };
        self.finder.finish().deletions.iter().map(line).collect()
    }
}

fn owned_by(path: &str) -> Value {
    json!({ "ownerReferences": [{ "uid": path, "controller": true }] })
}

#[test]
fn the_deletion_of_a_pod_whose_owner_is_no_controller_is_listed() {
    let mut history = History::new();
    history.put("pods/a/bare", json!({ "ownerReferences": [{ "uid": "configmaps/a/owner" }] }));
    history.remove(&["pods/a/bare"]);
    assert_eq!(history.list(), ["a/pods/bare: 1"]);
}

#[test]
fn only_routine_removals_are_skipped_an_hour_after_a_deletion_has_ended() {
    let mut history = History::new();
    history.finder.own = Some(3);
    let remove_after = |history: &mut History, minutes: i64, path: &str| {
        history.time_ms += minutes * 60_000;
        history.put(path, json!({}));
        history.finder.skip_routine_if_settled();
        history.remove(&[path]);
    };
    history.put("deployments/shop/web", json!({}));
    history.terminate("deployments/shop/web");
    remove_after(&mut history, 120, "leases/other/during");
    history.remove(&["deployments/shop/web"]);
    remove_after(&mut history, 59, "leases/other/soon");
    remove_after(&mut history, 2, "leases/other/late");
    remove_after(&mut history, 2, "secrets/other/login");
    history.put("deployments/shop/web", json!({}));
    let kept = BTreeSet::from_iter(history.finder.finish().last_removals.into_keys());
    let expected = ["/r/leases/other/during", "/r/leases/other/soon", "/r/secrets/other/login"];
    assert_eq!(kept, expected.map(Vec::from).into());
}

#[test]
fn interleaved_deletions_are_told_apart_and_routine_ones_are_left_out() {
    let (mut history, crd) = (History::new(), "apiextensions.k8s.io/customresourcedefinitions/widgets.x.io");
    let [claim, record] = ["persistentvolumeclaims/c/data", "secrets/d/sh.helm.release.v1.app.v2"];
    let plain = ["namespaces/a", "configmaps/a/x", "deployments/b/web", crd, "x.io/widgets/b/w", claim];
    history.create(&plain, &json!({}));
    history.create(&["events/b/e", "leases/b/l", "services/endpoints/d/app"], &json!({}));
    history.create(&["replicasets/b/web-1"], &owned_by("deployments/b/web"));
    history.create(&["pods/b/old", "pods/b/new"], &owned_by("replicasets/b/web-1"));
    let release = json!({ "meta.helm.sh/release-name": "app", "meta.helm.sh/release-namespace": "d" });
    history.create(&["services/specs/d/app", "clusterroles/app"], &json!({ "annotations": release }));
    history.create(
        &["configmaps/e/x", "clusterroles/e"],
        &json!({ "creationTimestamp": "2026-01-31T14:05:00Z" }),
    );
    [record, "secrets/d/x", "secrets/e/x"]
        .iter()
        .for_each(|path| history.write(&[path], Some(b"k8s:enc:x".into())));
    let service = "apiregistration.k8s.io/apiservices/v1.x.io";
    history.put(service, json!({ "labels": { "kube-aggregator.kubernetes.io/automanaged": "true" } }));

    history.remove(&["pods/b/old", "events/b/e", "leases/b/l"]);
    ["namespaces/a", crd, claim].into_iter().for_each(|path| history.terminate(path));
    history.remove(&["deployments/b/web", "services/specs/d/app", "clusterroles/e", "x.io/widgets/b/w"]);
    history.remove(&[
        "clusterroles/app",
        "secrets/e/x",
        "configmaps/e/x",
        "services/endpoints/d/app",
        service,
    ]);
    history.time_ms += 30_000;
    history.remove(&["secrets/d/x"]);
    history.remove(&[
        "replicasets/b/web-1",
        "configmaps/a/x",
        "pods/b/new",
        record,
        crd,
        claim,
        "namespaces/a",
    ]);
    history.put(claim, json!({}));
    let expected = [
        "namespace a: 2",
        "crd/widgets.x.io: 2",
        "c/persistentvolumeclaims/data: 1, back",
        "b/deployments/web: 3",
        "Helm release d/app: 5",
        "clusterroles/e, e/secrets/x, e/configmaps/x: 3",
    ];
    assert_eq!(history.list(), expected);
}

#[test]
fn a_namespace_takes_in_what_has_just_emptied_it_and_keeps_later_writes() {
    let mut history = History::new();
    let paths = ["secrets/a/old", "secrets/a/one", "secrets/a/two", "secrets/a/three", "namespaces/a"];
    history.create(&paths, &json!({}));
    for (path, pause_ms) in paths.iter().zip([61_000, 20_000, 20_000]) {
        history.remove(&[path]);
        history.time_ms += pause_ms;
    }
    history.put("secrets/a/three", json!({ "name": "changed" }));
    history.terminate("namespaces/a");
    history.put("secrets/a/three", json!({ "name": "an effect of the deletion" }));
    history.remove(&paths[3..]);
    let [old, emptied] = &history.finder.finish().deletions[..] else { panic!("not two deletions") };
    assert_eq!((old.keys, emptied.keys, emptied.id.revision, emptied.kind()), (1, 4, 8, "namespace"));
    let changed = emptied
        .objects
        .iter()
        .filter_map(|object| crate::kubernetes::decode(&object.kv.as_ref()?.value).ok());
    assert_eq!(Vec::from_iter(changed.map(|object| object.name().to_owned())), ["changed"]);
}

#[test]
fn a_dependent_keeps_its_writes_from_before_the_deletion_of_its_root() {
    let (mut history, mut metadata) = (History::new(), owned_by("deployments/a/web"));
    history.create(&["configmaps/a/first", "deployments/a/web"], &json!({}));
    history.put("secrets/a/changed-later", metadata.clone());
    history.remove(&["configmaps/a/first"]);
    metadata["name"] = "new".into();
    history.put("secrets/a/new", metadata.clone());
    history.remove(&["deployments/a/web"]);
    metadata["name"] = "an effect of the deletion".into();
    history.put("secrets/a/changed-later", metadata);
    history.remove(&["secrets/a/new", "secrets/a/changed-later"]);
    let [deletion] = &history.finder.finish().deletions[..] else { panic!("not one deletion") };
    let changed = deletion
        .objects
        .iter()
        .filter_map(|object| crate::kubernetes::decode(&object.kv.as_ref()?.value).ok());
    assert_eq!(Vec::from_iter(changed.map(|object| object.name().to_owned())), ["new"]);
}

#[test]
fn an_object_that_was_created_after_a_deletion_began_starts_another() {
    let mut history = History::new();
    for second in [0, 2] {
        let path = format!("configmaps/a/run-{second}");
        history.put(&path, json!({ "creationTimestamp": format!("1970-01-01T00:00:0{second}Z") }));
        history.remove(&[&path]);
        history.time_ms += 2_000;
    }
    assert_eq!(history.list(), ["a/configmaps/run-0: 1", "a/configmaps/run-2: 1"]);
}

#[test]
fn only_an_endpoint_slice_with_an_owner_is_routine() {
    let mut history = History::new();
    history.put("endpointslices/a/owned", owned_by("services/specs/a/web"));
    history.put("endpointslices/a/manual", json!({}));
    history.remove(&["endpointslices/a/owned", "endpointslices/a/manual"]);
    assert_eq!(history.list(), ["a/endpointslices/manual: 1"]);
}

#[test]
fn what_follows_an_undo_is_not_part_of_the_deletion() {
    let mut history = History::new();
    for _ in 0..2 {
        history.put("deployments/a/web", json!({}));
        history.create(&["pods/a/one", "pods/a/two"], &owned_by("deployments/a/web"));
        history.remove(&["pods/a/one", "deployments/a/web", "pods/a/two"]);
    }
    history.terminate("namespaces/b");
    history.remove(&["namespaces/b"]);
    assert_eq!(
        history.list(),
        ["a/deployments/web: 2, back", "a/deployments/web: 2", "namespace b: 1, partial"]
    );
}

#[test]
fn keys_of_one_revision_are_a_prefix_unless_they_expire() {
    let mut history = History::new();
    let paths = ["pods/a/x", "pods/b/y", "events/a/x", "events/a/y", "plain"];
    history.create(&paths, &json!({}));
    history.write(&paths[..2], None);
    history.write(&paths[2..4], None);
    // A clock that goes back does not shorten the next pause.
    history.time_ms -= 100_000;
    history.put("other", json!({}));
    history.time_ms += 3_000;
    history.remove(&["plain"]);
    history.put(paths[0], json!({}));
    assert_eq!(history.list(), ["keys below /r/pods/: 2", "key /r/plain: 1"]);
}

#[test]
fn an_id_is_stable_and_strictly_parsed() {
    let id = DeletionId::new(48_212, b"/registry/namespaces/shop");
    assert_eq!(id.to_string(), "48212-c383");
    assert_eq!(id.to_string().parse(), Ok(id));
    for text in ["", "48212", "48212-3fa", "-1-3fa9", "0-3fa9", "1e3-3fa9", "48212-3fag"] {
        assert!(text.parse::<DeletionId>().is_err(), "{text}");
    }
}

#[test]
fn every_deleted_key_belongs_to_a_deletion_or_is_counted() {
    let finder = Finder { counted_after: 0, ..Finder::new(b"/r/", Detail::Full) };
    let mut history = History { finder, ..History::new() };
    let of_pod = json!({ "ownerReferences": [{ "kind": "Pod", "name": "db-0", "controller": true }] });
    let claims = ["persistentvolumeclaims/a/data-db-0", "persistentvolumeclaims/a/db-0-scratch"];
    history.create(&claims, &of_pod);
    history.create(&["minions/n", "events/a/x", "events/a/y", "events/a/z"], &json!({}));
    history.put("pods/a/db-0", owned_by("statefulsets/a/db"));
    history.put("configmaps/c/owned", json!({ "ownerReferences": [{ "uid": "statefulsets/a/db" }] }));
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "spec": { "nodeName": "n" }, "status": { "phase": "Failed" } });
    history.write(&["pods/b/bare"], Some(pod.to_string().into()));
    history.terminate(claims[0]);
    history.remove(&["pods/a/db-0", claims[0], claims[1], "minions/n", "events/a/x", "configmaps/c/owned"]);
    history.write(&["events/a/y", "events/a/z"], None);
    history.time_ms += 50_000;
    history.remove(&["pods/b/bare"]);
    let Found { deletions, removals, routine, .. } = history.finder.finish();
    let listed = Vec::from_iter(deletions.iter().map(|one| format!("{}: {}", one.title(), one.keys)));
    assert_eq!(listed, ["a/persistentvolumeclaims/data-db-0: 1", "nodes/n: 2", "c/configmaps/owned: 1"]);
    assert_eq!(json!(routine), json!({ "events": 3, "persistentvolumeclaims": 1, "pods": 1 }));
    let has_id = Vec::from_iter(removals.iter().map(|one| one.deletion.is_some()));
    assert_eq!(has_id, [true, false, false, true, true, true]);
    assert!(!is_terminating(&removals[0].kv.value));
}

#[test]
fn the_values_of_newer_objects_have_a_limit() {
    let (mut history, large) = (History::new(), [&b"k8s:enc:"[..], &vec![0; 1 << 20]].concat());
    let whole = ["secrets/a/older", "persistentvolumeclaims/a/data", "persistentvolumes/data"];
    history.write(&whole[..1], Some(large.clone()));
    history.finder.own = Some(history.revision);
    let newer = Vec::from_iter((0..20).map(|number| format!("secrets/a/{number}")));
    for path in newer.iter().map(String::as_str).chain([whole[1], whole[2]]) {
        history.write(&[path], Some(large.clone()));
        history.remove(&[path]);
    }
    history.put("pods/a/new", json!({ "ownerReferences": [{ "uid": "owner" }], "labels": { "a": "b" } }));
    history.remove(&[whole[0], "pods/a/new"]);
    let objects = history.finder.groups.iter().flat_map(|group| &group.deletion.objects);
    assert_eq!(objects.filter(|object| object.kv.is_some()).count(), 16 + whole.len());

    let mut removals = history.finder.finish().removals;
    let pod = crate::kubernetes::decode(&removals.pop().unwrap().kv.value).unwrap();
    assert_eq!(
        pod.tree()["metadata"],
        json!({ "uid": "pods/a/new", "ownerReferences": [{ "uid": "owner" }] })
    );
    let sizes = Vec::from_iter(removals.iter().map(|one| (one.is_summary, one.kv.value.len())));
    let kept = (false, large.len());
    assert_eq!(sizes, [&[kept; 16][..], &[(true, 256); 4], &[kept; 3]].concat());
}
