//! The backend of an HTTP address: the service and port of a replica that receive its requests.

use core::fmt;

use serde::{Deserialize, Serialize};

use crate::id::BackendId;

/// The default is the workload's own service and port.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Backend {
    /// Empty for the workload's own service.
    pub service: String,
    /// `None` for the workload's own port.
    pub port: Option<u16>,
}

impl Backend {
    /// The ID that an ingress uses to request this backend. The replica's node looks the ID up among the workload's
    /// backends, so no node can request any other service or port.
    ///
    /// The ID is the FNV-1a hash of the service name and the port. Nodes exchange it, so it must not change between
    /// releases.
    #[must_use]
    pub fn id(&self) -> BackendId {
        if self.service.is_empty() && self.port.is_none() {
            return BackendId::MAIN;
        }
        let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
        for byte in self.service.bytes().chain(self.port.unwrap_or(0).to_be_bytes()) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        BackendId(hash)
    }
}

/// Formats the backend as address options.
impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.service.is_empty() {
            write!(f, "#service={}", self.service)?;
        }
        if let Some(port) = self.port {
            write!(f, "#port={port}")?;
        }
        Ok(())
    }
}
