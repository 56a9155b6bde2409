//! The values that Kubernetes stores.

use kubernetes::ManagedFields;

pub(super) fn examples() -> Vec<Vec<u8>> {
    let custom = br#"{"apiVersion":"a/v1","kind":"K","metadata":{"managedFields":[{"manager":"m\u001b"}]},"s":["a\nb",1.5]}"#;
    vec![
        include_bytes!("../../../release/pages/pod.pb").to_vec(),
        custom.to_vec(),
        b"k8s:enc:aescbc:v1:key:\xff".to_vec(),
    ]
}

pub(super) fn print(bytes: &[u8]) {
    let text = match kubernetes::decode(bytes) {
        Ok(object) => object.to_yaml(ManagedFields::Folded) + &object.to_yaml(ManagedFields::Shown),
        Err(error) => error.to_string(),
    };
    assert!(!text.contains(|c: char| c.is_control() && c != '\n'), "{text:?}");
}
