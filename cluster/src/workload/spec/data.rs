//! A workload's data settings: where it stores data, and how often the data is copied to a standby.

use core::time::Duration;

use postroad_core::codec::Since;
use serde::{Deserialize, Serialize};

use crate::workload::limits::{COPY_EVERY_SECONDS, EARLIER_SECONDS, MAX_PAUSE_MS};

/// The operator's settings for a workload's data. Changing them does not restart any replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataSpec {
    /// The absolute paths at which a process keeps data. Containers have mounts instead.
    pub directories: Vec<String>,
    pub copy_every_seconds: Option<u32>,
    pub max_pause_ms: Option<u32>,
    /// Enables automatic promotion. This field and `max_loss_seconds` must be set together.
    pub promote_after_seconds: Option<u32>,
    pub max_loss_seconds: Option<u32>,
    /// The ages of the earlier copies that the standby keeps. An empty list keeps none.
    #[serde(with = "Since::<4>")]
    pub earlier_seconds: Option<Vec<u32>>,
}

impl DataSpec {
    #[must_use]
    pub fn copy_every(&self) -> Duration {
        Duration::from_secs(self.copy_every_seconds.unwrap_or(COPY_EVERY_SECONDS).into())
    }

    #[must_use]
    pub fn earlier_ages(&self) -> Vec<Duration> {
        let seconds = self.earlier_seconds.as_deref().unwrap_or(&EARLIER_SECONDS);
        seconds.iter().map(|seconds| Duration::from_secs((*seconds).into())).collect()
    }

    #[must_use]
    pub fn max_pause(&self) -> Duration {
        Duration::from_millis(self.max_pause_ms.unwrap_or(MAX_PAUSE_MS).into())
    }
}
