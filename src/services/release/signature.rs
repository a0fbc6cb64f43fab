//! Signs and verifies releases. Keys and signatures use minisign's format, so Postroad and minisign are
//! interchangeable.

use std::{fs::File, io::Seek as _};

use data_encoding::BASE64;
use minisign::{KeyAlgorithm, KeyPair, PublicKey, SecretKey, SecretKeyBox, SignatureBox};
use postroad_cluster::{
    archive::unknown_key,
    refusal::{Refusal, code},
};

/// The size limit for a file with a legacy signature. Such a signature covers the content instead of its hash, so the
/// file is verified in memory.
const LEGACY_BYTES_MAX: u64 = 64 << 20;

/// Formats a key ID the way minisign displays it.
fn key_id(number: &[u8]) -> String {
    number.iter().rev().map(|byte| format!("{byte:02X}")).collect::<Vec<_>>().concat()
}

/// Returns the error for an invalid signature. `reason` must be a complete clause.
pub fn invalid(reason: &str) -> Refusal {
    let hint = "Copy the archive and its .minisig file again, or sign it: postroad update sign ARCHIVE --key FILE";
    Refusal::new(code::RELEASE_SIGNATURE_INVALID, reason, hint)
}

/// The content of a `.minisig` file.
pub struct Signature {
    parsed: SignatureBox,
}

impl Signature {
    /// # Errors
    /// Fails with `RELEASE_SIGNATURE_INVALID` if the text is not a minisign signature.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        // Earlier releases can verify only Ed25519 signatures, and every node must reach the same result.
        let parsed = SignatureBox::from_string(text).ok().filter(|parsed| parsed.algorithm() == KeyAlgorithm::Ed25519);
        let parsed = parsed.ok_or_else(|| invalid("the signature is truncated, or is not in minisign format"))?;
        Ok(Self { parsed })
    }

    /// Returns the ID of the key that the signature claims to be from.
    pub fn key(&self) -> String {
        key_id(self.parsed.keynum())
    }
}

/// The public keys whose releases may be installed.
#[derive(Clone, Debug, Default)]
pub struct TrustedKeys(Vec<PublicKey>);

impl TrustedKeys {
    /// # Errors
    /// Fails with `RELEASE_KEY_UNKNOWN` if any entry is not a public key.
    pub fn parse(texts: &[String]) -> Result<Self, Refusal> {
        let malformed = |_| {
            let hint = "Use the second line of the .pub file, which begins with RW";
            Refusal::new(code::RELEASE_KEY_UNKNOWN, "a public key is not in minisign format", hint)
        };
        texts.iter().map(|text| PublicKey::from_base64(text).map_err(malformed)).collect::<Result<_, _>>().map(Self)
    }

    pub fn ids(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|key| key_id(key.keynum()))
    }

    /// Checks that a trusted key has this ID. This alone proves nothing, because anyone can put any ID in a signature.
    ///
    /// # Errors
    /// Fails with `RELEASE_KEY_UNKNOWN` if no key matches.
    pub fn check_id(&self, id: &str) -> Result<(), Refusal> {
        let known: Vec<String> = self.ids().collect();
        if known.iter().any(|known| known == id) { Ok(()) } else { Err(unknown_key(id, known)) }
    }

    /// Verifies that the file was signed by one of the trusted keys.
    ///
    /// # Errors
    /// Fails with `RELEASE_KEY_UNKNOWN` or `RELEASE_SIGNATURE_INVALID`.
    pub fn verify(&self, signature: &Signature, mut file: &File) -> Result<(), Refusal> {
        self.check_id(&signature.key())?;
        let is_small = file.metadata().is_ok_and(|found| found.len() <= LEGACY_BYTES_MAX);
        if !is_small && !signature.parsed.is_prehashed() {
            return Err(invalid("the archive is too large for a legacy minisign signature"));
        }
        let has_signed = |key: &PublicKey| {
            key.keynum() == signature.parsed.keynum()
                && file.rewind().is_ok()
                && minisign::verify(key, &signature.parsed, file, true, false, is_small).is_ok()
        };
        if self.0.iter().any(has_signed) {
            return Ok(());
        }
        Err(invalid(&format!("the signature by key {} does not match the archive", signature.key())))
    }
}

/// A newly generated key pair, with the contents of its two files.
pub struct NewKey {
    pub secret_file: String,
    pub public_file: String,
    /// The public key in Base64, for `update.keys`.
    pub public: String,
    pub id: String,
}

impl NewKey {
    /// # Errors
    /// Fails if the system's random number generator is unavailable.
    pub fn generate(passphrase: Option<String>) -> Result<Self, String> {
        // Earlier releases and minisign 0.12 can verify only Ed25519 signatures.
        let algorithm = KeyAlgorithm::Ed25519;
        let generate = || -> minisign::Result<Self> {
            let KeyPair { pk, sk } = match passphrase {
                Some(passphrase) => KeyPair::generate_encrypted_keypair(algorithm, Some(passphrase))?,
                None => KeyPair::generate_unencrypted_keypair(algorithm)?,
            };
            Ok(Self {
                secret_file: sk.to_box(Some("secret key for releases of postroad"))?.into_string(),
                public_file: pk.to_box()?.into_string(),
                public: pk.to_base64(),
                id: key_id(pk.keynum()),
            })
        };
        generate().map_err(|error| error.to_string())
    }
}

/// A secret signing key. Its error messages are clauses that describe the key file.
pub struct Signer(SecretKey);

impl Signer {
    /// Parses the content of a secret key file. The key may still need [`Self::unlock`].
    ///
    /// # Errors
    /// Fails if the text is not a minisign secret key.
    pub fn parse(text: &str) -> Result<Self, String> {
        // The library's parsers for text require knowing in advance whether the key is encrypted.
        let bytes = text.lines().nth(1).and_then(|line| BASE64.decode(line.trim().as_bytes()).ok());
        let key = bytes.filter(|bytes| bytes.starts_with(b"Ed")).and_then(|bytes| SecretKey::from_bytes(&bytes).ok());
        key.map(Self).ok_or_else(|| "it is not a minisign secret key".to_owned())
    }

    pub fn is_locked(&self) -> bool {
        self.0.is_encrypted()
    }

    /// # Errors
    /// Fails if the passphrase is wrong.
    pub fn unlock(self, passphrase: String) -> Result<Self, String> {
        let key = self.0.to_box(None).and_then(|locked| SecretKeyBox::into_secret_key(locked, Some(passphrase)));
        key.map(Self).map_err(|_| "the passphrase is wrong, or the key is corrupt".to_owned())
    }

    /// Signs `file`, and returns the content of its `.minisig` file. The signature also covers `comment`.
    ///
    /// # Errors
    /// Fails if the file cannot be read or the key is corrupt.
    pub fn sign(&self, file: File, comment: &str) -> Result<String, String> {
        // Passing the public key makes the library verify the signature that it produced.
        let signed = PublicKey::from_secret_key(&self.0)
            .and_then(|public| minisign::sign(Some(&public), &self.0, file, Some(comment), Some("signed by postroad")));
        signed.map(SignatureBox::into_string).map_err(|error| error.to_string())
    }
}
