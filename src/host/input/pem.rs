//! Reads certificates and private keys from PEM files. For a file in another format, the error names the format and the
//! command that converts it.

use std::{io, path::Path};

use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};

use super::{decode, read_bytes, trim_pasted};
use crate::output::shell::quoted_path;

/// The maximum size of a PEM file. The bundle of all public CAs is about 250 KiB.
pub const BYTES_MAX: u64 = 4 << 20;

const DAMAGED: &str = "the PEM data is corrupt or truncated; copy it again, including the BEGIN and END lines";

/// Reads all certificates in a file.
///
/// # Errors
/// Fails if the file cannot be read or contains no certificate.
pub fn read_certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let text = read(path)?;
    match CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) => Err(missing_section_error("certificate", &text, path)),
        Err(_) => Err(invalid(encrypted(&text, path).unwrap_or_else(|| DAMAGED.to_owned()))),
    }
}

/// Reads the first private key in a file.
///
/// # Errors
/// Fails if the file cannot be read or contains no unencrypted key.
pub fn read_private_key(path: &Path) -> io::Result<PrivateKeyDer<'static>> {
    let text = read(path)?;
    match (PrivateKeyDer::pem_slice_iter(text.as_bytes()).next(), encrypted(&text, path)) {
        (Some(Ok(key)), _) => Ok(key),
        (_, Some(why)) => Err(invalid(why)),
        (Some(Err(_)), None) => Err(invalid(DAMAGED.to_owned())),
        (None, None) => Err(missing_section_error("private key", &text, path)),
    }
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Reads the file and moves each BEGIN marker to the start of a line. The parser silently skips markers elsewhere, and
/// `cat` or pasting can put a byte order mark, spaces or the previous END marker in front of one.
fn read(path: &Path) -> io::Result<String> {
    let bytes = read_bytes(path, BYTES_MAX)?;
    // The lines between the sections may be in any encoding.
    let text = decode(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned());
    if let Some(why) = binary_format(&bytes, path)
        && !text.contains("-----BEGIN ")
    {
        return Err(invalid(why));
    }
    let text = text.replace('\u{feff}', "").replace("----------BEGIN ", "-----\n-----BEGIN ");
    Ok(text.split(['\n', '\r']).flat_map(|line| [trim_pasted(line), "\n"]).collect())
}

fn encrypted(text: &str, path: &Path) -> Option<String> {
    let is_encrypted = text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED");
    is_encrypted
        .then(|| format!("the private key is encrypted; to decrypt it, run: openssl pkey -in {}", quoted_path(path)))
}

/// Builds the error for a file that does not contain the wanted kind of PEM section.
fn missing_section_error(wanted: &str, text: &str, path: &Path) -> io::Error {
    let convert = |command: &str| format!("; to convert it, run: openssl {command} -in {}", quoted_path(path));
    let others = [
        ("CERTIFICATE REQUEST-----", "certificate request", String::new()),
        ("BEGIN PKCS7-----", "PKCS#7 bundle", convert("pkcs7 -print_certs")),
        ("BEGIN TRUSTED CERTIFICATE-----", "certificate with OpenSSL trust settings", convert("x509")),
        ("BEGIN OPENSSH PRIVATE KEY-----", "key in OpenSSH format", String::new()),
        ("PRIVATE KEY-----", "private key", String::new()),
        ("BEGIN CERTIFICATE-----", "certificate", String::new()),
        ("PUBLIC KEY-----", "public key", String::new()),
    ];
    invalid(match others.into_iter().find(|(label, ..)| text.contains(label)) {
        Some((_, found, _)) if found == wanted => {
            format!("the {wanted} is corrupt, or its type is not supported by TLS")
        }
        Some((_, found, step)) => format!("it contains a {found}, not a {wanted}{step}"),
        None if text.trim().is_empty() => "it is empty".to_owned(),
        None => format!("it contains no PEM {wanted} (expected a line that starts with -----BEGIN)"),
    })
}

/// Identifies a binary format from its first ASN.1 fields.
fn binary_format(bytes: &[u8], path: &Path) -> Option<String> {
    const INTEGER: u8 = 0x02;
    const IDENTIFIER: u8 = 0x06;
    if bytes.starts_with(&[0xfe, 0xed, 0xfe, 0xed]) {
        return Some("it is a Java key store, not PEM".to_owned());
    }
    let outer = sequence(bytes)?;
    let (format, command) = match (outer, sequence(outer)) {
        ([INTEGER, 1, 3, ..], _) => ("a PKCS#12 archive (.p12 or .pfx)", "pkcs12 -nodes"),
        ([INTEGER, 1, ..], _) => ("a DER-encoded private key", "pkey -inform DER"),
        ([IDENTIFIER, ..], _) => ("a DER-encoded PKCS#7 bundle", "pkcs7 -inform DER -print_certs"),
        (_, Some([IDENTIFIER, ..])) => ("a DER-encoded encrypted key or public key", "pkcs8 -inform DER"),
        (_, Some(_)) => ("a DER-encoded certificate", "x509 -inform DER"),
        _ => return None,
    };
    Some(format!("it is {format}, not PEM; to convert it, run: openssl {command} -in {}", quoted_path(path)))
}

/// Returns the bytes after the tag and length of an ASN.1 sequence.
fn sequence(bytes: &[u8]) -> Option<&[u8]> {
    let [0x30, length, rest @ ..] = bytes else { return None };
    rest.get(usize::from(length.saturating_sub(0x80))..)
}
