//! Finds the objects that an object names, by Kubernetes' API conventions, so that custom resources need no rules.
//!
//! A reference is a `kind` with a `name`, or a field that is named after a kind: `secretName`, `configMapKeyRef`,
//! `imagePullSecrets`. Most other fields look the same here. The caller drops them, because they match no resource.

use serde_json::Value;

const CLAIMS: &str = "persistentvolumeclaims";
/// These have observations, schemas, or field names that users choose.
const SKIPPED: [&str; 9] =
    ["binaryData", "data", "hard", "matchLabels", "metadata", "nodeSelector", "schema", "selector", "status"];

/// A possible reference to another object.
pub struct Reference {
    /// Ends with the plural name of the resource, such as `imagepullsecrets`.
    pub plural: String,
    /// Where the object is, unless its resource is cluster-scoped.
    pub namespace: Option<String>,
    /// The object's name.
    pub name: String,
    /// It means all objects with a number after `name`.
    pub is_numbered: bool,
    /// The object need not exist.
    pub is_optional: bool,
}

/// What an object refers to, and the claims that a controller creates for it. Without its owners.
pub fn references(object: &Value) -> Vec<Reference> {
    let (mut found, metadata, spec) = (Vec::new(), &object["metadata"], &object["spec"]);
    visit("", object, &Value::Null, &mut found);
    let own = metadata["name"].as_str().unwrap_or_default();
    let mut add = |plural: &str, name: String, is_numbered| {
        let plural = plural.to_owned();
        found.push(Reference { plural, namespace: None, name, is_numbered, is_optional: true });
    };
    for template in spec["volumeClaimTemplates"].as_array().into_iter().flatten() {
        add(CLAIMS, format!("{}-{own}-", template["metadata"]["name"].as_str().unwrap_or_default()), true);
    }
    for volume in spec["volumes"].as_array().into_iter().flatten().filter(|one| one["ephemeral"].is_object())
    {
        add(CLAIMS, format!("{own}-{}", volume["name"].as_str().unwrap_or_default()), false);
    }
    if let Some(account) = metadata["annotations"]["kubernetes.io/service-account.name"].as_str() {
        add("serviceaccounts", account.to_owned(), false);
    }
    found
}

/// If a StatefulSet has given this claim to a pod, so that scaling down deletes both: its name and the pod's ordinal.
pub fn scaled_down_set<'p>(claim: &str, pod: &'p str) -> Option<(&'p str, u32)> {
    let (set, ordinal) = pod.rsplit_once('-').filter(|_| claim.ends_with(&format!("-{pod}")))?;
    Some((set, ordinal.parse().ok()?))
}

/// The decoders limit the depth of a value.
fn visit(field: &str, value: &Value, parent: &Value, found: &mut Vec<Reference>) {
    let (name, holder) = match value {
        Value::Array(values) => return values.iter().for_each(|value| visit(field, value, parent, found)),
        Value::Object(fields) => {
            for (field, inner) in fields.iter().filter(|(field, _)| !SKIPPED.contains(&field.as_str())) {
                visit(field, inner, value, found);
            }
            (&value["name"], value)
        }
        _ => (value, parent),
    };
    if let Some(name) = name.as_str().filter(|name| !name.is_empty() && !name.contains('/')) {
        let namespace = holder["namespace"].as_str().or(holder["secretNamespace"].as_str());
        found.push(Reference {
            plural: plural(value["kind"].as_str().unwrap_or(field)),
            namespace: namespace.filter(|namespace| !namespace.is_empty()).map(str::to_owned),
            name: name.to_owned(),
            is_numbered: false,
            is_optional: holder["optional"] == true
                || matches!(field, "imagePullSecrets" | "secrets" | "subjects"),
        });
    }
}

/// Of a kind, or of the kind in a field's name.
fn plural(word: &str) -> String {
    let suffixes = ["KeyRef", "Refs", "Ref", "Names", "Name"];
    let stem = suffixes.iter().find_map(|suffix| word.strip_suffix(*suffix)).unwrap_or(word).to_lowercase();
    match (word, stem.as_bytes()) {
        ("claimName" | "existingClaim", _) => CLAIMS.to_owned(),
        ("volumeName", _) => "persistentvolumes".to_owned(),
        ("policyName", _) => "validatingadmissionpolicies".to_owned(),
        (_, [.., b's' | b'u', b's'] | [.., b'x'] | [.., b'c' | b's', b'h']) => stem + "es",
        (_, [.., b's']) => stem,
        (_, [.., before, b'y']) if !b"aeou".contains(before) => format!("{}ies", &stem[..stem.len() - 1]),
        _ => stem + "s",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn references_are_found_by_the_names_of_their_fields() {
        let spec = json!({
            "volumeClaimTemplates": [{ "metadata": { "name": "data" }, "spec": { "storageClassName": "a" } }],
            "volumes": [{ "name": "tmp", "ephemeral": {} }, { "persistentVolumeClaim": { "claimName": "b" } }],
            "env": [{ "configMapKeyRef": { "name": "c", "optional": true } }],
            "parentRefs": [{ "kind": "Gateway", "name": "d", "namespace": "other" }],
            "backupPolicyName": "e",
            "imagePullSecrets": [{ "name": "f" }],
            "hard": { "secrets": "skipped" },
            "selector": { "service": "skipped" },
        });
        let line = |one: &Reference| {
            let marks = ["#".repeat(one.is_numbered.into()), "?".repeat(one.is_optional.into())].concat();
            format!("{}/{}/{}{marks}", one.plural, one.namespace.as_deref().unwrap_or_default(), one.name)
        };
        let found = Vec::from_iter(
            references(&json!({ "metadata": { "name": "db" }, "spec": spec })).iter().map(line),
        );
        for expected in [
            "persistentvolumeclaims//data-db-#?",
            "persistentvolumeclaims//db-tmp?",
            "storageclasses//a",
            "persistentvolumeclaims//b",
            "configmaps//c?",
            "gateways/other/d",
            "backuppolicies//e",
            "imagepullsecrets//f?",
        ] {
            assert!(found.iter().any(|line| line == expected), "{expected}: {found:?}");
        }
        assert!(!found.concat().contains("skipped"));
    }
}
