//! Ed25519 keys, fingerprints, and the hash and signature primitives that the rest of this crate uses.

use core::{fmt, str::FromStr};

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use postroad_core::time::Entropy;
use ring::{
    digest, hmac,
    signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey},
};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use zeroize::Zeroizing;

use crate::TrustError;

/// Defines a byte array type that is hexadecimal in human-readable formats and raw bytes in binary formats.
macro_rules! hex_bytes {
    ($(#[$doc:meta])* $name:ident, $length:literal, $noun:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub [u8; $length]);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&HEXLOWER.encode(&self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self)
            }
        }

        impl FromStr for $name {
            type Err = TrustError;

            /// Parses uppercase or lowercase hexadecimal digits.
            fn from_str(text: &str) -> Result<Self, TrustError> {
                let bad = TrustError::HexMalformed { noun: $noun, digits: 2 * $length };
                if text.len() != 2 * $length {
                    return Err(bad);
                }
                let bytes = HEXLOWER_PERMISSIVE.decode(text.as_bytes()).map_err(|_| bad.clone())?;
                bytes.try_into().map(Self).map_err(|_| bad)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    serializer.collect_str(self)
                } else {
                    self.0.serialize(serializer)
                }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if deserializer.is_human_readable() {
                    String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
                } else {
                    <[u8; $length]>::deserialize(deserializer).map(Self)
                }
            }
        }
    };
}

pub(crate) use hex_bytes;

hex_bytes!(
    /// An Ed25519 public key.
    PublicKey,
    32,
    "public key"
);
hex_bytes!(
    /// The SHA-256 of an authority's certificate. A joining node checks it before trusting anything.
    Fingerprint,
    32,
    "fingerprint"
);

impl Fingerprint {
    /// The fingerprint of a certificate in DER.
    pub fn of(certificate: &[u8]) -> Self {
        Self(sha256(&[certificate]))
    }
}

/// Returns the SHA-256 of the concatenated parts.
pub fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let mut context = digest::Context::new(&digest::SHA256);
    for part in parts {
        context.update(part);
    }
    let mut hash = [0; 32];
    hash.copy_from_slice(context.finish().as_ref());
    hash
}

/// Returns the HMAC-SHA256 of the concatenated parts in hexadecimal. Anyone who has the secret can verify it.
pub fn hmac_sha256(secret: &[u8], parts: &[&[u8]]) -> String {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret));
    for part in parts {
        context.update(part);
    }
    HEXLOWER.encode(context.sign().as_ref())
}

/// An incremental SHA-256 hasher for content that is too large to hold in memory.
#[derive(Clone)]
pub struct Sha256(digest::Context);

impl fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sha256")
    }
}

impl Sha256 {
    /// Creates an empty hasher.
    #[must_use]
    pub fn new() -> Self {
        Self(digest::Context::new(&digest::SHA256))
    }

    /// Adds the next piece.
    pub fn update(&mut self, piece: &[u8]) {
        self.0.update(piece);
    }

    /// Returns the hash of all pieces.
    #[must_use]
    pub fn finish(self) -> [u8; 32] {
        let mut hash = [0; 32];
        hash.copy_from_slice(self.0.finish().as_ref());
        hash
    }
}

impl Default for Sha256 {
    fn default() -> Self {
        Self::new()
    }
}

/// Verifies an Ed25519 signature over `message`.
///
/// # Errors
/// Returns [`TrustError::SignatureInvalid`], including when the signature has the wrong length or the key is invalid.
pub fn verify_signature(key: &PublicKey, message: &[u8], signature: &[u8]) -> Result<(), TrustError> {
    UnparsedPublicKey::new(&ED25519, &key.0).verify(message, signature).map_err(|_| TrustError::SignatureInvalid)
}

/// The bytes that precede the seed of an Ed25519 key in PKCS#8 version 1 (RFC 8410, section 7).
const PKCS8_V1_PREFIX: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];

/// An Ed25519 private key. The seed is zeroized on drop, and `Debug` shows only the public key.
#[derive(Clone)]
pub struct SigningKey {
    seed: Zeroizing<[u8; 32]>,
    public: PublicKey,
}

impl SigningKey {
    /// Creates a random key.
    pub fn generate(entropy: &dyn Entropy) -> Self {
        let mut seed = Zeroizing::new([0; 32]);
        entropy.fill(seed.as_mut_slice());
        Self::from_zeroizing(seed)
    }

    /// Recreates a key from its stored seed.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self::from_zeroizing(Zeroizing::new(seed))
    }

    fn from_zeroizing(seed: Zeroizing<[u8; 32]>) -> Self {
        let mut public = PublicKey([0; 32]);
        public.0.copy_from_slice(pair(&seed).public_key().as_ref());
        Self { seed, public }
    }

    /// Returns the secret seed. Use it only to save the key in the node's own store.
    pub fn seed(&self) -> Zeroizing<[u8; 32]> {
        self.seed.clone()
    }

    /// The public key.
    pub const fn public(&self) -> PublicKey {
        self.public
    }

    /// Signs `message` and returns a deterministic 64-byte signature.
    ///
    /// For structured content use [`crate::Signed`], which keeps a signature for one purpose from being valid for
    /// another.
    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        pair(&self.seed).sign(message).as_ref().to_vec()
    }

    /// The key as PKCS#8 version 1, which rustls reads.
    pub fn pkcs8_v1(&self) -> Zeroizing<Vec<u8>> {
        let mut der = Zeroizing::new(Vec::with_capacity(PKCS8_V1_PREFIX.len() + self.seed.len()));
        der.extend_from_slice(&PKCS8_V1_PREFIX);
        der.extend_from_slice(self.seed.as_slice());
        der
    }
}

/// Derives the key pair for a single use. It is not cached, because ring does not zeroize its copy of the key.
fn pair(seed: &[u8; 32]) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a valid Ed25519 seed")
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey({})", self.public)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Seeded;

    /// RFC 8032, section 7.1, test 2.
    const SEED: &str = "4ccd089b28ff96da9db6c346ec114e0f5b8a319f35aba624da8cf6ed4fb8a6fb";
    const PUBLIC: &str = "3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c";
    const SIGNATURE: &str = "92a009a9f0d4cab8720e820b5f642540a2b27b5416503f8fb3762223ebdb69da\
                             085ac1e43e15996e458f3613d0f11d8c387b2eaeb4302aeeb00d291612bb0c00";

    fn standard_key() -> SigningKey {
        SigningKey::from_seed(SEED.parse::<PublicKey>().unwrap().0)
    }

    #[test]
    fn keys_match_the_standard_test_vector() {
        let key = standard_key();
        assert_eq!(key.public().to_string(), PUBLIC);
        assert_eq!(HEXLOWER.encode(&key.sign(&[0x72])), SIGNATURE);
        assert_eq!(verify_signature(&key.public(), &[0x72], &key.sign(&[0x72])), Ok(()));
    }

    #[test]
    fn rejects_invalid_signatures() {
        let key = standard_key();
        let signature = key.sign(b"message");
        let mut bent = signature.clone();
        bent[10] ^= 1;
        let other = SigningKey::generate(&Seeded::new(1)).public();
        for (key, message, signature) in [
            (key.public(), &b"massage"[..], &signature[..]),
            (key.public(), b"message", &bent[..]),
            (key.public(), b"message", &signature[..63]),
            (key.public(), b"message", &[]),
            (other, b"message", &signature[..]),
            (PublicKey([0xff; 32]), b"message", &signature[..]),
        ] {
            assert_eq!(verify_signature(&key, message, signature), Err(TrustError::SignatureInvalid));
        }
    }

    #[test]
    fn incremental_hash_matches_one_shot_hash() {
        let mut hash = Sha256::new();
        hash.update(b"");
        hash.update(b"abc");
        hash.update(b"def");
        assert_eq!(hash.finish(), sha256(&[b"abcdef"]));
        assert_ne!(Sha256::new().finish(), sha256(&[b"abcdef"]));
    }

    #[test]
    fn ring_parses_the_exported_pkcs8_key() {
        let key = standard_key();
        let read = Ed25519KeyPair::from_pkcs8_maybe_unchecked(&key.pkcs8_v1()).unwrap();
        assert_eq!(read.public_key().as_ref(), key.public().0);
    }

    #[test]
    fn debug_shows_no_secret() {
        let shown = format!("{:?}", standard_key());
        assert_eq!(shown, format!("SigningKey({PUBLIC})"));
        assert!(!shown.contains(&SEED[..8]));
    }

    #[test]
    fn key_generation_depends_only_on_the_entropy_port() {
        let draw = |seed| SigningKey::generate(&Seeded::new(seed)).public();
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
    }

    #[test]
    fn keys_and_fingerprints_use_hex_as_text_form() {
        let key: PublicKey = PUBLIC.parse().unwrap();
        assert_eq!(serde_json::to_string(&key).unwrap(), format!("\"{PUBLIC}\""));
        assert_eq!(serde_json::from_str::<PublicKey>(&format!("\"{}\"", PUBLIC.to_uppercase())).unwrap(), key);
        for bad in ["", &PUBLIC[1..], &PUBLIC.replace('3', "g"), &format!("{PUBLIC}00"), &"é".repeat(32)] {
            let error = bad.parse::<Fingerprint>().unwrap_err();
            assert_eq!(error.to_string(), "this is not a valid fingerprint: expected 64 hexadecimal digits", "{bad}");
        }
    }
}
