//! The URL of a witness, its record, and a member's file about that record.

use features::witness::{Document, Location, Seen};

pub(super) fn examples() -> Vec<Vec<u8>> {
    let document = Document { generation: 12, ..Document::default() };
    let seen = Seen { last: Some(document), is_distrusted: true, is_copied: true };
    let urls = ["https://hub:2379,[::1]:1/sites/17", "s3://bucket/sites/17", "file:///a"];
    urls.map(Vec::from).into_iter().chain([document.encode(), seen.encode()]).collect()
}

pub(super) fn read(bytes: &[u8]) {
    if let Ok(document) = Document::decode(bytes) {
        assert_eq!(Document::decode(&document.encode()), Ok(document));
    }
    if let Some(seen) = Seen::decode(bytes) {
        assert_eq!(Seen::decode(&seen.encode()), Some(seen));
    }
    if let Ok(location) = String::from_utf8_lossy(bytes).parse::<Location>() {
        assert_eq!(location.to_string().as_bytes(), bytes);
        assert!(bytes.iter().all(|byte| byte.is_ascii_graphic() && *byte != b'@'));
    }
}
