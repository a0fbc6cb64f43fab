//! Encrypts workload secrets with ChaCha20-Poly1305. Each value has its own random key, and a random nonce precedes the
//! ciphertext.
//!
//! The associated data binds a ciphertext to its cluster and key ID. A node encrypts the keys that it stores in the
//! same way, with a key that HKDF-SHA256 derives from the node's own private key.

use core::fmt;

use data_encoding::BASE64;
use postroad_cluster::{
    id::{Name, SecretKeyBytes, SecretKeyId},
    workload::secret::{Ciphertext, Sealed},
};
use postroad_core::time::Entropy;
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf,
};
use zeroize::Zeroizing;

use crate::SigningKey;

/// The plaintext value of a secret. It is zeroized on drop, hidden from `Debug`, and cannot be serialized.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretValue(Zeroizing<Vec<u8>>);

impl SecretValue {
    #[must_use]
    pub fn new(bytes: Vec<u8>) -> Self {
        Self(Zeroizing::new(bytes))
    }

    /// Returns the plaintext. Pass it only to the replica that uses the secret.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    /// Returns the value without the byte order mark and trailing newlines that an editor or `echo` may add.
    #[must_use]
    pub fn trimmed(&self) -> &[u8] {
        let mut text = self.0.strip_prefix("\u{feff}".as_bytes()).unwrap_or(self.0.as_slice());
        while let [rest @ .., b'\r' | b'\n'] = text {
            text = rest;
        }
        text
    }

    /// Encodes the value as Base64, which is how a command sends it to its node.
    #[must_use]
    pub fn to_base64(&self) -> String {
        BASE64.encode(&self.0)
    }

    /// Decodes the output of [`SecretValue::to_base64`].
    #[must_use]
    pub fn from_base64(text: &str) -> Option<Self> {
        BASE64.decode(text.as_bytes()).ok().map(Self::new)
    }

    /// Whether it can be the value of an environment variable.
    #[must_use]
    pub fn is_text(&self) -> bool {
        !self.0.contains(&0) && str::from_utf8(&self.0).is_ok()
    }
}

impl fmt::Debug for SecretValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretValue(hidden)")
    }
}

/// The key for one version of a secret. It is zeroized on drop, and `Debug` shows only its ID.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretKey {
    id: SecretKeyId,
    bytes: Zeroizing<[u8; 32]>,
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretKey({})", self.id)
    }
}

impl SecretKey {
    /// Creates a random key with a random ID.
    pub fn generate(entropy: &dyn Entropy) -> Self {
        let mut id = [0; 8];
        let mut bytes = Zeroizing::new([0; 32]);
        entropy.fill(&mut id);
        entropy.fill(bytes.as_mut_slice());
        Self { id: SecretKeyId(u64::from_le_bytes(id)), bytes }
    }

    /// Wraps a key that was received from another node.
    #[must_use]
    pub fn received(id: SecretKeyId, bytes: SecretKeyBytes) -> Self {
        Self { id, bytes: Zeroizing::new(bytes.0) }
    }

    #[must_use]
    pub const fn id(&self) -> SecretKeyId {
        self.id
    }

    /// Returns the key material. Send it only to a node that is allowed to have it.
    #[must_use]
    pub fn expose(&self) -> SecretKeyBytes {
        SecretKeyBytes(*self.bytes)
    }

    /// Encrypts the single value that this key protects.
    pub fn seal(&self, cluster: &Name, value: &SecretValue, entropy: &dyn Entropy) -> Sealed {
        let ciphertext = encrypt(&self.cipher(), &self.context(cluster), value.expose(), entropy);
        Sealed { key: self.id, ciphertext: Ciphertext(ciphertext) }
    }

    /// Decrypts a value. Returns `None` if it was modified, or belongs to another key or cluster.
    #[must_use]
    pub fn open(&self, cluster: &Name, sealed: &Sealed) -> Option<SecretValue> {
        decrypt(&self.cipher(), &self.context(cluster), &sealed.ciphertext.0).map(SecretValue)
    }

    /// Encrypts this key for storage on the node whose private key is `node`.
    pub fn wrap(&self, node: &SigningKey, entropy: &dyn Entropy) -> Vec<u8> {
        encrypt(&storage_cipher(node), &self.id.to_string(), self.bytes.as_slice(), entropy)
    }

    /// Decrypts a stored key. Returns `None` if it was modified, or belongs to another key ID or node.
    #[must_use]
    pub fn from_wrapped(id: SecretKeyId, node: &SigningKey, wrapped: &[u8]) -> Option<Self> {
        let bytes = decrypt(&storage_cipher(node), &id.to_string(), wrapped)?;
        Some(Self { id, bytes: Zeroizing::new(bytes.as_slice().try_into().ok()?) })
    }

    fn cipher(&self) -> LessSafeKey {
        let key = UnboundKey::new(&CHACHA20_POLY1305, self.bytes.as_slice());
        LessSafeKey::new(key.expect("the key length matches the cipher"))
    }

    fn context(&self, cluster: &Name) -> String {
        format!("postroad-secret/1 {cluster} {}", self.id)
    }
}

fn storage_cipher(node: &SigningKey) -> LessSafeKey {
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, b"postroad-secret-keys/1").extract(node.seed().as_slice());
    let derived = extracted.expand(&[], &CHACHA20_POLY1305).expect("32 bytes are far below the limit of HKDF");
    LessSafeKey::new(UnboundKey::from(derived))
}

fn encrypt(cipher: &LessSafeKey, context: &str, plain: &[u8], entropy: &dyn Entropy) -> Vec<u8> {
    let mut nonce = [0; NONCE_LEN];
    entropy.fill(&mut nonce);
    // The plaintext is encrypted in place before the tag is appended, so a reallocation leaves no plaintext behind.
    let mut sealed = [nonce.as_slice(), plain].concat();
    let tag = cipher
        .seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::from(context), &mut sealed[NONCE_LEN..])
        .expect("a secret is far below the cipher's limit");
    sealed.extend_from_slice(tag.as_ref());
    sealed
}

fn decrypt(cipher: &LessSafeKey, context: &str, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let (nonce, rest) = sealed.split_first_chunk::<NONCE_LEN>()?;
    let mut plain = Zeroizing::new(rest.to_vec());
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let length = cipher.open_in_place(nonce, Aad::from(context), plain.as_mut_slice()).ok()?.len();
    plain.truncate(length);
    Some(plain)
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::secret::limits::OVERHEAD_BYTES;

    use super::*;
    use crate::fixture::Seeded;

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    #[test]
    fn value_decrypts_only_with_its_key_and_cluster() {
        let entropy = Seeded::new(1);
        let key = SecretKey::generate(&entropy);
        let value = SecretValue::new(b"hunter2\0\xff".to_vec());
        let sealed = key.seal(&name("prod"), &value, &entropy);
        assert_eq!(sealed.ciphertext.0.len(), value.expose().len() + OVERHEAD_BYTES);
        assert!(!sealed.ciphertext.0.windows(7).any(|part| part == b"hunter2"));
        assert_eq!(key.open(&name("prod"), &sealed), Some(value));
        assert_eq!(key.open(&name("test"), &sealed), None);
        let other_bytes = SecretKey::received(key.id(), SecretKey::generate(&entropy).expose());
        let other_number = SecretKey::received(SecretKeyId(7), key.expose());
        for other in [other_bytes, other_number] {
            assert_eq!(other.open(&name("prod"), &sealed), None);
        }
        for at in 0..sealed.ciphertext.0.len() {
            let mut altered = sealed.clone();
            let mut cut = sealed.clone();
            altered.ciphertext.0[at] ^= 1;
            cut.ciphertext.0.truncate(at);
            assert_eq!(key.open(&name("prod"), &altered), None);
            assert_eq!(key.open(&name("prod"), &cut), None);
        }
    }

    #[test]
    fn wrapped_key_unwraps_only_on_its_node() {
        let entropy = Seeded::new(2);
        let key = SecretKey::generate(&entropy);
        let node = SigningKey::generate(&entropy);
        let wrapped = key.wrap(&node, &entropy);
        assert!(!wrapped.windows(32).any(|part| part == key.expose().0));
        assert_eq!(SecretKey::from_wrapped(key.id(), &node, &wrapped), Some(key.clone()));
        assert_eq!(SecretKey::from_wrapped(SecretKeyId(7), &node, &wrapped), None);
        assert_eq!(SecretKey::from_wrapped(key.id(), &SigningKey::generate(&entropy), &wrapped), None);
    }

    #[test]
    fn neither_debug_nor_json_shows_value_key_or_ciphertext() {
        let key = SecretKey::received(SecretKeyId(1), SecretKeyBytes([77; 32]));
        let value = SecretValue::new(vec![77; 8]);
        let sealed = key.seal(&name("prod"), &value, &Seeded::new(3));
        assert_eq!(
            format!("{key:?} {:?} {value:?} {:?}", key.expose(), sealed.ciphertext),
            "SecretKey(key-1) SecretKeyBytes(hidden) SecretValue(hidden) Ciphertext(hidden)"
        );
        assert_eq!(serde_json::to_string(&sealed).unwrap(), r#"{"key":1,"ciphertext":"hidden"}"#);
    }

    #[test]
    fn is_text_rejects_nul_and_invalid_utf8() {
        let is_text = |bytes: &[u8]| SecretValue::new(bytes.to_vec()).is_text();
        assert!(is_text("pässword\n".as_bytes()));
        assert!(!is_text(b"a\0b") && !is_text(b"\xff"));
    }

    #[test]
    fn trimming_removes_bom_and_trailing_newlines() {
        for text in [" a\nb ", " a\nb \n", "\u{feff} a\nb \r\n\r\n"] {
            assert_eq!(SecretValue::new(text.into()).trimmed(), b" a\nb ", "{text:?}");
        }
    }
}
