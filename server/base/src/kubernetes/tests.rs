use serde_json::{Value, json};

use crate::kubernetes::{
    DecodeError, ManagedFields, decode, deletion_timestamp, with_owners_of, without_deletion, without_owners,
    without_status,
};

fn varint(value: u64) -> Vec<u8> {
    if value < 0x80 { vec![value as u8] } else { [vec![value as u8 | 0x80], varint(value >> 7)].concat() }
}

fn number(field: u64, value: i64) -> Vec<u8> {
    [varint(field << 3), varint(value.cast_unsigned())].concat()
}

fn message(field: u64, parts: &[Vec<u8>]) -> Vec<u8> {
    let body = parts.concat();
    [varint(field << 3 | 2), varint(body.len() as u64), body].concat()
}

fn text(field: u64, text: &str) -> Vec<u8> {
    message(field, &[text.into()])
}

fn stored(api_version: &str, kind: &str, fields: &[Vec<u8>]) -> Vec<u8> {
    [b"k8s\0".to_vec(), message(1, &[text(1, api_version), text(2, kind)]), message(2, fields)].concat()
}

fn pod() -> Vec<u8> {
    let manager = |name, seconds| {
        message(
            17,
            &[text(1, name), message(4, &[number(1, seconds)]), message(7, &[text(1, r#"{"f:spec":{}}"#)])],
        )
    };
    let created = message(8, &[number(1, 1_700_000_000)]);
    let metadata =
        [text(1, "web"), text(2, ""), text(3, "shop"), created, manager("kubelet", 9), manager("helm", 5)];
    let probe = |field, port: &[Vec<u8>]| message(field, &[message(1, &[message(3, &[message(1, port)])])]);
    let container = [
        text(1, "app"),
        message(8, &[message(1, &[text(1, "cpu"), message(2, &[text(1, "500m")])])]),
        probe(10, &[number(1, 0), number(2, 80)]),
        probe(11, &[number(1, 1), text(3, "http")]),
    ];
    let spec = [message(2, &container), number(4, 0), number(11, 0), number(25, -1)];
    stored("v1", "Pod", &[message(1, &metadata), message(2, &spec)])
}

fn yaml_of(value: Value) -> String {
    let object = decode(json!({"apiVersion": "v1", "kind": "K", "x": value}).to_string().as_bytes()).unwrap();
    object.to_yaml(ManagedFields::Folded).strip_prefix("apiVersion: v1\nkind: K\nx:").unwrap().to_owned()
}

#[test]
fn a_pod_is_printed_as_by_kubectl() {
    let expected = r#"apiVersion: v1
kind: Pod
metadata:
  creationTimestamp: "2023-11-14T22:13:20Z"
  # managedFields: helm, kubelet
  name: web
  namespace: shop
spec:
  containers:
  - livenessProbe:
      tcpSocket:
        port: 80
    name: app
    readinessProbe:
      tcpSocket:
        port: http
    resources:
      limits:
        cpu: 500m
  priority: -1
  terminationGracePeriodSeconds: 0
"#;
    let pod = decode(&pod()).unwrap();
    assert_eq!(pod.to_yaml(ManagedFields::Folded), expected);
    assert!(
        pod.to_yaml(ManagedFields::Shown).contains("  managedFields:\n  - fieldsV1:\n      f:spec: {}\n")
    );
    assert_eq!((pod.namespace(), pod.name(), pod.last_manager()), ("shop", "web", Some("kubelet")));
    assert_eq!(decode(pod.tree().to_string().as_bytes()), Ok(pod), "the same object as JSON");
}

#[test]
fn unknown_fields_are_named_by_their_numbers() {
    let spec =
        message(2, &[number(1, 7), text(2, "a"), text(2, "b"), text(3, ""), message(4, &[vec![0xff]])]);
    let object = decode(&stored("example.com/v9", "Widget", &[message(1, &[text(1, "w")]), spec])).unwrap();
    assert_eq!(object.name(), "w");
    assert_eq!(object.tree()["#2"], json!({"#1": 7, "#2": ["a", "b"], "#4": "/w=="}));
}

#[test]
fn cbor_gives_the_same_tree_as_json() {
    let value =
        b"\xd9\xd9\xf7\xa4\x44kind\x41K\x4aapiVersion\x62v1\x48metadata\xa1\x51deletionTimestamp\x41t\
                  \x41x\x86\x19\x01\x00\x21\xf5\xf6\xf9\xbe\x00\xfa\x3f\x00\x00\x00";
    assert_eq!(decode(value).unwrap().tree()["x"], json!([256, -2, true, null, -1.5, 0.5]));
    assert_eq!(deletion_timestamp(value), Some(b"t".to_vec()));
    for length in 3..value.len() {
        assert_eq!(decode(&value[..length]), Err(DecodeError::Malformed), "{length}");
    }
    assert_eq!(decode(&[&value[..3], &[0x81; 100_000]].concat()), Err(DecodeError::TooComplex));
}

#[test]
fn owners_are_removed_and_put_back_and_the_status_is_removed() {
    let owner = message(13, &[text(4, &"u".repeat(200))]);
    let metadata = message(1, &[text(1, "web"), owner.clone(), owner, text(14, "finalizer")]);
    let protobuf = stored("v1", "Pod", &[metadata, message(3, &[text(1, "Running")])]);
    for value in [decode(&protobuf).unwrap().tree().to_string().into_bytes(), protobuf] {
        let orphan = without_owners(&value).unwrap();
        assert_eq!(
            decode(&orphan).unwrap().tree()["metadata"],
            json!({"name": "web", "finalizers": ["finalizer"]})
        );
        assert_eq!(with_owners_of(&orphan, &value).unwrap(), value);
        assert!(decode(&without_status(&value).unwrap()).unwrap().tree()["status"].is_null());
    }
}

#[test]
fn a_deletion_is_canceled() {
    let claim = |more: &[Vec<u8>]| {
        stored("v1", "PersistentVolumeClaim", &[message(1, &[text(1, "data"), more.concat()])])
    };
    assert_eq!(without_deletion(&claim(&[message(9, &[number(1, 7)]), number(10, 0)])), Some(claim(&[])));
}

#[test]
fn other_values_are_errors() {
    assert_eq!(
        decode(b"k8s:enc:aescbc:v1:key1:\xff"),
        Err(DecodeError::Encrypted { provider: "aescbc".into() })
    );
    for value in ["", "42", "{", r#"{"kind": "Pod"}"#, &r#"{"a":"#.repeat(100_000)] {
        assert_eq!(decode(value.as_bytes()), Err(DecodeError::NotAnObject));
    }
    let pod = pod();
    for length in 4..pod.len() {
        assert_eq!(decode(&pod[..length]), Err(DecodeError::Malformed), "{length}");
    }
    let containers = message(2, &[message(2, &[]).repeat(100_000)]);
    assert_eq!(decode(&stored("v1", "Pod", &[containers])), Err(DecodeError::TooComplex));
}

#[test]
fn json_and_yaml_are_bounded() {
    let lists = json!({"apiVersion": "v1", "kind": "K", "x": vec![[0]; 100_000]});
    assert_eq!(decode(lists.to_string().as_bytes()), Err(DecodeError::TooComplex));
    let pod = decode(&pod()).unwrap();
    let yaml = pod.to_yaml(ManagedFields::Shown);
    assert_eq!(pod.to_bounded_yaml(ManagedFields::Shown, yaml.len() - 1), Err(DecodeError::TooComplex));
    assert_eq!(pod.to_bounded_yaml(ManagedFields::Shown, yaml.len()), Ok(yaml));
}

#[test]
fn deep_nesting_does_not_overflow_the_stack() {
    let nested = (0..10_000).fold(number(1, 1), |inner, _| message(9, &[inner]));
    assert!(
        decode(&stored("v1", "Pod", &[nested])).unwrap().to_yaml(ManagedFields::Shown).lines().count() < 40
    );
}

#[test]
fn strings_stay_strings() {
    for plain in ["10.0.0.1", "10.0.0.1:80", "500m", "--flag=a", "a#b", "25%", "caf\u{e9}"] {
        assert_eq!(yaml_of(plain.into()), format!(" {plain}\n"));
    }
    for ambiguous in ["", "True", "no", "null", "1", "-1.5e3", "0x1F", "1_000", "12:30", "2024-01-02"] {
        assert_eq!(yaml_of(ambiguous.into()), format!(" \"{ambiguous}\"\n"));
    }
    for (text, printed) in [
        ("*", "'*'"),
        ("it's: so", "'it''s: so'"),
        ("a\n\nb\n", "|\n  a\n\n  b"),
        (" a\nb", "|2-\n   a\n  b"),
        ("a\n\n", "|+\n  a\n"),
        ("\x1b[2J\n\u{9b}\u{202e}\"", r#""\u001B[2J\n\u009B\u202E\"""#),
    ] {
        assert_eq!(yaml_of(text.into()), format!(" {printed}\n"));
    }
}

#[test]
fn only_the_managed_fields_of_the_metadata_are_folded() {
    assert_eq!(
        yaml_of(json!({"managedFields": [[1, 2], []]})),
        "\n  managedFields:\n  - - 1\n    - 2\n  - []\n"
    );
}
