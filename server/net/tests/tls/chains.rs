//! The verdicts on chains. `tests/compat/go/chains` compares many more with Go's.

use std::time::Duration;

use net::tls::testing::TestCa;
use net::tls::{ParsedCertificate, PresentedChain, Side, TrustAnchors};
use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, CustomExtension, DnType,
    ExtendedKeyUsagePurpose as Usage, GeneralSubtree, IsCa, KeyPair, KeyUsagePurpose, NameConstraints,
    PublicKeyData, SanType, SignatureAlgorithm, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, UnixTime};

use crate::x509::{element, sequence};

type Adjust = fn(&mut CertificateParams);

/// 2027-01-15T08:00:00Z.
const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));

fn ders(pem: &str) -> Vec<CertificateDer<'static>> {
    net::tls::certificates(pem.as_bytes()).unwrap()
}

/// The reason to reject a client. Empty if it is accepted.
fn verdict(anchors: &str, presented: &str) -> String {
    let (anchors, presented) = (TrustAnchors::new(ders(anchors)).unwrap(), ders(presented));
    let chain = PresentedChain::parse(&presented[0], &presented[1..]);
    let result = chain.and_then(|chain| anchors.verify(&chain, Side::Client, NOW));
    result.err().map(|rejection| rejection.to_string()).unwrap_or_default()
}

#[track_caller]
fn assert_verdict(found: &str, expected: &str) {
    assert!(
        found.contains(expected) && found.is_empty() == expected.is_empty(),
        "{found:?} is not {expected:?}"
    );
}

fn verdict_of_three(root: Adjust, intermediate: Adjust, leaf: impl FnOnce(&mut CertificateParams)) -> String {
    let root = TestCa::new_with(root);
    let intermediate = root.intermediate_with("intermediate", intermediate);
    verdict(&root.pem(), &(intermediate.identity_with("leaf", leaf).certificate + &intermediate.pem()))
}

fn unchanged(_: &mut CertificateParams) {}

/// Adds the critical extension 2.5.29.`id`.
fn critical(params: &mut CertificateParams, id: u64, value: Vec<u8>) {
    let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, id], value);
    extension.set_criticality(true);
    params.custom_extensions.push(extension);
}

fn permit(params: &mut CertificateParams, subtree: GeneralSubtree) {
    params.name_constraints =
        Some(NameConstraints { permitted_subtrees: vec![subtree], excluded_subtrees: vec![] });
}

#[test]
fn an_anchor_is_checked_like_an_intermediate() {
    let cannot_sign = "parent certificate cannot sign this kind of certificate";
    let cases: [(Adjust, &str); 12] = [
        (unchanged, ""),
        (|ca| ca.not_after = date_time_ymd(2027, 1, 15), "is after 2027-01-15T00:00:00Z (CA \""),
        (|ca| ca.not_before = date_time_ymd(2027, 1, 16), "is before 2027-01-16T00:00:00Z (CA \""),
        (|ca| ca.is_ca = IsCa::ExplicitNoCa, cannot_sign),
        (|ca| ca.is_ca = IsCa::NoCa, cannot_sign),
        (|ca| ca.key_usages = vec![KeyUsagePurpose::DigitalSignature], cannot_sign),
        (|ca| ca.key_usages.clear(), ""),
        (|ca| ca.extended_key_usages = vec![Usage::ServerAuth], "incompatible key usage (CA \""),
        (|ca| ca.extended_key_usages = vec![Usage::Any], ""),
        (|ca| critical(ca, 99, vec![5, 0]), "unhandled critical extension 2.5.29.99 (CA \""),
        (|ca| permit(ca, GeneralSubtree::DnsName("other".into())), "DNS name \"localhost\" is not permitted"),
        (|ca| permit(ca, GeneralSubtree::DnsName("localhost".into())), ""),
    ];
    for (adjust, expected) in cases {
        assert_verdict(&verdict_of_three(adjust, unchanged, unchanged), expected);
        assert_verdict(&verdict_of_three(unchanged, adjust, unchanged), expected);
    }
    let last: Adjust = |ca| ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    assert_verdict(&verdict_of_three(last, unchanged, unchanged), "too many intermediates");
    assert_verdict(
        &verdict_of_three(|ca| ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(1)), last, unchanged),
        "",
    );
}

#[test]
fn a_trusted_leaf_is_accepted_but_cannot_sign() {
    let pinned = TestCa::new_with(|params| params.is_ca = IsCa::ExplicitNoCa);
    assert_verdict(&verdict(&pinned.pem(), &pinned.pem()), "");
    assert_verdict(&verdict(&pinned.pem(), &pinned.identity("root").certificate), "cannot sign");
}

#[test]
fn checks_the_leaf() {
    let cases: [(Adjust, &str); 7] = [
        (|leaf| leaf.is_ca = IsCa::Ca(BasicConstraints::Unconstrained), ""),
        (|leaf| leaf.extended_key_usages = vec![Usage::Any], ""),
        (|leaf| leaf.extended_key_usages = vec![Usage::ServerAuth], "incompatible key usage"),
        (|leaf| leaf.not_before = date_time_ymd(2027, 1, 15) + Duration::from_secs(8 * 3600), ""),
        (|leaf| leaf.not_after = date_time_ymd(2027, 1, 15) + Duration::from_secs(8 * 3600 + 1), ""),
        (|leaf| leaf.not_after = date_time_ymd(2027, 1, 15) + Duration::from_secs(8 * 3600), "has expired"),
        (
            |leaf| critical(leaf, 17, sequence(&[])),
            "duplicate extension with OID \"2.5.29.17\" (certificate 1 of",
        ),
    ];
    for (adjust, expected) in cases {
        assert_verdict(&verdict_of_three(unchanged, unchanged, adjust), expected);
    }
    let ca = TestCa::new();
    assert_verdict(&verdict(&ca.pem(), &ca.version_1_identity("old").certificate), "");
}

#[test]
fn name_constraints_apply_to_every_kind_of_name() {
    let constrained: Adjust = |ca| {
        let subtrees = |names: &[(u8, &[u8])]| -> Vec<u8> {
            names.iter().flat_map(|(tag, name)| sequence(&[element(*tag, name)])).collect()
        };
        let permitted =
            subtrees(&[(0x82, b"db.test"), (0x81, b"corp.test"), (0x81, b"a@b.test"), (0x86, b".mesh.test")]);
        critical(
            ca,
            30,
            sequence(&[element(0xa0, &permitted), element(0xa1, &subtrees(&[(0x82, b"x.db.test")]))]),
        );
    };
    let network: Adjust =
        |ca| permit(ca, GeneralSubtree::IpAddress(CidrSubnet::from_v4_prefix([10, 0, 0, 0], 8)));
    let dns = |name: &str| SanType::DnsName(name.try_into().unwrap());
    let email = |name: &str| SanType::Rfc822Name(name.try_into().unwrap());
    let uri = |name: &str| SanType::URI(name.try_into().unwrap());
    for (name, expected) in [
        (dns("M1.DB.test"), ""),
        (dns("*.m1.db.test"), ""),
        (dns("mydb.test"), "not permitted"),
        (dns("a.x.db.test"), "excluded"),
        (dns("*.db.test"), "excluded"),
        (email("app@corp.test"), ""),
        (email("\"a\"@B.test"), ""),
        (email("A@b.test"), "not permitted"),
        (uri("spiffe://u@a.mesh.test:1/app"), ""),
        (uri("spiffe://mesh.test/app"), "not permitted"),
        (uri("spiffe://a.mesh.test@other/"), "not permitted"),
        (uri("urn:a.mesh.test"), "cannot be matched"),
        (SanType::IpAddress([10, 255, 0, 1].into()), ""),
        (SanType::IpAddress([11, 0, 0, 0].into()), "not permitted"),
        (SanType::IpAddress("::1".parse().unwrap()), "not permitted"),
    ] {
        assert_verdict(
            &verdict_of_three(network, constrained, |leaf| leaf.subject_alt_names = vec![name]),
            expected,
        );
    }
}

#[test]
fn policies_count_only_if_a_ca_requires_one() {
    fn policy(number: u8) -> Vec<u8> {
        element(6, &[0x2a, number])
    }
    fn assert_policy(params: &mut CertificateParams, policy: Vec<u8>) {
        critical(params, 32, sequence(&[sequence(&[policy])]));
    }
    fn require_first(ca: &mut CertificateParams) {
        assert_policy(ca, policy(1));
        critical(ca, 36, sequence(&[element(0x80, &[0])]));
    }
    let map_to_second: Adjust = |ca| {
        require_first(ca);
        critical(ca, 33, sequence(&[sequence(&[policy(1), policy(2)])]));
    };
    let inhibit_any: Adjust = |ca| {
        require_first(ca);
        critical(ca, 54, element(2, &[0]));
    };
    let any = element(6, &[0x55, 0x1d, 0x20, 0]);
    let cases: [(Adjust, _, _); 7] = [
        (|ca| assert_policy(ca, policy(1)), policy(2), ""),
        (require_first, policy(1), ""),
        (require_first, policy(2), "invalid policies"),
        (require_first, any.clone(), ""),
        (inhibit_any, any, "invalid policies"),
        (map_to_second, policy(2), ""),
        (map_to_second, policy(1), "invalid policies"),
    ];
    for (ca, policy, expected) in cases {
        assert_verdict(&verdict_of_three(unchanged, ca, |leaf| assert_policy(leaf, policy)), expected);
    }
}

#[test]
fn the_search_tries_at_most_100_issuers() {
    let root = TestCa::new();
    let issuer = root.intermediate_with("issuer", unchanged);
    let leaf = issuer.identity("leaf").certificate;
    let namesakes: Vec<String> = (0..99).map(|_| root.intermediate_with("issuer", unchanged).pem()).collect();
    let presented = |count: usize| [leaf.clone(), namesakes[..count].concat(), issuer.pem()].concat();
    assert_verdict(&verdict(&root.pem(), &presented(98)), "");
    assert_verdict(&verdict(&root.pem(), &presented(99)), "signature check attempts limit reached");
    // A root that has signed itself ends the search.
    let unknown = verdict("", &(presented(0) + &root.pem()));
    assert_eq!(unknown, "x509: certificate signed by unknown authority");
}

#[test]
fn names_a_small_rsa_key() {
    struct RsaKey(Vec<u8>);
    impl PublicKeyData for RsaKey {
        fn der_bytes(&self) -> &[u8] {
            &self.0
        }
        fn algorithm(&self) -> &'static SignatureAlgorithm {
            &rcgen::PKCS_RSA_SHA256
        }
    }
    let key = RsaKey(sequence(&[element(2, &[&[0][..], &[0xff; 128]].concat()), element(2, &[3])]));
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "small");
    let issuer =
        rcgen::Issuer::from_params(&params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    let pem = params.signed_by(&key, &issuer).unwrap().pem();
    assert_verdict(
        &verdict(&pem, &pem),
        "certificate \"small\" has an RSA key of 1024 bits; use RSA of 2048",
    );
}

#[test]
fn matches_hosts_like_go() {
    let identity =
        TestCa::new().identity_at("common", &["*.db", "Exact.test", "etcd.1", "a*.test", "10.0.0.1", "::1"]);
    let der = ders(&identity.certificate).remove(0);
    let certificate = ParsedCertificate::parse(&der).unwrap();
    for host in ["m1.db", "M1.DB.", "exact.TEST", "etcd.1", "a*.test", "10.0.0.1", "::ffff:10.0.0.1", "[::1]"]
    {
        assert!(certificate.verify_hostname(host).is_ok(), "{host}");
    }
    for host in
        ["db", ".db", "a.m1.db", "m1.db..", "-m.db", "ab.test", "common", "10.0.0.1.", "m1.db:2379", ""]
    {
        assert!(certificate.verify_hostname(host).is_err(), "{host}");
    }
}

#[test]
fn rejects_every_truncation_and_every_flipped_bit() {
    let ca = TestCa::new();
    let anchors = TrustAnchors::new(vec![ca.der().clone()]).unwrap();
    let der = ders(&ca.identity("leaf").certificate).remove(0).to_vec();
    let is_accepted = |der: &[u8]| {
        PresentedChain::parse(&der.into(), &[])
            .is_ok_and(|chain| anchors.verify(&chain, Side::Server, NOW).is_ok())
    };
    assert!(is_accepted(&der));
    for at in 0..der.len() {
        assert!(!is_accepted(&der[..at]));
        for bit in 0..8 {
            let mut corrupt = der.clone();
            corrupt[at] ^= 1 << bit;
            assert!(!is_accepted(&corrupt), "byte {at}, bit {bit} of {der:02x?}");
        }
    }
}
