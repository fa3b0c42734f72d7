//! Reads the expiry time and the names from an X.509 certificate (RFC 5280), without verifying it.

use std::fmt;
use std::time::SystemTime;

use x509_cert::Certificate;
use x509_cert::der::{DateTime, Decode};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use ringlane_config::tls::UserField;

/// The end of a certificate's validity; shown as in RFC 3339.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry(DateTime);

impl Expiry {
    /// Reads the expiry of a DER certificate; `None` if it is malformed.
    pub(super) fn of(certificate: &[u8]) -> Option<Self> {
        let certificate = Certificate::from_der(certificate).ok()?;
        Some(Self(certificate.tbs_certificate().validity().not_after.to_date_time()))
    }

    /// Seconds since the Unix epoch.
    pub fn unix_seconds(self) -> u64 {
        self.0.unix_duration().as_secs()
    }

    /// Whether clients that verify the certificate refuse it by now.
    pub fn has_passed(self) -> bool {
        SystemTime::UNIX_EPOCH + self.0.unix_duration() < SystemTime::now()
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The names in one field of a certificate in DER; `None` if it lacks the field.
pub(super) fn names(certificate: &[u8], field: UserField) -> Option<Vec<String>> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let signed = certificate.tbs_certificate();
    Some(match field {
        UserField::CommonName => vec![signed.subject().common_name().ok()??.value().into_owned()],
        UserField::AlternativeName => {
            let (_, SubjectAltName(names)) = signed.get_extension().ok()??;
            let text = |name| match name {
                GeneralName::DnsName(name) | GeneralName::Rfc822Name(name) => {
                    Some(name.to_string())
                }
                _ => None,
            };
            names.into_iter().filter_map(text).collect()
        }
    })
}
