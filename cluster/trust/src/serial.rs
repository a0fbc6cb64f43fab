//! Certificate serial numbers, which identify a certificate for revocation.

use core::fmt;
use std::str::FromStr;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use postroad_core::time::Entropy;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::{TrustError, key::hex_bytes};

hex_bytes!(
    /// The serial number of a certificate, chosen at random by its issuer.
    Serial,
    16,
    "serial number"
);

impl Serial {
    /// Creates a random serial number. Its first byte is 0x40 to 0x7f, so that its DER encoding has a fixed length.
    pub(crate) fn random(entropy: &dyn Entropy) -> Self {
        let mut bytes = [0; 16];
        entropy.fill(&mut bytes);
        bytes[0] = bytes[0] & 0x3f | 0x40;
        Self(bytes)
    }
}
