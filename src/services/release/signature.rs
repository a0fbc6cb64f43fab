//! Keys and signatures in the format of minisign, so that either program can sign and either can verify.

use std::{fs::File, io::Seek as _};

use data_encoding::BASE64;
use minisign::{KeyPair, PublicKey, SecretKey, SecretKeyBox, SignatureBox};
use postroad_cluster::{
    archive::unknown_key,
    refusal::{Refusal, code},
};

/// The largest file with a signature of the legacy kind, which covers the file itself and not its hash. Such a file is
/// verified in memory.
const LEGACY_BYTES_MAX: u64 = 64 << 20;

/// The bytes of an Ed25519 signature.
const SIGNATURE_BYTES: usize = 64;

/// A key's id as minisign shows it.
fn key_id(number: &[u8]) -> String {
    number.iter().rev().map(|byte| format!("{byte:02X}")).collect::<Vec<_>>().concat()
}

/// Refuses an archive for its signature; `why` is a whole clause.
pub fn invalid(why: &str) -> Refusal {
    let hint = "Copy the archive and its .minisig file again, or sign it: postroad update sign ARCHIVE --key FILE";
    Refusal::new(code::RELEASE_SIGNATURE_INVALID, why, hint)
}

/// The content of a `.minisig` file.
pub struct Signature {
    parsed: SignatureBox,
    /// Whether the trusted comment ends in a space. minisign signs that space, and the library verifies without it.
    has_padded_comment: bool,
}

impl Signature {
    /// # Errors
    /// `RELEASE_SIGNATURE_INVALID`.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        // The library panics on a short signature of the comment.
        let of_comment = text.lines().nth(3).and_then(|line| BASE64.decode(line.trim().as_bytes()).ok());
        let parsed = of_comment
            .filter(|signature| signature.len() == SIGNATURE_BYTES)
            .and_then(|_| SignatureBox::from_string(text).ok());
        let parsed = parsed.ok_or_else(|| invalid("the signature is cut off, or is not in minisign's format"))?;
        Ok(Self { parsed, has_padded_comment: text.lines().nth(2).is_some_and(|line| line.ends_with([' ', '\t'])) })
    }

    /// The id of the key that it names.
    pub fn key(&self) -> String {
        key_id(self.parsed.keynum())
    }
}

/// The public keys whose releases may be installed.
#[derive(Clone, Debug, Default)]
pub struct TrustedKeys(Vec<PublicKey>);

impl TrustedKeys {
    /// # Errors
    /// `RELEASE_KEY_UNKNOWN`, if a text is not a public key.
    pub fn parse(texts: &[String]) -> Result<Self, Refusal> {
        let malformed = |_| {
            let hint = "Use the second line of the .pub file, which begins with RW";
            Refusal::new(code::RELEASE_KEY_UNKNOWN, "a public key is not in minisign's format", hint)
        };
        texts.iter().map(|text| PublicKey::from_base64(text).map_err(malformed)).collect::<Result<_, _>>().map(Self)
    }

    pub fn ids(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|key| key_id(key.keynum()))
    }

    /// Checks that a key has this id. That proves nothing yet, since anybody can write any id into a signature.
    ///
    /// # Errors
    /// `RELEASE_KEY_UNKNOWN`.
    pub fn check_id(&self, id: &str) -> Result<(), Refusal> {
        let known: Vec<String> = self.ids().collect();
        if known.iter().any(|known| known == id) { Ok(()) } else { Err(unknown_key(id, known)) }
    }

    /// Checks that one of the keys has signed the file.
    ///
    /// # Errors
    /// `RELEASE_KEY_UNKNOWN` or `RELEASE_SIGNATURE_INVALID`.
    pub fn verify(&self, signature: &Signature, mut file: &File) -> Result<(), Refusal> {
        self.check_id(&signature.key())?;
        let is_small = file.metadata().is_ok_and(|found| found.len() <= LEGACY_BYTES_MAX);
        if !is_small && !signature.parsed.is_prehashed() {
            return Err(invalid("the archive is too large for a signature of minisign's legacy format"));
        }
        let has_signed = |key: &PublicKey| {
            key.keynum() == signature.parsed.keynum()
                && file.rewind().is_ok()
                && minisign::verify(key, &signature.parsed, file, true, false, is_small).is_ok()
        };
        if self.0.iter().any(has_signed) {
            return Ok(());
        }
        let padded =
            if signature.has_padded_comment { ", perhaps because its trusted comment ends in a space" } else { "" };
        Err(invalid(&format!("the signature by key {} does not match the archive{padded}", signature.key())))
    }
}

/// The two files of a new key.
pub struct NewKey {
    pub secret_file: String,
    pub public_file: String,
    /// The public key as one word, for `update.keys`.
    pub public: String,
    pub id: String,
}

impl NewKey {
    /// # Errors
    /// When the system has no random numbers.
    pub fn generate(passphrase: Option<String>) -> Result<Self, String> {
        let generate = || -> minisign::Result<Self> {
            let KeyPair { pk, sk } = match passphrase {
                Some(passphrase) => KeyPair::generate_encrypted_keypair(Some(passphrase))?,
                None => KeyPair::generate_unencrypted_keypair()?,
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

/// The secret key of a signer. Its errors are clauses about the key's file.
pub struct Signer(SecretKey);

impl Signer {
    /// Reads the content of a secret key's file; the key may still need [`Self::unlock`].
    ///
    /// # Errors
    /// When it is no such key.
    pub fn parse(text: &str) -> Result<Self, String> {
        // Not by the library's own reader, which demands a checksum that `minisign -G -W` leaves empty.
        let bytes = text.lines().nth(1).and_then(|line| BASE64.decode(line.trim().as_bytes()).ok());
        let key = bytes.filter(|bytes| bytes.starts_with(b"Ed")).and_then(|bytes| SecretKey::from_bytes(&bytes).ok());
        key.map(Self).ok_or_else(|| "it is not a secret key in minisign's format".to_owned())
    }

    pub fn is_locked(&self) -> bool {
        self.0.is_encrypted()
    }

    /// # Errors
    /// When the passphrase is wrong.
    pub fn unlock(self, passphrase: String) -> Result<Self, String> {
        let key = self.0.to_box(None).and_then(|locked| SecretKeyBox::into_secret_key(locked, Some(passphrase)));
        key.map(Self).map_err(|_| "the passphrase is wrong, or the key is damaged".to_owned())
    }

    /// The content of the `.minisig` file for `file`. The signature covers `comment` too.
    ///
    /// # Errors
    /// When the file cannot be read, or the key is damaged.
    pub fn sign(&self, file: File, comment: &str) -> Result<String, String> {
        // With the public key, the library verifies what it has signed.
        let signed = PublicKey::from_secret_key(&self.0)
            .and_then(|public| minisign::sign(Some(&public), &self.0, file, Some(comment), Some("signed by postroad")));
        signed.map(SignatureBox::into_string).map_err(|error| error.to_string())
    }
}
