//! Old names of public items, kept so that released programs compile.

use rustls::{
    Error,
    pki_types::{CertificateDer, UnixTime},
    sign::CertifiedKey,
};

use crate::{
    FileError, KeyPairError, PresentedChain, Side, TrustAnchors, error_text, parse_key_pair, revoked_serials,
    system_roots,
};

#[doc(hidden)]
#[deprecated(note = "use `FileError`")]
pub type Unusable = FileError;
#[doc(hidden)]
#[deprecated(note = "use `KeyPairError`")]
pub type Wrong = KeyPairError;
#[doc(hidden)]
#[deprecated(note = "use `parse_key_pair`")]
pub fn pair(certificate: &[u8], key: &[u8]) -> Result<CertifiedKey, KeyPairError> {
    parse_key_pair(certificate, key)
}
#[doc(hidden)]
#[deprecated(note = "use `revoked_serials`")]
pub fn revoked(der: &[u8]) -> Option<Vec<&[u8]>> {
    revoked_serials(der)
}
#[doc(hidden)]
#[deprecated(note = "use `TrustAnchors::verify`")]
pub fn verify_directly_trusted(
    certificate: &CertificateDer<'_>,
    side: Side,
    now: UnixTime,
) -> Result<(), Error> {
    Ok(TrustAnchors::new(vec![certificate.clone().into_owned()])?.verify(
        &PresentedChain::parse(certificate, &[])?,
        side,
        now,
    )?)
}
#[doc(hidden)]
#[deprecated(note = "use `TrustAnchors::verify`")]
#[expect(deprecated, reason = "an older name of the same function")]
pub fn stands_alone(certificate: &CertificateDer<'_>, side: Side, now: UnixTime) -> Result<(), Error> {
    verify_directly_trusted(certificate, side, now)
}
#[doc(hidden)]
#[deprecated(note = "use `system_roots`")]
pub fn systems_authorities() -> Vec<CertificateDer<'static>> {
    system_roots()
}
#[doc(hidden)]
#[deprecated(note = "use `error_text`")]
pub fn words(error: &Error) -> String {
    error_text(error)
}
#[doc(hidden)]
#[deprecated(note = "use `impl_signature_verification`")]
#[macro_export]
macro_rules! asks_for_the_key {
    () => {
        $crate::impl_signature_verification!();
    };
}

#[cfg(any(test, feature = "testing"))]
pub(crate) mod test_names {
    use crate::testing::{Identity, TestCa, client_config};
    #[doc(hidden)]
    #[deprecated(note = "use `TestCa`")]
    pub type Authority = TestCa;
    #[doc(hidden)]
    #[deprecated(note = "use `client_config`")]
    pub fn config(
        cas: &[&TestCa],
        identity: Option<&Identity>,
        versions: &[&'static rustls::SupportedProtocolVersion],
    ) -> rustls::ClientConfig {
        client_config(cas, identity, versions)
    }
    impl TestCa {
        #[doc(hidden)]
        #[deprecated(note = "use `own_identity`")]
        pub fn itself(&self) -> Identity {
            self.own_identity()
        }
    }
    impl TestCa {
        #[doc(hidden)]
        #[deprecated(note = "use `crl`")]
        pub fn revocations(&self, serials: &[u64]) -> Vec<u8> {
            self.crl(serials)
        }
    }
}
