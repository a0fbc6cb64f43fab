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

/// Whether this release of Podman, such as `5.1.0-dev`, can change the restart policy of an existing container.
pub(super) fn podman_changes_restart_policies(release: &str) -> bool {
    let mut numbers = release.split(['.', '-']).map(|number| number.parse::<u32>().unwrap_or(0));
    (numbers.next(), numbers.next()) >= (Some(5), Some(1))
}

impl fmt::Display for ApiVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn podman_changes_restart_policies_since_5_1() {
        for (release, expected) in
            [("4.9.3", false), ("5.0.3", false), ("5.1.0-rc1", true), ("5.10.1", true), ("6.0.0", true), ("", false)]
        {
            assert_eq!(podman_changes_restart_policies(release), expected, "{release}");
        }
    }
}
