//! Loads this host's TLS server certificate, and reloads it when its files change.

mod key_exchange;

use std::{
    fs,
    os::unix::fs::{FileTypeExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::{Arc, RwLock},
    time::Duration,
};

use postroad_core::time::WallTime;
use postroad_runtime::locks::{read, write};
use postroad_transport::tls::crypto_provider;
use postroad_trust::certificate_ends;
use tokio::time::timeout;
pub use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::{
    Error, InconsistentKeys, ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::{ClientHello, ResolvesServerCert},
    sign,
};

use crate::{
    config::Console,
    input::pem,
    output::{errors::Failure, shell::quoted_path},
};

/// A chain with its private key.
pub type CertifiedKey = sign::CertifiedKey;

/// How often the files are reloaded. Certificates are renewed days before they expire.
pub const LOOK_INTERVAL: Duration = Duration::from_secs(30);

/// The paths of a certificate and its key, and the configuration section that sets them.
#[derive(Clone, Debug)]
pub struct CertificateFiles {
    /// The section of the configuration.
    pub section: &'static str,
    /// The error code for unusable files.
    pub unusable: &'static str,
    /// The error code for a key that other users can read.
    pub exposed: &'static str,
    /// The chain, leaf first.
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl CertificateFiles {
    /// Returns the console's certificate files, if the console is served over TLS.
    ///
    /// # Errors
    /// Fails if only one of the two is set, or if other machines could reach the console without TLS.
    pub fn of_console(console: &Console) -> Result<Option<Self>, Failure> {
        match (&console.certificate, &console.key) {
            _ if !console.serve => Ok(None),
            (Some(certificate), Some(key)) => Ok(Some(Self {
                section: "console",
                unusable: "CONSOLE_CERTIFICATE",
                exposed: "CONSOLE_KEY_EXPOSED",
                certificate: certificate.clone(),
                key: key.clone(),
            })),
            (None, None) if console.listen.ip().is_loopback() => Ok(None),
            (None, None) => {
                let message = format!(
                    "console.listen is {}, which other machines can reach, but TLS is not configured",
                    console.listen
                );
                Err(Failure::refused("CONSOLE_NO_TLS", message).hint(
                    "Listen on 127.0.0.1 and use ssh -L 9440:127.0.0.1:9440 HOST, or set console.certificate and console.key",
                ))
            }
            _ => {
                let message = "only one of console.certificate and console.key is set";
                Err(Failure::refused("CONSOLE_CERTIFICATE", message).hint("Set both, or neither"))
            }
        }
    }

    /// Loads the certificate and its key.
    ///
    /// # Errors
    /// Fails if a file cannot be read, other users can read the key, or the key does not match the certificate.
    pub fn load(&self) -> Result<Arc<CertifiedKey>, Failure> {
        let Self { section, certificate, key, .. } = self;
        let wrong = |path: &Path, error: &dyn std::fmt::Display| {
            Failure::failed(self.unusable, format!("could not use {}: {error}", path.display())).hint(format!(
                "{section}.certificate must be a PEM certificate chain, leaf first, and {section}.key must be its PEM \
                 private key"
            ))
        };
        if let Some(pipe) = [certificate, key].into_iter().find(|path| is_named_pipe(path)) {
            return Err(wrong(pipe, &"it must be a regular file, not a pipe, because it is reloaded when it changes"));
        }
        let chain = pem::read_certificates(certificate).map_err(|error| {
            if pem::read_private_key(certificate).is_ok() && pem::read_certificates(key).is_ok() {
                let why = format!(
                    "the files are swapped: this file contains the private key, and {} contains the certificate",
                    key.display()
                );
                return wrong(certificate, &why);
            }
            wrong(certificate, &error)
        })?;
        let private = pem::read_private_key(key).map_err(|error| wrong(key, &error))?;
        let mode = fs::metadata(key).map_err(|error| wrong(key, &error))?.permissions().mode();
        if mode & 0o077 != 0 {
            let message = format!("other users can read {} and could impersonate this host", key.display());
            return Err(Failure::refused(self.exposed, message).hint(format!("Run: chmod 600 {}", quoted_path(key))));
        }
        let signer = crypto_provider().key_provider.load_private_key(private).map_err(|_| {
            wrong(key, &"the key must be RSA with 2,048 to 4,096 bits, ECDSA with P-256 or P-384, or Ed25519")
        })?;
        let certified_key = CertifiedKey::new(chain, signer);
        match certified_key.keys_match() {
            Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown)) => Ok(Arc::new(certified_key)),
            Err(Error::InconsistentKeys(_)) => {
                let mut each = certified_key
                    .cert
                    .iter()
                    .map(|one| CertifiedKey::new(vec![one.clone()], Arc::clone(&certified_key.key)));
                let why = if each.any(|one| one.keys_match().is_ok()) {
                    "the chain is in the wrong order: this host's own certificate must come first".to_owned()
                } else {
                    format!("the key in {} does not match the certificate", key.display())
                };
                Err(wrong(certificate, &why))
            }
            Err(error) => Err(wrong(certificate, &error)),
        }
    }
}

/// Parses a private key and its chain from machine-generated PEM.
///
/// # Errors
/// Returns a human-readable reason if they are unusable.
pub fn from_pem(pem: &[u8]) -> Result<Arc<CertifiedKey>, String> {
    let chain = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    // The parser's errors may quote a line of the key.
    let (Ok(chain), Ok(private)) = (chain, PrivateKeyDer::from_pem_slice(pem)) else {
        return Err("the PEM data is corrupt".to_owned());
    };
    let key = CertifiedKey::from_der(chain, private, &crypto_provider());
    key.map(Arc::new).map_err(|error| error.to_string())
}

/// Loads a certificate and its PKCS #8 key from DER.
///
/// # Errors
/// Fails if the key is unusable or does not match the certificate.
#[doc(hidden)]
pub fn from_der(certificate: Vec<u8>, key: Vec<u8>) -> Result<Arc<CertifiedKey>, Error> {
    let key = PrivateKeyDer::Pkcs8(key.into());
    CertifiedKey::from_der(vec![certificate.into()], key, &crypto_provider()).map(Arc::new)
}

/// Whether the path is a named pipe. Every read of such a pipe would block a thread that forwards packets. The pipe
/// from `<(command)` does not count, because it is anonymous and a read reaches EOF.
fn is_named_pipe(path: &Path) -> bool {
    fs::canonicalize(path).and_then(fs::metadata).is_ok_and(|found| found.file_type().is_fifo())
}

/// The most recently loaded certificate and key.
pub struct ServerCertificate {
    files: CertificateFiles,
    current: RwLock<Arc<CertifiedKey>>,
}

impl std::fmt::Debug for ServerCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ServerCertificate({:?})", self.files)
    }
}

impl ServerCertificate {
    /// Loads the files once.
    ///
    /// # Errors
    /// Fails if a file cannot be read, other users can read the key, or the key does not match the certificate.
    pub fn read(files: CertificateFiles) -> Result<Self, Failure> {
        Ok(Self { current: RwLock::new(files.load()?), files })
    }

    /// Reads the files, and starts a task that reads them again periodically and at each reload.
    ///
    /// # Errors
    /// See [`Self::read`].
    pub fn follow(files: CertificateFiles) -> Result<Arc<Self>, Failure> {
        let served = Arc::new(Self::read(files)?);
        let weak = Arc::downgrade(&served);
        let mut reloads = super::signals::reloads();
        tokio::spawn(async move {
            let mut failed = None;
            loop {
                let _ = timeout(LOOK_INTERVAL, reloads.changed()).await;
                let Some(served) = weak.upgrade() else { return };
                served.reload_files(&mut failed);
            }
        });
        Ok(served)
    }

    /// Returns when the certificate that clients currently get expires.
    #[doc(hidden)]
    pub fn expiry(&self) -> Option<WallTime> {
        certificate_ends(read(&self.current).cert.first()?)
    }

    /// The path of the certificate's file.
    #[doc(hidden)]
    pub fn path(&self) -> &Path {
        &self.files.certificate
    }

    /// Reloads the files. `failed` holds the previous error, so that the same error is logged only once.
    fn reload_files(&self, failed: &mut Option<String>) {
        match self.files.load() {
            Ok(found) => {
                *failed = None;
                if found.cert != read(&self.current).cert {
                    tracing::info!(certificate = %self.files.certificate.display(), "loaded the new certificate");
                    *write(&self.current) = found;
                }
            }
            Err(failure) => {
                let message = failure.to_string();
                if failed.as_ref() != Some(&message) {
                    tracing::warn!(code = %failure.code, "{failure}. Keeping the previous certificate");
                }
                *failed = Some(message);
            }
        }
    }

    /// Creates a TLS acceptor for these ALPN protocols.
    ///
    /// # Errors
    /// Cannot fail with the TLS versions that are compiled in.
    pub fn acceptor(self: &Arc<Self>, protocols: &[&str]) -> Result<TlsAcceptor, Failure> {
        let served = Arc::clone(self);
        acceptor(protocols, move |_| Some(Arc::clone(&read(&served.current))))
            .map_err(|error| Failure::failed(self.files.unusable, error.to_string()))
    }
}

/// Creates a TLS acceptor for these ALPN protocols. `choose` selects the certificate for the server name that a client
/// requests. If it returns `None`, the handshake fails.
///
/// # Errors
/// Cannot fail with the TLS versions that are compiled in.
pub fn acceptor(
    protocols: &[&str],
    choose: impl Fn(Option<&str>) -> Option<Arc<CertifiedKey>> + Send + Sync + 'static,
) -> Result<TlsAcceptor, Error> {
    let builder = ServerConfig::builder_with_provider(Arc::new(key_exchange::provider()));
    let builder = builder.with_safe_default_protocol_versions()?.with_no_client_auth();
    let mut config = builder.with_cert_resolver(Arc::new(Resolver(choose)));
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    Ok(TlsAcceptor::from(Arc::new(config)))
}

struct Resolver<F>(F);

impl<F> std::fmt::Debug for Resolver<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Resolver")
    }
}

impl<F: Fn(Option<&str>) -> Option<Arc<CertifiedKey>> + Send + Sync> ResolvesServerCert for Resolver<F> {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        key_exchange::note_hello(&hello);
        self.0(hello.server_name())
    }
}

#[cfg(test)]
mod tests {
    use data_encoding::BASE64;

    use super::*;

    fn write_files(files: &CertificateFiles) {
        let generated = rcgen::generate_simple_self_signed(["example.org".to_owned()]).unwrap();
        let pem = |label: &str, bytes: &[u8]| {
            format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(bytes))
        };
        fs::write(&files.certificate, pem("CERTIFICATE", generated.cert.der())).unwrap();
        fs::write(&files.key, pem("PRIVATE KEY", &generated.signing_key.serialize_der())).unwrap();
        fs::set_permissions(&files.key, fs::Permissions::from_mode(0o600)).unwrap();
    }

    #[tokio::test]
    async fn a_renewed_certificate_is_used_and_a_broken_one_is_not() {
        let folder = tempfile::tempdir().unwrap();
        let [certificate, key] = ["certificate", "key"].map(|name| folder.path().join(name));
        let files = CertificateFiles { section: "http", unusable: "UNUSABLE", exposed: "EXPOSED", certificate, key };
        assert_eq!(ServerCertificate::follow(files.clone()).unwrap_err().code, "UNUSABLE");
        write_files(&files);
        let served = ServerCertificate::follow(files.clone()).unwrap();
        let shown = || read(&served.current).cert.clone();
        let first = shown();
        let mut failed = None;
        // An empty file simulates a write in progress.
        fs::write(&files.certificate, "").unwrap();
        served.reload_files(&mut failed);
        assert!(failed.is_some() && shown() == first);
        write_files(&files);
        served.reload_files(&mut failed);
        assert!(failed.is_none() && shown() != first);
        fs::set_permissions(&files.key, fs::Permissions::from_mode(0o644)).unwrap();
        assert_eq!(ServerCertificate::follow(files).unwrap_err().code, "EXPOSED");
    }
}
