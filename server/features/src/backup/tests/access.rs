//! CAs, AWS profiles and home directories.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use net::tls;
use net::tls::testing::{Identity, TestCa};
use rustls::sign::SingleCertAndKey;

use super::*;
use crate::backup::location::{Cloud, expand_home};
use crate::backup::settings::Settings;

/// Serves one connection on loopback, and responds with an empty listing.
fn serve_https(identity: &Identity) -> (String, std::thread::JoinHandle<()>) {
    let key = tls::parse_key_pair(identity.certificate.as_bytes(), identity.key.as_bytes()).unwrap();
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(tls::provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = Arc::new(config.with_cert_resolver(Arc::new(SingleCertAndKey::from(key))));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("https://{}", listener.local_addr().unwrap());
    let serve = move || {
        let mut stream = rustls::StreamOwned::new(
            rustls::ServerConnection::new(config).unwrap(),
            listener.accept().unwrap().0,
        );
        let (mut request, mut byte) = (Vec::new(), [0]);
        while !request.ends_with(b"\r\n\r\n") && stream.read_exact(&mut byte).is_ok() {
            request.extend(byte);
        }
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 19\r\n\r\n<ListBucketResult/>");
        let _ = stream.flush();
    };
    (endpoint, std::thread::spawn(serve))
}

fn list(location: Location, endpoint: &str, more: &[(&str, &str)]) -> Result<Vec<String>, Error> {
    let variables = [&[("AWS_ENDPOINT", endpoint)], &VARIABLES[1..], more].concat();
    let policy = RetryPolicy::new(crate::backup::clock::system(), Duration::ZERO, |_| {});
    Remote::with_environment(location, None, policy, owned(&variables), None).unwrap().directories()
}

#[test]
fn a_private_ca_or_a_self_signed_certificate_is_trusted() {
    let (dir, bucket) = (tempdir().unwrap(), "s3://bucket".parse::<Location>().unwrap());
    let file = dir.path().join("ca.pem");
    let ca = TestCa::new_with(|params| {
        params.subject_alt_names = vec![rcgen::SanType::IpAddress([127, 0, 0, 1].into())];
    });
    let signed = ca.identity_at("store", &["127.0.0.1"]);
    let bundle = [("AWS_CA_BUNDLE", file.to_str().unwrap())];
    let error = list(bucket.clone(), "https://127.0.0.1:1", &bundle).unwrap_err().to_string();
    assert!(error.contains("AWS_CA_BUNDLE") && error.contains("no such file"), "{error}");
    bucket.clone().with_ca_file(file.clone()).unwrap_err();

    std::fs::write(&file, ca.pem()).unwrap();
    let by_flag = bucket.clone().with_ca_file(file.clone()).unwrap();
    for (identity, location, variables) in
        [(&signed, &bucket, &bundle[..]), (&ca.own_identity(), &by_flag, &[])]
    {
        let (endpoint, server) = serve_https(identity);
        assert_eq!(list(location.clone(), &endpoint, variables).unwrap(), [""; 0]);
        server.join().unwrap();
    }
    let (endpoint, server) = serve_https(&TestCa::new().identity_at("store", &["127.0.0.1"]));
    let error = list(by_flag, &endpoint, &[]).unwrap_err().to_string();
    assert!(error.contains("x509: ") && error.contains("--backup-ca-file"), "{error}");
    server.join().unwrap();
}

/// The proxy's CA is added to the system's, so the test need not change those. The proxy itself is not used.
#[test]
fn without_a_ca_file_certificates_are_verified_by_the_same_rules() {
    let ca = TestCa::new_with(|params| {
        params.subject_alt_names = vec![rcgen::SanType::IpAddress([127, 0, 0, 1].into())];
    });
    let (pem, stranger) = (ca.pem(), TestCa::new().identity_at("store", &["127.0.0.1"]));
    let list_at = |identity: &Identity, skip_verify| {
        let (endpoint, server) = serve_https(identity);
        let variables = [
            ("AWS_PROXY_URL", "http://127.0.0.1:1"),
            ("AWS_PROXY_EXCLUDES", "127.0.0.1"),
            ("AWS_PROXY_CA_CERTIFICATE", &pem),
            ("AWS_ALLOW_INVALID_CERTIFICATES", skip_verify),
        ];
        let listed = list("s3://bucket".parse().unwrap(), &endpoint, &variables);
        server.join().unwrap();
        listed.map_err(|error| error.to_string())
    };
    // webpki rejects a CA as a server's own certificate.
    assert_eq!(list_at(&ca.own_identity(), "false"), Ok(Vec::new()));
    let error = list_at(&stranger, "false").unwrap_err();
    assert!(error.contains("x509: certificate signed by unknown authority"), "{error}");
    assert_eq!(list_at(&stranger, "yes"), Ok(Vec::new()));
}

/// Only reads settings, and builds no client.
#[test]
fn a_profile_adds_what_the_variables_lack() {
    let home = tempdir().unwrap();
    std::fs::create_dir(home.path().join(".aws")).unwrap();
    let credentials = "\u{feff}[default]\naws_access_key_id=other\n[backup]\r\n; note\r\n\
        aws_access_key_id = id\r\naws_secret_access_key = hush # note\r\n";
    let config = "[profile backup]\nregion = one\nservices = local\n[services local]\ns3 =\n  \
        endpoint_url = http://127.0.0.1:1\n[profile sso]\nsso_session = company\n";
    std::fs::write(home.path().join(".aws/credentials"), credentials).unwrap();
    std::fs::write(home.path().join(".aws/config"), config).unwrap();
    let values = |variables: &[(&str, &str)]| {
        let variables = [&[("HOME", home.path().to_str().unwrap())], variables].concat();
        let settings =
            Settings::of(Cloud::S3, owned(&variables)).with_profile().map_err(|error| error.to_string())?;
        let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_REGION", "AWS_ENDPOINT_URL_S3"];
        Ok::<_, String>(names.map(|name| settings.get(name).unwrap_or("-")).join(" "))
    };
    assert_eq!(values(&[]).unwrap(), "- - - -");
    assert_eq!(values(&[("AWS_PROFILE", "backup")]).unwrap(), "id hush one http://127.0.0.1:1");
    let own =
        [("AWS_PROFILE", "backup"), ("AWS_ACCESS_KEY_ID", "own"), ("AWS_ENDPOINT", "http://127.0.0.1:2")];
    assert_eq!(values(&own).unwrap(), "own - one -");
    assert!(values(&[("AWS_PROFILE", "typo")]).unwrap_err().contains("\"typo\" is neither in"));
    assert!(values(&[("AWS_PROFILE", "sso")]).unwrap_err().contains("has sso_session"));
}

#[test]
fn a_leading_tilde_means_the_home_directory() {
    let expand = |text| expand_home(text, Some("/home/me".into()));
    assert_eq!(expand("~/backups"), Ok("/home/me/backups".into()));
    assert_eq!(expand("./~/backups"), Ok("./~/backups".into()));
    assert!(expand("~you/backups").is_err() && expand_home("~/backups", None).is_err());
}
