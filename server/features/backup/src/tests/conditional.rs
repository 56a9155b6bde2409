//! The object of a witness.

use hyper::Method;

use super::*;
use crate::conditional::{ConditionalObject, ObjectError};

fn object() -> (Bucket, ConditionalObject) {
    let machine = Machine::new();
    let bucket = Bucket::new(Arc::clone(&machine));
    let object = ConditionalObject::new("s3://bucket/sites/17".parse().unwrap(), "--ca", None);
    (bucket.clone(), object.simulated(owned(&VARIABLES).collect(), machine, Arc::new(bucket)))
}

fn wait<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

#[test]
fn a_conditional_object_is_written_only_at_its_current_version() {
    let (bucket, object) = object();
    wait(async {
        assert_eq!(object.read(9).await, Ok(None));
        assert_eq!(object.write(b"a", Some("1")).await, Ok(None));
        let first = object.write(b"a", None).await.unwrap().unwrap();
        assert_eq!(object.write(b"b", None).await, Ok(None));
        let second = object.write(b"bb", Some(&first)).await.unwrap().unwrap();
        assert_eq!(object.write(b"c", Some(&first)).await, Ok(None));
        assert_eq!(object.read(2).await, Ok(Some((b"bb".to_vec(), second))));
        assert_eq!(object.read(1).await, Err(ObjectError::TooLong));
        assert!(bucket.state().objects.contains_key("sites/17"));
        object.delete().await.unwrap();
        assert!(bucket.state().objects.is_empty());
    });
}

#[test]
fn connections_are_reused_except_after_a_failed_conditional_write() {
    let (bucket, object) = object();
    wait(async {
        assert!(object.write(b"a", None).await.unwrap().is_some());
        let clients = bucket.state().clients;
        assert_eq!(object.write(b"b", None).await, Ok(None));
        assert_eq!(bucket.state().clients, clients);
        assert!(object.read(9).await.unwrap().is_some());
        assert!(bucket.state().clients > clients);
    });
}

#[test]
fn a_conditional_write_with_an_unknown_outcome_is_an_error_and_not_repeated() {
    for fault in [Fault::LostResponse, Fault::Status(500), Fault::Status(503), Fault::Refused, Fault::Silence]
    {
        let ((bucket, object), start) = (object(), true_time());
        bucket.state().faults.push_back(Some(fault));
        assert!(matches!(wait(object.write(b"a", None)), Err(ObjectError::Failed(_))), "{fault:?}");
        assert_eq!(bucket.state().requests.len(), 1, "{fault:?}");
        assert!(true_time().minus(start) <= micros(10 * SECOND), "{fault:?}");
    }
}

#[test]
fn a_conditional_write_is_repeated_only_if_the_store_has_throttled_it() {
    let (bucket, object) = object();
    bucket.state().faults.extend([409, 403, 429].map(|status| Some(Fault::Status(status))));
    wait(async {
        assert_eq!(object.write(b"a", None).await, Ok(None));
        assert!(matches!(object.write(b"a", None).await, Err(ObjectError::Denied(_))));
        assert!(object.write(b"a", None).await.unwrap().is_some());
    });
    assert_eq!(bucket.state().requests.iter().filter(|(method, _)| *method == Method::PUT).count(), 4);
}

#[test]
fn a_long_conditional_object_is_not_downloaded() {
    let (bucket, object) = object();
    bucket.state().objects.insert("sites/17".to_owned(), (vec![0; 1 << 20].into(), true_time()));
    bucket.state().faults.push_back(Some(Fault::SilentBody));
    assert_eq!(wait(object.read(9)), Err(ObjectError::TooLong));
}
