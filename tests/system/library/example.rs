//! The example "from embedded to three members".

#[path = "../../../server/library/examples/three_members.rs"]
#[expect(dead_code, reason = "`main` only chooses the directory")]
mod three_members;

#[test]
fn three_members_serve_what_the_library_wrote() {
    // The example retries no request, so it starts over if a stall has caused an election or a timeout.
    let is_transient = |text: &str| {
        ["leader", "timed out", "no connection available"].iter().any(|part| text.contains(part))
    };
    let finished = test_support::poll(|| {
        let (dir, mut out) = (test_support::memory_dir(), Vec::new());
        let result = three_members::run(dir.path(), &mut out).map_err(|error| error.to_string());
        let out = String::from_utf8(out).unwrap();
        println!("{out}{result:?}");
        (!is_transient(result.as_ref().err().unwrap_or(&out))).then_some((result, out))
    });
    let (result, out) = finished.expect("a run without an election or a timeout");
    result.unwrap();
    // "hello", from each member and once more without the first.
    assert_eq!(out.matches(r#""value":"aGVsbG8=""#).count(), 4, "{out}");
}
