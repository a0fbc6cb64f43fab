//! The certificate that the balancer and the media relays share. Clients accept it by its fingerprint.

use std::path::Path;

use data_encoding::{BASE64, HEXLOWER};
use postroad_host::{
    output::{errors::Failure, format},
    system::certificate::CertificateFiles,
};
use postroad_trust::{browser_certificate, sha256};

use crate::demo::fleet::write_private;

const UNUSABLE: &str = "DEMO_CERTIFICATE";

/// Returns the certificate's file paths in a directory.
pub fn files(directory: &Path) -> CertificateFiles {
    let certificate = directory.join("certificate.pem");
    let key = directory.join("key.pem");
    CertificateFiles { section: "media", unusable: UNUSABLE, exposed: UNUSABLE, certificate, key }
}

/// Writes a new certificate, and returns its fingerprint.
pub fn create(files: &CertificateFiles) -> Result<String, Failure> {
    let generated = browser_certificate(format::now());
    let (certificate, key) = generated.map_err(|error| Failure::failed(UNUSABLE, error.to_string()))?;
    for (path, label, bytes) in [(&files.certificate, "CERTIFICATE", &certificate), (&files.key, "PRIVATE KEY", &key)] {
        let lines: Vec<String> = bytes.chunks(48).map(|line| BASE64.encode(line)).collect();
        write_private(path, &format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n")))?;
    }
    Ok(HEXLOWER.encode(&sha256(&[&certificate])))
}
