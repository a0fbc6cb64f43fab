//! Encrypted values, which the log and the snapshots may carry. Their keys travel separately.

use core::fmt;

use postroad_core::recording::written_bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::id::SecretKeyId;

/// A secret's value, encrypted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    pub key: SecretKeyId,
    pub ciphertext: Ciphertext,
}

/// Encrypted bytes. `Debug`, JSON and recordings omit them, because that output gets shared with other people.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Ciphertext(pub Vec<u8>);

impl fmt::Debug for Ciphertext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ciphertext(hidden)")
    }
}

impl Serialize for Ciphertext {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.serialize_str("hidden")
        } else {
            written_bytes(&self.0).serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for Ciphertext {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            String::deserialize(deserializer).map(|_| Self::default())
        } else {
            Vec::deserialize(deserializer).map(Self)
        }
    }
}
