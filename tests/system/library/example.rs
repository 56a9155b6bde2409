//! The example "from embedded to three members".

#[path = "../../../engine/library/examples/three_members.rs"]
#[expect(dead_code, reason = "`main` only chooses the directory")]
mod three_members;

#[test]
fn three_members_serve_what_the_library_wrote() {
    let (dir, mut out) = (harness::test_support::memory_dir(), Vec::new());
    three_members::run(dir.path(), &mut out).unwrap();
    let out = String::from_utf8(out).unwrap();
    // "hello", from each member and once more without the first.
    assert_eq!(out.matches(r#""value":"aGVsbG8=""#).count(), 4, "{out}");
}
