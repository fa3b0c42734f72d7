//! A certificate authority for tests, which keeps its files in its own directory.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    IsCa, KeyIdMethod, KeyPair, RevokedCertParams, SerialNumber, date_time_ymd,
};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};

/// An authority. Its folder is removed with it.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    folder: PathBuf,
}

impl Authority {
    /// Creates an authority with a new key.
    #[expect(clippy::new_without_default, reason = "it creates a directory")]
    pub fn new() -> Self {
        static MADE: AtomicU32 = AtomicU32::new(0);
        let number = MADE.fetch_add(1, Ordering::Relaxed);
        let name = format!("ringlane-authority-{}-{number}", std::process::id());
        let folder = std::env::temp_dir().join(&name);
        fs::create_dir_all(&folder).expect("a temporary folder");
        let mut own = CertificateParams::default();
        own.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        own.distinguished_name.push(DnType::CommonName, name);
        let issuer = CertifiedIssuer::self_signed(own, KeyPair::generate().unwrap()).unwrap();
        Self { issuer, folder }
    }

    /// Replaces a private file at once, and returns its path.
    pub fn write(&self, name: &str, contents: &str) -> String {
        let (draft, path) = (self.folder.join("draft"), self.folder.join(name));
        fs::write(&draft, contents).expect("our folder");
        fs::set_permissions(&draft, Permissions::from_mode(0o600)).expect("our file");
        fs::rename(&draft, &path).expect("our folder");
        path.display().to_string()
    }

    /// The file with its own certificate.
    pub fn file(&self) -> String {
        self.write("authority.pem", &self.issuer.pem())
    }

    /// A file with a certificate for `name` and 127.0.0.1, and with its key.
    pub fn issue(&self, name: &str) -> String {
        self.issue_until(name, 2200)
    }

    /// The same, valid until `year` begins.
    pub fn issue_until(&self, name: &str, year: i32) -> String {
        let mut facts = CertificateParams::new([name.into(), "127.0.0.1".into()]).unwrap();
        facts.distinguished_name.push(DnType::CommonName, format!("cn-{name}"));
        facts.serial_number = Some(SerialNumber::from_slice(name.as_bytes()));
        facts.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let certificate = facts.signed_by(&key, &self.issuer).unwrap();
        self.write(name, &(certificate.pem() + &key.serialize_pem()))
    }

    /// The same as [`Self::issue`] without a common name, as etcd's gateway demands with logins.
    pub fn issue_unnamed(&self, name: &str) -> String {
        let mut facts = CertificateParams::new([name.into()]).unwrap();
        facts.distinguished_name = rcgen::DistinguishedName::new();
        facts.distinguished_name.push(DnType::OrganizationName, name);
        let key = KeyPair::generate().unwrap();
        let certificate = facts.signed_by(&key, &self.issuer).unwrap();
        self.write(name, &(certificate.pem() + &key.serialize_pem()))
    }

    /// The same as [`Self::issue`], with the extended key usage `serverAuth` only.
    pub fn issue_for_server(&self, name: &str) -> String {
        let mut facts = CertificateParams::new([name.into(), "127.0.0.1".into()]).unwrap();
        facts.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
        let key = KeyPair::generate().unwrap();
        let certificate = facts.signed_by(&key, &self.issuer).unwrap();
        self.write(name, &(certificate.pem() + &key.serialize_pem()))
    }

    /// The file with its revocation list, which has the certificates of these names.
    pub fn revoke(&self, names: &[&str]) -> String {
        let revoked = |name: &&str| RevokedCertParams {
            serial_number: SerialNumber::from_slice(name.as_bytes()),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2200, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: names.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        self.write("revoked.pem", &list.signed_by(&self.issuer).unwrap().pem().unwrap())
    }

    /// A client that trusts it, and presents the certificate in a file.
    pub fn client(
        &self,
        version: &'static SupportedProtocolVersion,
        file: Option<&str>,
    ) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.issuer.der().clone()).unwrap();
        let config = ClientConfig::builder_with_provider(default_provider().into());
        let config =
            config.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots);
        let Some(file) = file else { return Arc::new(config.with_no_client_auth()) };
        let chain = vec![CertificateDer::from_pem_file(file).unwrap()];
        let key = PrivateKeyDer::from_pem_file(file).unwrap();
        Arc::new(config.with_client_auth_cert(chain, key).unwrap())
    }
}

impl Drop for Authority {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}
