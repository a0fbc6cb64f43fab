//! A wrapper type that marks a value as cryptographically verified. Behaviors require it wherever an unverified value
//! would be a security hole.

use serde::{Deserialize, Serialize};

/// A value whose signature or certificate was verified.
///
/// Only `postroad-trust` calls [`Verified::new_unchecked`], after it has verified a signature or a certificate chain.
/// The type is serializable only because events are recorded in a node's journal. Network messages must never contain
/// it, because a peer could then declare its own values verified.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Verified<T>(T);

impl<T> Verified<T> {
    /// Declares `value` checked. Only `postroad-trust` may call this.
    pub const fn new_unchecked(value: T) -> Self {
        Self(value)
    }

    /// The checked value.
    pub const fn get(&self) -> &T {
        &self.0
    }

    /// Unwraps the value.
    pub fn into_inner(self) -> T {
        self.0
    }
}
