//! Client-side TLS over byte buffers.
//!
//! No session is resumed, so `--churn` measures full handshakes. Handshakes use X25519, which every
//! server supports.

use std::io::{self, BufRead, Write};
use std::path::Path;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{default_provider, kx_group};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};

/// Whom connections trust, and whom they expect.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
}

impl Connector {
    /// Creates a connector that verifies `name` against the certificate authorities in a PEM file.
    ///
    /// # Errors
    /// A message for the user.
    pub(crate) fn new(authorities: &Path, name: &str) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        let certificates = CertificateDer::pem_file_iter(authorities).into_iter().flatten();
        roots.add_parsable_certificates(certificates.map_while(Result::ok));
        if roots.is_empty() {
            return Err(format!(
                "--tls-ca {} is no readable PEM certificate",
                authorities.display()
            ));
        }
        let provider = CryptoProvider { kx_groups: vec![kx_group::X25519], ..default_provider() };
        let mut config = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .expect("the provider has ciphers for them")
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.resumption = Resumption::disabled();
        let wrong = |_| format!("--tls-name {name} is neither a host name nor an address");
        Ok(Self { config: config.into(), name: name.to_owned().try_into().map_err(wrong)? })
    }

    /// Begins a handshake.
    pub(crate) fn connect(&self) -> Box<Tunnel> {
        let connection = ClientConnection::new(self.config.clone(), self.name.clone());
        let mut connection = connection.expect("only a fragment size can be invalid");
        // The pipeline bounds what is written.
        connection.set_buffer_limit(None);
        Box::new(Tunnel { connection, input: Vec::new() })
    }
}

/// One connection.
#[derive(Debug)]
pub(crate) struct Tunnel {
    connection: ClientConnection,
    input: Vec<u8>,
}

impl Tunnel {
    /// Whether it has something of its own to send.
    pub(crate) fn has_output(&self) -> bool {
        self.connection.wants_write()
    }

    /// Replaces requests by the records to be sent now. During the handshake it keeps the requests.
    pub(crate) fn seal(&mut self, bytes: &mut Vec<u8>) {
        self.connection.writer().write_all(bytes).expect("it has no limit");
        bytes.clear();
        while self.has_output() {
            self.connection.write_tls(bytes).expect("a vector takes everything");
        }
    }

    /// Decrypts received records and returns the reply bytes.
    ///
    /// # Errors
    /// The reason why the connection is no longer usable.
    pub(crate) fn open(&mut self, mut records: &[u8]) -> io::Result<&[u8]> {
        self.input.clear();
        while !records.is_empty() && self.connection.read_tls(&mut records)? > 0 {
            self.connection.process_new_packets().map_err(io::Error::other)?;
            let mut reader = self.connection.reader();
            while let Ok(replies @ [_, ..]) = reader.fill_buf() {
                self.input.extend_from_slice(replies);
                let bytes = replies.len();
                reader.consume(bytes);
            }
        }
        Ok(&self.input)
    }
}
