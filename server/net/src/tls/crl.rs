//! Files of certificate revocation lists. A chain with several CAs has one list for each, often in one file.

use crate::tls::der::Der;
use crate::tls::pem::Pem;
use crate::tls::x509::revoked_serials;

/// The serial numbers of all lists in a PEM or DER file, without leading zeros.
///
/// # Errors
/// If there is no list, or a part is malformed: skipping it could admit a revoked certificate.
pub fn parse_crl_file(bytes: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let pem = Pem::parse(bytes);
    if let Some(reason) = pem.malformed.first() {
        return Err(format!("x509: malformed crl: {reason}"));
    }
    let blocks = pem.blocks.iter().filter(|block| block.label == "X509 CRL");
    let mut parts: Vec<&[u8]> = blocks.map(|block| &block.der[..]).collect();
    if parts.is_empty() {
        parts.push(bytes);
    }
    let mut serials = Vec::new();
    for part in parts {
        let lists = Der(part).list(|rest| revoked_serials(rest.any()?.encoding));
        let lists = lists.filter(|lists| !lists.is_empty()).ok_or("x509: malformed crl")?;
        serials.extend(lists.into_iter().flatten().map(<[u8]>::to_vec));
    }
    Ok(serials)
}

#[cfg(test)]
mod tests {
    use base64::prelude::*;

    use super::*;
    use crate::tls::testing::TestCa;

    #[test]
    fn every_list_in_a_file_counts() {
        let lists = [TestCa::new().crl(&[1]), TestCa::new().crl(&[2, 3])];
        let pem = |der: &Vec<u8>| {
            format!(
                "-----BEGIN X509 CRL-----\r\n{}\r\n-----END X509 CRL-----\r\n",
                BASE64_STANDARD.encode(der)
            )
        };
        let text: String = lists.iter().map(pem).collect();
        for file in [lists.concat(), text.into_bytes()] {
            assert_eq!(parse_crl_file(&file).unwrap(), [[1], [2], [3]]);
            for cut in [0, file.len() - 40] {
                assert!(parse_crl_file(&file[..cut]).unwrap_err().starts_with("x509: malformed crl"));
            }
        }
    }
}
