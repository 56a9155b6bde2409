//! Values of `Json`. They are not among the other tests, because serde_json's comparisons would make their types
//! ambiguous.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::fmt::Debug;

use graven::{Error, Json, Store, Table};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

#[track_caller]
fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(good: T, bad: impl IntoIterator<Item = T>) {
    let store = Store::temporary().unwrap();
    let table = Table::<u8, Json<T>>::new(store.keyspace("t").unwrap());
    table.put(0, &good).unwrap();
    for value in bad {
        for result in [table.put(0, &value), table.put(0, Json(value))] {
            assert!(matches!(result, Err(Error::InvalidArgument { .. })), "{result:?}");
        }
    }
    assert_eq!(table.get(0), Ok(Some(Json(good))));
}

#[derive(Serialize, Deserialize, PartialEq, Debug)]
struct Newtype(Option<u8>);

#[derive(Serialize, Deserialize, PartialEq, Debug)]
enum Shape {
    Point,
    Circle(Option<f32>),
    Line { length: Option<f64> },
    Group(Vec<Shape>),
}

#[derive(Serialize, Deserialize, PartialEq, Debug)]
struct Sparse {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    required: Vec<u8>,
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    patch: Option<Option<u8>>,
}

fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Option<u8>>, D::Error> {
    Option::deserialize(field).map(Some)
}

#[test]
fn a_put_fails_unless_its_value_can_be_read_back() {
    check(vec![0.1, -0.0, f64::MAX], [vec![1.0, f64::NAN], vec![f64::NEG_INFINITY]]);
    check(Some(1.5), [Some(f64::INFINITY)]);
    check(vec![None, Some(Some(1_u8))], [vec![Some(None)]]);
    check(None, [Some(())]);
    check(Some(Newtype(Some(1))), [Some(Newtype(None))]);
    check(Some(serde_json::json!([null])), [Some(serde_json::Value::Null)]);
    check(BTreeMap::from([(1, Some(1.0_f32))]), [BTreeMap::from([(1, Some(f32::NAN))])]);
    check(Sparse { required: vec![1], patch: Some(None) }, [Sparse { required: vec![], patch: None }]);
    let deep = (0..100).fold(Shape::Point, |inner, _| Shape::Group(vec![inner]));
    let bad = [deep, Shape::Circle(Some(f32::NAN)), Shape::Line { length: Some(f64::INFINITY) }];
    check(Some(Shape::Circle(None)), bad.map(Some));
}

#[test]
fn json_is_known_by_the_name_of_its_type_in_any_module() {
    #[derive(Serialize, Deserialize, Debug)]
    struct Newtype(Option<u8>);

    let store = Store::temporary().unwrap();
    let keyspace = store.keyspace("t").unwrap();
    Table::<u8, Json<crate::Newtype>>::new(keyspace.clone()).put(0, &crate::Newtype(Some(7))).unwrap();
    let Json(moved) = Table::<u8, Json<Newtype>>::new(keyspace.clone()).get(0).unwrap().unwrap();
    assert_eq!(moved.0, Some(7));
    let error = Table::<u8, Json<Shape>>::new(keyspace).get(0).unwrap_err();
    assert!(error.to_string().contains("has the types <u8, Json<crate::Newtype>>, not"), "{error}");
}
