//! The bytes between a connection of the state machine and its socket: plain, or inside TLS.
//!
//! This module uses no socket, so every driver shares it.

use std::fmt;
#[cfg(feature = "tls")]
use std::io::{Read, Write};
#[cfg(feature = "tls")]
use std::sync::Arc;

#[cfg(feature = "tls")]
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject};

use crate::error::{Error, ErrorKind, Result};

/// A buffer above this capacity is freed once it is empty.
pub(crate) const KEPT_BYTES_MAX: usize = 256 << 10;

/// The TLS settings of a client. The default trusts the system's certificate authorities.
#[derive(Clone, Default)]
pub struct Tls {
    authorities: Option<Vec<u8>>,
    identity: Option<Vec<u8>>,
    server_name: Option<String>,
    #[cfg(feature = "tls")]
    prepared: Option<Arc<rustls::ClientConfig>>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("server_name", &self.server_name).finish_non_exhaustive()
    }
}

impl Tls {
    /// Trusts only the certificate authorities in this PEM text.
    pub fn authorities(self, pem: impl Into<Vec<u8>>) -> Self {
        Self { authorities: Some(pem.into()), ..self }
    }

    /// Presents a client certificate. The PEM text holds its chain and its private key.
    pub fn identity(self, pem: impl Into<Vec<u8>>) -> Self {
        Self { identity: Some(pem.into()), ..self }
    }

    /// Verifies all nodes against this name instead of their own.
    pub fn server_name(self, name: impl Into<String>) -> Self {
        Self { server_name: Some(name.into()), ..self }
    }

    /// Uses a complete rustls configuration, in place of any authorities and identity.
    #[cfg(feature = "tls")]
    pub fn rustls(self, config: Arc<rustls::ClientConfig>) -> Self {
        Self { prepared: Some(config), ..self }
    }

    /// Reads the certificates once, so that each [`Transport`] does not.
    #[cfg(feature = "tls")]
    pub fn prepare(&mut self) -> Result<()> {
        self.prepared = Some(self.client_config()?);
        Ok(())
    }

    /// Fails, because this build has no TLS.
    #[cfg(not(feature = "tls"))]
    pub fn prepare(&mut self) -> Result<()> {
        let _ = (&self.authorities, &self.identity);
        Err(Error::new(ErrorKind::Unsupported, "TLS needs the Cargo feature tls"))
    }

    /// The rustls configuration of these settings.
    #[cfg(feature = "tls")]
    pub fn client_config(&self) -> Result<Arc<rustls::ClientConfig>> {
        if let Some(prepared) = &self.prepared {
            return Ok(prepared.clone());
        }
        let certificates = |pem| {
            CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().map_err(failed)
        };
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(match &self.authorities {
            Some(pem) => certificates(pem)?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        if roots.is_empty() {
            return Err(Error::new(ErrorKind::Tls, "no certificate authority was found"));
        }
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let builder = rustls::ClientConfig::builder_with_provider(provider.into());
        let builder = builder.with_safe_default_protocol_versions().map_err(failed)?;
        let builder = builder.with_root_certificates(roots);
        let Some(pem) = &self.identity else { return Ok(Arc::new(builder.with_no_client_auth())) };
        let key = PrivateKeyDer::from_pem_slice(pem).map_err(failed)?;
        builder.with_client_auth_cert(certificates(pem)?, key).map(Arc::new).map_err(failed)
    }
}

#[cfg(feature = "tls")]
fn failed(error: impl Into<crate::error::BoxError>) -> Error {
    Error::caused_by(ErrorKind::Tls, error)
}

/// The unsent bytes of one socket, and its TLS session if it has one.
#[derive(Debug, Default)]
pub struct Transport {
    plain: Vec<u8>,
    output: Vec<u8>,
    sent: usize,
    #[cfg(feature = "tls")]
    session: Option<Box<(rustls::ClientConnection, Vec<u8>)>>,
}

impl Transport {
    /// The transport to a node whose certificate must have `name`.
    pub fn new(tls: Option<&Tls>, name: &str) -> Result<Self> {
        let Some(tls) = tls else { return Ok(Self::default()) };
        let name = tls.server_name.as_deref().unwrap_or(name);
        #[cfg(feature = "tls")]
        {
            let name = ServerName::try_from(name.to_owned()).map_err(failed)?;
            let session = rustls::ClientConnection::new(tls.client_config()?, name);
            let mut session = session.map_err(failed)?;
            session.set_buffer_limit(None);
            Ok(Self { session: Some(Box::new((session, Vec::new()))), ..Self::default() })
        }
        #[cfg(not(feature = "tls"))]
        Err(Error::new(
            ErrorKind::Unsupported,
            format!("TLS to {name} needs the Cargo feature tls"),
        ))
    }

    /// The buffer to which requests are appended.
    pub fn requests(&mut self) -> &mut Vec<u8> {
        &mut self.plain
    }

    /// The bytes to write to the socket next.
    pub fn unsent(&mut self) -> Result<&[u8]> {
        if self.sent == self.output.len() {
            self.sent = 0;
            self.output.clear();
            self.output.shrink_to(KEPT_BYTES_MAX);
            self.refill()?;
        }
        Ok(&self.output[self.sent..])
    }

    fn refill(&mut self) -> Result<()> {
        #[cfg(feature = "tls")]
        if let Some((session, _)) = self.session.as_deref_mut() {
            session.writer().write_all(&self.plain).map_err(failed)?;
            self.plain.clear();
            self.plain.shrink_to(KEPT_BYTES_MAX);
            while session.wants_write() {
                session.write_tls(&mut self.output).map_err(failed)?;
            }
            return Ok(());
        }
        std::mem::swap(&mut self.plain, &mut self.output);
        Ok(())
    }

    /// Records that the socket accepted `count` bytes.
    pub fn advance(&mut self, count: usize) {
        self.sent = self.output.len().min(self.sent + count);
    }

    /// Turns bytes from the socket into bytes of replies. No bytes mean the end of the connection.
    pub fn decode<'a>(&'a mut self, received: &'a [u8]) -> Result<&'a [u8]> {
        if received.is_empty() {
            return Err(Error::new(ErrorKind::Unavailable, "the server closed the connection"));
        }
        #[cfg(feature = "tls")]
        if let Some((session, decrypted)) = self.session.as_deref_mut() {
            decrypted.clear();
            let mut rest = received;
            while !rest.is_empty() && session.read_tls(&mut rest).map_err(failed)? > 0 {
                let state = session.process_new_packets().map_err(failed)?;
                let start = decrypted.len();
                decrypted.resize(start + state.plaintext_bytes_to_read(), 0);
                session.reader().read_exact(&mut decrypted[start..]).map_err(failed)?;
            }
            return Ok(decrypted);
        }
        Ok(received)
    }
}
