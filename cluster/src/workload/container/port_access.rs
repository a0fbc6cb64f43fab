//! Who can reach a port that a Compose file publishes without an address.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PortAccess {
    /// The port is bound to 127.0.0.1.
    Local,
    /// The port is bound to all addresses of its host, as Compose would bind it.
    Public,
}

impl PortAccess {
    /// The name that is shown to users.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Public => "public",
        }
    }

    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Local, Self::Public].into_iter().find(|access| access.as_str() == text)
    }
}
