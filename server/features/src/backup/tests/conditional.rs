//! The object of a witness.

use hyper::Method;

use super::*;
use crate::witness::bucket_store::BucketStore;
use crate::witness::{Problem, Store as _, Stored};

fn object() -> (Bucket, BucketStore) {
    let machine = Machine::new();
    let bucket = Bucket::new(Arc::clone(&machine));
    let object = BucketStore::new("s3://bucket/sites/17".parse().unwrap(), None);
    (bucket.clone(), object.simulated(owned(&VARIABLES).collect(), machine, Arc::new(bucket)))
}

fn at(version: &str) -> Stored {
    Stored { bytes: Vec::new(), version: version.to_owned() }
}

fn wait<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

#[test]
fn a_conditional_object_is_written_only_at_its_current_version() {
    let (bucket, object) = object();
    wait(async {
        assert_eq!(object.read().await, Ok(None));
        assert_eq!(object.write(b"a", Some(&at("1"))).await, Ok(None));
        let first = object.write(b"a", None).await.unwrap().unwrap();
        assert_eq!(object.write(b"b", None).await, Ok(None));
        let second = object.write(b"bb", Some(&at(&first))).await.unwrap().unwrap();
        assert_eq!(object.write(b"c", Some(&at(&first))).await, Ok(None));
        assert_eq!(object.read().await, Ok(Some(Stored { bytes: b"bb".to_vec(), version: second.clone() })));
        assert!(object.write(&[0; 4097], Some(&at(&second))).await.unwrap().is_some());
        assert!(matches!(object.read().await, Err(Problem::Malformed(_))));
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
        assert!(object.read().await.unwrap().is_some());
        assert!(bucket.state().clients > clients);
    });
}

#[test]
fn a_conditional_write_with_an_unknown_outcome_is_an_error_and_not_repeated() {
    for fault in [Fault::LostResponse, Fault::Status(500), Fault::Status(503), Fault::Refused, Fault::Silence]
    {
        let ((bucket, object), start) = (object(), true_time());
        bucket.state().faults.push_back(Some(fault));
        assert!(matches!(wait(object.write(b"a", None)), Err(Problem::Unreachable(_))), "{fault:?}");
        assert_eq!(bucket.state().requests.len(), 1, "{fault:?}");
        assert!(true_time().minus(start) <= micros(10 * SECOND), "{fault:?}");
    }
}

#[test]
fn a_conditional_write_is_repeated_only_if_the_store_asks_for_that() {
    let (bucket, object) = object();
    let reject = |statuses: &[u16]| {
        bucket.state().faults.extend(statuses.iter().map(|status| Some(Fault::Status(*status))))
    };
    wait(async {
        reject(&[403, 409, 429]);
        assert!(matches!(object.write(b"a", None).await, Err(Problem::Denied(_))));
        let version = object.write(b"a", None).await.unwrap().unwrap();
        reject(&[409; 6]);
        assert!(matches!(object.write(b"b", Some(&at(&version))).await, Err(Problem::Unreachable(_))));
        assert!(object.write(b"b", Some(&at(&version))).await.unwrap().is_some());
    });
    assert_eq!(bucket.state().requests.iter().filter(|(method, _)| *method == Method::PUT).count(), 11);
}

#[test]
fn a_conditional_object_keeps_its_credentials_until_the_store_rejects_them() {
    let ((bucket, object), file) = (object(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, "[default]\naws_access_key_id = id\naws_secret_access_key = hush\n").unwrap();
    let files = ["AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"]
        .map(|name| (name.to_owned(), file.path().display().to_string()));
    let variables = owned(&VARIABLES).filter(|(name, _)| name.ends_with("ENDPOINT")).chain(files);
    let object = object.simulated(variables.collect(), Machine::new(), Arc::new(bucket.clone()));
    wait(async {
        assert!(object.write(b"a", None).await.unwrap().is_some());
        // Loading the credentials again now fails.
        std::fs::write(&file, "[default]\nsso_session = unsupported\n").unwrap();
        assert_eq!(object.write(b"a", None).await, Ok(None));
        for fault in [Fault::Status(503), Fault::Refused, Fault::Silence, Fault::Status(400)] {
            let clients = bucket.state().clients;
            bucket.state().faults.push_back(Some(fault));
            assert!(matches!(object.write(b"a", None).await, Err(Problem::Unreachable(_))), "{fault:?}");
            assert!(bucket.state().clients > clients, "the connection before {fault:?} was reused");
        }
        assert!(matches!(object.read().await, Err(Problem::Invalid(_))));
    });
}

#[test]
fn a_long_conditional_object_is_not_downloaded() {
    let (bucket, object) = object();
    bucket.state().objects.insert("sites/17".to_owned(), (vec![0; 1 << 20].into(), true_time()));
    bucket.state().faults.push_back(Some(Fault::SilentBody));
    assert!(matches!(wait(object.read()), Err(Problem::Malformed(_))));
}
