//! Trace IDs. Every message caused by a request carries that request's ID, across actors and machines.

use core::{fmt, str::FromStr};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

/// Identifies a request and everything that it causes. The ID is sent as a number and displayed as 16 hexadecimal
/// digits. It is never 0, so scripts can distinguish it from a missing ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TraceId(u64);

/// The bit that marks a sampled trace. Explicit requests and rare decisions are sampled, and are kept longer than
/// routine work.
const SAMPLED: u64 = 1;

impl TraceId {
    /// Creates an unsampled trace ID from 64 random bits. The bits are mixed first, so the ID does not reveal other
    /// values drawn from them.
    #[must_use]
    pub const fn unsampled(random: u64) -> Self {
        let bits = mix_bits(random) & !SAMPLED;
        Self(if bits == 0 { SAMPLED << 1 } else { bits })
    }

    /// Creates a sampled trace ID for an explicit request from 64 random bits.
    #[must_use]
    pub const fn sampled(random: u64) -> Self {
        Self(mix_bits(random) | SAMPLED)
    }

    /// Creates a sampled trace ID from the facts that identify a decision. Every node that knows these facts gets the
    /// same ID, so the computation must not change between releases.
    #[doc(hidden)]
    #[must_use]
    pub fn derived(name: &str, numbers: &[u64]) -> Self {
        let parts = name.bytes().map(u64::from).chain(numbers.iter().copied());
        Self::sampled(parts.fold(0, |hash, part| mix_bits(hash ^ part)))
    }

    /// Whether the trace belongs to an explicit request or a rare decision.
    #[must_use]
    pub const fn is_sampled(self) -> bool {
        self.0 & SAMPLED != 0
    }
}

/// The finalizer of `MurmurHash3` (Appleby 2011). Its constants differ from those in `Turn::random_below`.
const fn mix_bits(random: u64) -> u64 {
    let mut bits = random ^ 0x7472_6163_6500_0001;
    bits = (bits ^ (bits >> 33)).wrapping_mul(0xFF51_AFD7_ED55_8CCD);
    bits = (bits ^ (bits >> 33)).wrapping_mul(0xC4CE_B9FE_1A85_EC53);
    bits ^ (bits >> 33)
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for TraceId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let digits = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u64::from_str_radix(text, 16).ok().filter(|number| digits && *number != 0);
        let shown: String = text.chars().take(40).collect();
        number
            .map(Self)
            .ok_or_else(|| format!("{shown:?} is not a trace ID: expected 16 hexadecimal digits, as shown in messages"))
    }
}

impl Serialize for TraceId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Use a string in JSON, because some parsers keep only 53 bits of a number.
        if serializer.is_human_readable() { serializer.collect_str(self) } else { serializer.serialize_u64(self.0) }
    }
}

impl<'de> Deserialize<'de> for TraceId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return String::deserialize(deserializer)?.parse().map_err(D::Error::custom);
        }
        match u64::deserialize(deserializer)? {
            0 => Err(D::Error::custom("a trace is never 0")),
            number => Ok(Self(number)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn trace_ids_are_unique_and_round_trip_through_text() {
        let drawn: BTreeSet<TraceId> = (0..1_000).map(TraceId::unsampled).collect();
        let begun: BTreeSet<TraceId> = (0..1_000).map(TraceId::sampled).collect();
        assert_eq!((drawn.len(), begun.len()), (1_000, 1_000));
        assert!(begun.iter().all(|trace| trace.is_sampled()) && !drawn.iter().any(|trace| trace.is_sampled()));
        for trace in drawn.into_iter().chain(begun) {
            assert_eq!(trace.to_string().parse(), Ok(trace));
            assert_eq!(trace.to_string().len(), 16);
        }
        for bad in ["", "0000000000000000", "12", "+123456789abcdef", "123456789abcdefg", "0123456789abcdef0"] {
            assert!(bad.parse::<TraceId>().is_err(), "{bad}");
        }
    }
}
