//! Loads certificates, keys and revocation lists from PEM files.
//!
//! Each error is a sentence that names the flag, the file and the fix.

use std::path::Path;

use rustls::RootCertStore;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use zeroize::Zeroizing;

use ringlane_config::tls::CertificateFiles;
use ringlane_sys::secret_file;

/// Longest file in bytes: revocation lists can be long.
const FILE_BYTES_MAX: usize = 16 << 20;

/// A certificate chain with its private key.
///
/// # Errors
/// If either cannot be read, others can read the key, or the two do not belong together.
pub fn certified_key(files: &CertificateFiles) -> Result<CertifiedKey, String> {
    let chain = sections("--tls-cert", &files.chain, "certificate")?;
    let about_key = |why: &str| complaint("--tls-key", &files.key, why);
    let pem = secret_file::read(&files.key, FILE_BYTES_MAX).and_then(|bytes| tidy(&bytes));
    let pem = pem.map_err(|why| about_key(&why))?;
    let key = PrivateKeyDer::from_pem_slice(&pem)
        .map_err(|_| about_key("holds no private key: give a PEM file without a passphrase"))?;
    CertifiedKey::from_der(chain, key, &default_provider()).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => about_key(&format!(
            "is not the key of {}: give the matching private key",
            files.chain.display()
        )),
        rustls::Error::InvalidCertificate(_) => malformed(&files.chain),
        _ => about_key("is not supported: use P-256, P-384, Ed25519, or RSA of 2048 bits or more"),
    })
}

/// Loads the trusted certificate authorities (CAs).
///
/// # Errors
/// If there is none, or one is malformed.
pub fn authorities(path: &Path) -> Result<RootCertStore, String> {
    let mut store = RootCertStore::empty();
    match store.add_parsable_certificates(sections("--tls-ca", path, "certificate")?) {
        (_, 0) => Ok(store),
        _ => Err(complaint("--tls-ca", path, "holds a malformed certificate: remove it")),
    }
}

/// Revocation lists.
pub(super) fn revocations(
    path: &Path,
) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
    sections("--tls-crl", path, "revocation list")
}

/// The error message for a server certificate that cannot be parsed.
pub(super) fn malformed(path: &Path) -> String {
    let why = "is not an X.509 v3 certificate: issue one with a subjectAltName";
    complaint("--tls-cert", path, why)
}

pub(super) fn complaint(flag: &str, path: &Path, why: &str) -> String {
    format!("{flag} {} {why}", path.display())
}

/// The text of a PEM file, without blanks around its lines.
fn tidy(bytes: &[u8]) -> Result<Zeroizing<Vec<u8>>, String> {
    if bytes.len() > FILE_BYTES_MAX {
        return Err(format!("is longer than {FILE_BYTES_MAX} bytes"));
    }
    let text = secret_file::as_text(bytes).map_err(|why| format!("{why}, in PEM format"))?;
    let lines = Vec::from_iter(text.split(|&byte| byte == b'\n').map(<[u8]>::trim_ascii));
    Ok(Zeroizing::new(lines.join(&b'\n')))
}

/// Returns all sections of one type, at least one, from a file that may be world-readable.
fn sections<T: PemObject>(flag: &str, path: &Path, what: &str) -> Result<Vec<T>, String> {
    let pem = secret_file::read_public(path, FILE_BYTES_MAX).and_then(|bytes| tidy(&bytes));
    let pem = pem.map_err(|why| complaint(flag, path, &why))?;
    match T::pem_slice_iter(&pem).collect::<Result<Vec<T>, _>>() {
        Ok(sections) if !sections.is_empty() => Ok(sections),
        _ => Err(complaint(flag, path, &format!("holds no complete {what}: give a PEM file"))),
    }
}
