//! The service and the port of a replica that get the requests of an address.

use core::fmt;

use serde::{Deserialize, Serialize};

use crate::id::BackendId;

/// The default is the workload's own service and port.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Backend {
    /// Empty for the workload's own service.
    pub service: String,
    /// Nothing for the workload's own port.
    pub port: Option<u16>,
}

impl Backend {
    /// The number by which an ingress asks for it. The replica's node looks that number up among the workload's
    /// backends, so no node can ask for another service or port.
    ///
    /// It is the FNV-1a hash of the name and the port. Nodes send it to each other, so no release may change it.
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

/// As the options of an address.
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
