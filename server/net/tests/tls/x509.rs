//! The certificate and CRL reader, including unusual input that stricter parsers reject.

use std::net::IpAddr;

use net::tls::{Certificate, revoked_serials};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, date_time_ymd};

const SEQUENCE: u8 = 0x30;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

#[test]
fn parses_a_certificate_and_never_panics_on_corruption() {
    let mut params = CertificateParams::new(["a.example".to_owned(), "10.0.0.1".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, "root");
    params.serial_number = Some(vec![0, 0x81, 2].into());
    (params.not_before, params.not_after) = (date_time_ymd(2024, 2, 29), date_time_ymd(2051, 1, 1));
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let der = params.self_signed(&key).unwrap().der().to_vec();
    let parsed = Certificate::parse(&der).unwrap();
    assert_eq!((parsed.serial, parsed.common_name.as_str()), (&[0x81, 2][..], "root"));
    assert_eq!(parsed.valid, (1_709_164_800, 2_556_144_000));
    assert_eq!(parsed.hosts, ["a.example"]);
    assert_eq!(parsed.addresses, [IpAddr::from([10, 0, 0, 1])]);
    assert!(parsed.is_for_servers && !parsed.is_for_clients);
    for length in 0..der.len() {
        assert!(Certificate::parse(&der[..length]).is_none());
        for byte in [0, 0x30, 0x84, 0xff] {
            let mut corrupt = der.clone();
            corrupt[length] = byte;
            let _ = (Certificate::parse(&corrupt), revoked_serials(&corrupt));
        }
    }
}

pub(crate) fn element(tag: u8, contents: &[u8]) -> Vec<u8> {
    let length = u8::try_from(contents.len()).unwrap();
    [&[tag][..], if length < 0x80 { &[] } else { &[0x81] }, &[length], contents].concat()
}

pub(crate) fn sequence(fields: &[Vec<u8>]) -> Vec<u8> {
    element(SEQUENCE, &fields.concat())
}

/// A name attribute with the OID 2.5.4.`id`. 3 is the common name.
fn attribute(id: u8, tag: u8, text: &[u8]) -> Vec<u8> {
    sequence(&[element(6, &[0x55, 4, id]), element(tag, text)])
}

/// A certificate without the version field, which means version 1.
fn certificate(serial: &[u8], time: (u8, &str), subject: &[Vec<u8>], extensions: &[Vec<u8>]) -> Vec<u8> {
    let time = element(time.0, time.1.as_bytes());
    let (empty, name) = (sequence(&[]), sequence(&[element(0x31, &subject.concat())]));
    let mut fields =
        vec![element(2, serial), empty.clone(), name.clone(), sequence(&[time.clone(), time]), name, empty];
    fields.extend((!extensions.is_empty()).then(|| element(0xa3, &sequence(extensions))));
    sequence(&[sequence(&fields)])
}

const EPOCH: (u8, &str) = (UTC_TIME, "700101000000Z");

#[test]
fn accepts_any_serial_number_in_version_1_certificates_and_crls() {
    for (serial, expected) in
        [(&[7; 40][..], &[7; 40][..]), (&[0xff, 1], &[0xff, 1]), (&[0, 0, 5], &[5]), (&[0], &[])]
    {
        let der = certificate(serial, EPOCH, &[], &[]);
        let parsed = Certificate::parse(&der).unwrap();
        assert_eq!((parsed.serial, parsed.is_for_servers, parsed.is_for_clients), (expected, true, true));
        let time = element(EPOCH.0, EPOCH.1.as_bytes());
        let entries = sequence(&[sequence(&[element(2, serial), time.clone()])]);
        let crl = sequence(&[sequence(&[sequence(&[]), sequence(&[]), time, entries])]);
        assert_eq!(revoked_serials(&crl), Some(vec![expected]));
    }
}

#[test]
fn accepts_old_and_far_dates() {
    for (tag, text, seconds) in [
        (UTC_TIME, "500101000000Z", -631_152_000),
        (UTC_TIME, "491231235959Z", 2_524_607_999),
        (UTC_TIME, "161231235960Z", 1_483_228_800),
        (GENERALIZED_TIME, "00010101000000Z", -62_135_596_800),
        (GENERALIZED_TIME, "20240229000000Z", 1_709_164_800),
        (GENERALIZED_TIME, "99991231235959Z", 253_402_300_799),
    ] {
        let der = certificate(&[1], (tag, text), &[], &[]);
        assert_eq!(Certificate::parse(&der).unwrap().valid, (seconds, seconds), "{text}");
    }
}

#[test]
fn accepts_all_string_types_and_takes_the_last_common_name() {
    for (subject, expected) in [
        (vec![attribute(3, 0x13, b"a_b@*")], "a_b@*"), // PrintableString with invalid characters
        (vec![attribute(3, 0x14, b"\xe9")], "\u{e9}"), // TeletexString, which Go reads as Latin-1
        (vec![attribute(3, 0x16, b"ia5")], "ia5"),
        (vec![attribute(3, 0x1e, b"\0a\0\xe9")], "a\u{e9}"), // BMPString
        (vec![attribute(10, 0x1c, b"\0\0\0o"), attribute(3, 0x0c, b"n")], "n"), // UniversalString
        (vec![attribute(3, 0x0c, b"z"), attribute(3, 0x0c, b"a")], "a"), // an unsorted SET
    ] {
        let der = certificate(&[1], EPOCH, &subject, &[]);
        assert_eq!(Certificate::parse(&der).unwrap().common_name, expected);
    }
}

#[test]
fn skips_unknown_extensions_and_alternative_names() {
    let unknown = sequence(&[element(6, &[0x2a; 60]), element(1, &[0xff]), element(4, b"not DER")]);
    let names = sequence(&[
        element(0xa0, b"?"),
        element(0x86, b"uri"),
        element(0x82, b"h\xff"),
        element(0x87, &[0; 16]),
    ]);
    let names = sequence(&[element(6, &[0x55, 0x1d, 0x11]), element(4, &names)]);
    let der = certificate(&[1], EPOCH, &[], &[unknown, names]);
    let parsed = Certificate::parse(&der).unwrap();
    assert_eq!(
        (parsed.hosts, parsed.addresses),
        (vec!["h\u{fffd}".to_owned()], vec![IpAddr::from([0u8; 16])])
    );
}

#[test]
fn rejects_a_malformed_alternative_name() {
    let names = sequence(&[element(0x87, b"?"), element(0x82, b"host")]);
    let names = sequence(&[element(6, &[0x55, 0x1d, 0x11]), element(4, &names)]);
    assert!(Certificate::parse(&certificate(&[1], EPOCH, &[], &[names])).is_none());
}
