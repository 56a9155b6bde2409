//! `gravenctl get --decode` and `du` on the keys and values of Kubernetes.

use harness::test_support::{Server, binary};
use serde_json::Value;

const POD: &[u8] = include_bytes!("../../release/pages/pod.pb");

fn run(server: &Server, line: &str, stdin: &[u8]) -> (String, String, i32) {
    let (stdout, stderr, code) =
        super::run(&binary("gravenctl"), server, &Vec::from_iter(line.split(' ')), stdin);
    (String::from_utf8(stdout).unwrap(), stderr, code)
}

fn put(server: &Server, key: &str, value: &[u8]) {
    assert_eq!(run(server, &format!("put {key}"), value).2, 0);
}

#[test]
fn get_prints_objects_as_yaml_and_other_values_as_escaped_bytes() {
    let server = Server::start(&[]).unwrap();
    let get = |line: &str| run(&server, &format!("get {line}"), b"");
    put(&server, "/objects/a", POD);
    put(&server, "/objects/b", br#"{"kind":"Widget","apiVersion":"a/v1","spec":"\u001b[2J"}"#);
    let (pod, ..) = get("/objects/a --decode");
    assert!(pod.starts_with("/objects/a\napiVersion: v1\nkind: Pod\n"), "{pod}");
    assert!(
        pod.contains("image: web:1.1\n") && pod.contains("# managedFields: ") && !pod.contains("f:spec"),
        "{pod}"
    );
    assert!(get("/objects/a --decode --show-managed-fields").0.contains("f:spec"));
    let both =
        pod.replace("/objects/a\n", "") + "---\napiVersion: a/v1\nkind: Widget\nspec: \"\\u001B[2J\"\n";
    assert_eq!(get("/objects/ --prefix --decode --print-value-only").0, both);

    for (value, printed, note) in [
        (&b"plain\x1b"[..], "plain\\x1b", ""),
        (b"k8s\0\xff", "k8s\\x00\\xff", "malformed"),
        (b"k8s:enc:kms:v2:\xff", "k8s:enc:kms:v2:\\xff", "encrypted by the API server with kms"),
    ] {
        put(&server, "/\x1b", value);
        let (stdout, stderr, code) = get("/\x1b --decode");
        assert_eq!((stdout, code), (format!("/\\x1b\n{printed}\n"), 0));
        assert!(
            stderr.contains(note) && stderr.is_empty() == note.is_empty() && !stderr.contains('\x1b'),
            "{stderr}"
        );
    }
    for line in ["a --decode -w json", "a --decode --hex", "a --show-managed-fields"] {
        let (_, stderr, code) = get(line);
        assert!(stderr.contains("--decode") && code == 128, "{line}: {stderr}");
    }
}

#[test]
fn du_shows_the_resources_beside_single_keys() {
    let server = Server::start(&[]).unwrap();
    put(&server, "/registry/pods/shop/web", POD);
    put(&server, "/registry/configmaps/shop/settings", b"small");
    put(&server, "compact_rev_key", b"3");
    let prefixes = |flags: &str, keys: u64| {
        let du: Value = serde_json::from_str(&run(&server, &format!("du -w json{flags}"), b"").0).unwrap();
        assert!(du["total"]["keys"] == keys && du["direct"]["keys"] == 1, "{du}");
        Vec::from_iter(du["children"].as_array().unwrap().iter().map(|row| row["prefix"].clone()))
    };
    assert_eq!(prefixes("", 3), ["/registry/pods/", "/registry/configmaps/"]);
    assert_eq!(prefixes(" --limit 1", 3), ["/registry/pods/"]);
    for depth in [" --depth 2", " --depth 16"] {
        assert_eq!(prefixes(depth, 3), ["/registry/pods/shop/", "/registry/configmaps/shop/"]);
    }
    put(&server, "/probe", b"1");
    assert_eq!(prefixes("", 4), ["/registry/pods/", "/registry/configmaps/", "/"]);
    put(&server, "other/a/b/c", b"1");
    assert_eq!(prefixes(" --limit 1", 5), ["/registry/pods/"]);
}
