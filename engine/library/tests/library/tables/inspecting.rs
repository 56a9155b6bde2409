//! What `gravenutl inspect` shows of keyspaces.

use std::ops::ControlFlow;

use graven::{Error, Store, TableDefinition, Uuid};

use super::JOBS;
use crate::setup::{new_store, small};

fn lines(store: &Store, keyspace: &str, from: Option<&str>, to: Option<&str>) -> graven::Result<Vec<String>> {
    let mut lines = Vec::new();
    store.inspect_entries(keyspace, from, to, |entry| {
        lines.push(format!("{} = {}", entry.key, entry.value));
        ControlFlow::Continue(())
    })?;
    Ok(lines)
}

#[test]
fn keyspaces_are_listed_with_their_types_counts_and_bytes() {
    let (_dir, store) = new_store(&small());
    for (key, value) in
        [("a/1", "old"), ("a/1", "xy"), ("a/22", "z"), ("a-\x1b/", ""), ("plain", "v"), ("/x", "")]
    {
        store.put(key, value).unwrap();
    }
    let emptied = store.table(TableDefinition::<u8, f64>::new("emptied")).unwrap();
    emptied.put(1, 1.0).unwrap();
    emptied.clear().unwrap();

    let listed = store.inspect_keyspaces().unwrap();
    let rows = listed
        .iter()
        .map(|row| (row.name.as_deref(), row.types.as_deref(), row.keys, row.key_bytes, row.value_bytes));
    let expected = [
        (None, None, 2, 7, 1),
        (Some("a"), None, 2, 7, 3),
        (Some("a-\\u{1b}"), None, 1, 4, 0),
        (Some("emptied"), Some("<u8, f64>"), 0, 0, 0),
    ];
    assert_eq!(Vec::from_iter(rows), expected);
    assert_eq!(lines(&store, "", Some("a/2"), None).unwrap(), [r#""a/22" = "z""#, r#""plain" = "v""#]);
    assert_eq!(lines(&store, "", None, Some("/x")).unwrap(), [r#""/x" = """#]);
}

#[test]
fn keys_are_decoded_and_escaped_and_each_is_a_valid_bound() {
    type Key = (String, Vec<u8>, i128, (f32, f64, Option<bool>), Option<Uuid>);
    let (_dir, store) = new_store(&small());
    let table = store.table(TableDefinition::<Key, i16>::new("t")).unwrap();
    table.put(("\x1b\",)\u{202e}\u{e9}\0", b"\xff'\n", i128::MIN, (2.0, -1e300, None), None), -2).unwrap();
    table.put(("z", b"", 0, (f32::INFINITY, -0.0, Some(true)), Some(Uuid([0xab; 16]))), 3).unwrap();
    table.keyspace().put(b"\xfe\x07", "odd").unwrap();
    let expected = [
        "(\"\\u{1b}\\\",)\\u{202e}\u{e9}\\0\", b\"\\xff\\'\\n\", -170141183460469231731687303715884105728, (2.0f32, -1e300, None), None) = -2",
        r#"("z", b"", 0, (inff32, -0.0, true), abababab-abab-abab-abab-abababababab) = 3"#,
        r#"b"\xfe\x07" = "odd""#,
    ];
    assert_eq!(lines(&store, "t", None, None).unwrap(), expected);
    for line in &expected[..2] {
        let key = line.split(" = ").next();
        assert_eq!(lines(&store, "t", key, key).unwrap(), [*line]);
    }
}

#[test]
fn a_bound_of_a_table_needs_no_parentheses() {
    let (_dir, store) = new_store(&small());
    let numbers = store.table(TableDefinition::<f64, ()>::new("numbers")).unwrap();
    for (queue, number) in [("a", 1.5), ("b", 2.5), ("c, d", 3.5)] {
        store.table(JOBS).unwrap().put((queue, 1), "").unwrap();
        numbers.put(number, ()).unwrap();
    }
    let only = |keyspace, bound| lines(&store, keyspace, Some(bound), Some(bound));
    assert_eq!(only("numbers", "2.5").unwrap(), ["(2.5,) = ()"]);
    for bound in ["b", r#""b""#, r#""b", 1"#] {
        assert_eq!(only("jobs", bound).unwrap(), [r#"("b", 1) = """#]);
    }
    assert_eq!(only("jobs", "c, d").unwrap(), [r#"("c, d", 1) = """#]);
    for bound in ["NaN", "-nan", "(NaN,)", "\"b"] {
        let result = only("numbers", bound);
        assert!(matches!(result, Err(Error::InvalidArgument { .. })), "{bound}: {result:?}");
    }
}

#[test]
fn a_table_without_a_record_is_decoded_and_a_plain_keyspace_is_not() {
    let (_dir, store) = new_store(&small());
    for key in [("a", 1), ("b", -1), ("b", 2), ("b\0", 0)] {
        store.put(store.table(JOBS).unwrap().key(key), "x").unwrap();
    }
    let of_b = lines(&store, "jobs", Some(r#"("b")"#), Some(r#"( "b", )"#)).unwrap();
    assert_eq!(of_b, [r#"("b", -1) = "x""#, r#"("b", 2) = "x""#]);

    // The first key is also the encoding of `false`.
    for key in ["plain/&", "plain/ada", "plain/bob"] {
        store.put(key, "").unwrap();
    }
    assert_eq!(lines(&store, "plain", None, Some("ada")).unwrap(), [r#""&" = """#, r#""ada" = """#]);
}

#[test]
fn bad_bounds_and_deep_keys_are_harmless() {
    let (_dir, store) = new_store(&small());
    let missing = lines(&store, "t", None, None).unwrap_err().to_string();
    assert!(missing.contains(r#"the store has no keyspace "t""#), "{missing}");

    store.put("t/", "").unwrap();
    let deep = "(".repeat(100_000);
    for bound in [
        "(",
        "(1",
        "(1 2)",
        "(,)",
        "(1) x",
        "(-)",
        "(x)",
        "(NaN)",
        "(\"\\q\")",
        "(\"\\xff\")",
        "\"a",
        "\"\\\u{e9}\"",
        &deep,
    ] {
        let result = lines(&store, "t", Some(bound), None);
        assert!(matches!(result, Err(Error::InvalidArgument { .. })), "{bound:.20}: {result:?}");
    }

    store.delete("t/").unwrap();
    let table = store.table(TableDefinition::<u8, ()>::new("t")).unwrap();
    table.put(0, ()).unwrap();
    table.keyspace().put([5; 100_000], "").unwrap();
    assert!(lines(&store, "t", None, None).unwrap()[0].starts_with("\"\\u{5}"));
}
