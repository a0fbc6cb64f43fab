//! Format levels: the generations of everything that nodes store and send. See `docs/design/format-levels.md`.

use core::fmt;

use serde::{Deserialize, Serialize};

/// The first release that reads each level, from level 1 on. A new level is one more entry.
const FIRST_RELEASES: &[&str] = &["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"];

/// A format level. A program reads every level up to its highest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Level(pub u8);

impl Level {
    pub const FIRST: Self = Self(1);
    /// The highest level that this release reads.
    pub const NEWEST: Self = Self(FIRST_RELEASES.len() as u8);

    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// This level and all below it, the highest first.
    pub fn and_below(self) -> impl Iterator<Item = Self> {
        (Self::FIRST.0..=self.0).rev().map(Self)
    }

    /// The first release that reads this level, if this release knows it.
    #[must_use]
    pub fn first_release(self) -> Option<&'static str> {
        FIRST_RELEASES.get(usize::from(self.0).checked_sub(1)?).copied()
    }

    /// The releases that read this level, for messages: `release 0.2.0 or later`.
    #[must_use]
    pub fn releases(self) -> String {
        match self.first_release() {
            Some(first) => format!("release {first} or later"),
            None => format!("a later release that reads level {self}"),
        }
    }
}

/// What names no level was written before there were levels.
impl Default for Level {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
