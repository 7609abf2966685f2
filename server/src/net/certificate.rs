//! Reads an X.509 certificate's expiry time and user names.

use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use crate::config::CertificateUser;

/// When a certificate (DER) expires, in seconds since 1970; `None` if it cannot be read.
pub fn end_s(der: &[u8]) -> Option<u64> {
    Some(Certificate::from_der(der).ok()?.tbs_certificate().validity().not_after.to_unix_duration().as_secs())
}

/// The names in the field of a certificate (DER) that `kind` selects; empty if it cannot be read.
pub fn user_names(der: &[u8], kind: CertificateUser) -> Vec<String> {
    let Ok(certificate) = Certificate::from_der(der) else { return Vec::new() };
    let fields = certificate.tbs_certificate();
    match kind {
        CertificateUser::Off => Vec::new(),
        CertificateUser::CommonName => fields
            .subject()
            .common_name()
            .ok()
            .flatten()
            .map(|name| name.value().into_owned())
            .into_iter()
            .collect(),
        CertificateUser::Uri => {
            let uri = |name| match name {
                GeneralName::UniformResourceIdentifier(uri) => Some(uri.to_string()),
                _ => None,
            };
            let found = fields.get_extension::<SubjectAltName>().ok().flatten();
            found.into_iter().flat_map(|(_, names)| names.0).filter_map(uri).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    use super::*;

    /// Made by `openssl req -x509`: notAfter=Dec 23 06:53:19 2027 GMT
    const CERTIFICATE: &[u8] = b"-----BEGIN CERTIFICATE-----\n\
MIIBbTCCAROgAwIBAgIUSbdx++539PYIVIwqfa9JDzeE9DIwCgYIKoZIzj0EAwIw\n\
DDEKMAgGA1UEAwwBYTAeFw0yNjEyMjMwNjUzMTlaFw0yNzEyMjMwNjUzMTlaMAwx\n\
CjAIBgNVBAMMAWEwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAAQnJAkzmUqDwPue\n\
GO9xNPHbBnmkmdbFRa7KXSSE4luHE2O2ggBaS/wiLW+HS4LW3jHmeef6yvejsDS+\n\
WRUk3mXQo1MwUTAdBgNVHQ4EFgQUicObgONnCHtmj51yJfg7Yr4WGPUwHwYDVR0j\n\
BBgwFoAUicObgONnCHtmj51yJfg7Yr4WGPUwDwYDVR0TAQH/BAUwAwEB/zAKBggq\n\
hkjOPQQDAgNIADBFAiBhSGjNO7m+HSmQMlAmTaJDHwRNFy2vyJHWIgF3T+LG8QIh\n\
AN0rQl6tVKUsYEHXKymk++5l+2aIn2vsD9izkx5NpA6M\n\
-----END CERTIFICATE-----";

    #[test]
    fn the_end_of_a_certificate_is_read_and_damaged_ones_are_refused() {
        let certificate = CertificateDer::from_pem_slice(CERTIFICATE).unwrap();
        assert_eq!(end_s(&certificate), Some(1_829_544_799));
        for length in 0..100 {
            assert_eq!(end_s(&certificate[..length]), None, "{length}");
        }
    }
}
