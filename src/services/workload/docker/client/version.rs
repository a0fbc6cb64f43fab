//! Negotiates the version of the engine API.

use std::fmt;

use serde_json::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ApiVersion {
    pub(super) major: usize,
    pub(super) minor: usize,
}

/// The API version of Docker 20.10 and Podman 4.
const OLDEST: ApiVersion = ApiVersion { major: 1, minor: 41 };

/// The API version of Docker 28. Newer engines are asked to use this version for as long as they support it.
const NEWEST: ApiVersion = ApiVersion { major: 1, minor: 51 };

/// The engine does not support [`OLDEST`].
#[derive(Debug, thiserror::Error)]
#[error("container engine version {version} is too old. Install Docker 20.10 or later, or Podman 4 or later")]
pub(super) struct EngineTooOld {
    version: String,
}

impl ApiVersion {
    /// Selects a version based on the engine's `/version` response.
    pub(super) fn choose(about: &Value) -> Result<Self, EngineTooOld> {
        let parse = |key: &str| {
            let (major, minor) = about[key].as_str()?.split_once('.')?;
            Some(Self { major: major.parse().ok()?, minor: minor.parse().ok()? })
        };
        match parse("ApiVersion").filter(|newest| *newest >= OLDEST) {
            Some(newest) => Ok(newest.min(NEWEST).max(parse("MinAPIVersion").unwrap_or(OLDEST))),
            None => Err(EngineTooOld { version: about["Version"].as_str().unwrap_or("unknown").to_owned() }),
        }
    }
}

impl fmt::Display for ApiVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}
