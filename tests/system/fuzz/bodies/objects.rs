//! The values that Kubernetes stores.

use server_base::kubernetes;
use server_base::kubernetes::{Change, Detail, Finder, ManagedFields, Previous};

pub(super) fn examples() -> Vec<Vec<u8>> {
    let custom = br#"{"apiVersion":"a/v1","kind":"K","metadata":{"managedFields":[{"manager":"m\u001b"}]},"s":["a\nb",1.5]}"#;
    vec![
        include_bytes!("../../../release/pages/pod.pb").to_vec(),
        custom.to_vec(),
        b"\xd9\xd9\xf7\xa3\x44kind\x41K\x4aapiVersion\x62v1\x48metadata\xa1\x4fownerReferences\x82\xf9\xbe\x00\xa0".to_vec(),
        b"k8s:enc:aescbc:v1:key:\xff".to_vec(),
    ]
}

pub(super) fn print(bytes: &[u8]) {
    if let Some(orphan) = kubernetes::without_owners(bytes) {
        kubernetes::with_owners_of(&orphan, bytes);
    }
    kubernetes::without_status(bytes);
    let mut finder = Finder::new(b"/", Detail::Full);
    let previous = Some(Previous { value: bytes, lease: 0, version: 1, create_revision: 1, mod_revision: 2 });
    finder.add(3, None, &[Change { key: b"/pods/shop/web", value: None, previous }]);
    assert!(finder.finish().deletions.iter().all(|deletion| !deletion.title().is_empty()));
    let text = match kubernetes::decode(bytes) {
        Ok(object) => object.to_yaml(ManagedFields::Folded) + &object.to_yaml(ManagedFields::Shown),
        Err(error) => error.to_string(),
    };
    assert!(!text.contains(|c: char| c.is_control() && c != '\n'), "{text:?}");
}
