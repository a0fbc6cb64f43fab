//! Parses and formats the HSTS policy of an HTTP address (RFC 6797).

use core::fmt;

use serde::{Deserialize, Serialize};

/// The default max-age, which is also the minimum that the browsers' preload list accepts.
const YEAR_SECONDS: u32 = 365 * 86_400;

/// How long, and for which names, browsers must use only TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hsts {
    seconds: u32,
    subdomains: bool,
    preload: bool,
}

/// Why an `#hsts` option is invalid. The message completes a sentence about the address.
#[derive(Debug, thiserror::Error)]
pub(super) enum ParseHstsError {
    #[error("#hsts accepts only one duration in seconds, subdomains and preload")]
    UnexpectedValue,
    #[error("preload requires subdomains and a duration of at least one year")]
    IneligibleForPreload,
}

impl Hsts {
    /// Parses the value after `#hsts=`.
    pub(super) fn parse(value: Option<&str>) -> Result<Self, ParseHstsError> {
        let mut seconds = None;
        let mut subdomains = false;
        let mut preload = false;
        for word in value.into_iter().flat_map(|value| value.split(',')) {
            match (word, word.parse()) {
                ("subdomains", _) => subdomains = true,
                ("preload", _) => preload = true,
                (_, Ok(number)) if seconds.is_none() => seconds = Some(number),
                _ => return Err(ParseHstsError::UnexpectedValue),
            }
        }
        let seconds = seconds.unwrap_or(YEAR_SECONDS);
        if preload && (!subdomains || seconds < YEAR_SECONDS) {
            return Err(ParseHstsError::IneligibleForPreload);
        }
        Ok(Self { seconds, subdomains, preload })
    }

    /// The value of `Strict-Transport-Security`.
    #[must_use]
    pub fn header(self) -> String {
        let subdomains = if self.subdomains { "; includeSubDomains" } else { "" };
        format!("max-age={}{subdomains}{}", self.seconds, if self.preload { "; preload" } else { "" })
    }
}

/// Formats the policy as an address option.
impl fmt::Display for Hsts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subdomains = if self.subdomains { ",subdomains" } else { "" };
        write!(f, "#hsts={}{subdomains}{}", self.seconds, if self.preload { ",preload" } else { "" })
    }
}
