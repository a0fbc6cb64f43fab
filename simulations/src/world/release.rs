//! Simulates hosts that run an older release. They run the same code, limited to a lower format level on the wire, in
//! the log and on disk.

use std::time::Duration;

use postroad_actors::ports::NodeSettings;
use postroad_cluster::control::releases::Release;
use postroad_core::level::Level;

use super::World;

/// How long all nodes must support the next level before it is raised. It is short, so that faults are still active
/// then.
pub(super) const RAISE_WAIT: Duration = Duration::from_secs(3);

impl World {
    /// Installs the first release that can read `level` on a host. Takes effect at the next start.
    pub fn install(&mut self, index: usize, level: Level) {
        self.hosts[index].settings.release = Release::first_at(level);
    }

    /// Sets how long leaders wait before they raise the level. Takes effect at their next start.
    pub fn raise_level_after(&mut self, wait: Duration) {
        for host in &mut self.hosts {
            host.settings.level_raise_wait = wait;
        }
    }

    /// Returns the highest level that every host can read.
    #[must_use]
    pub fn common_level(&self) -> Level {
        self.hosts.iter().map(|host| host.settings.release.level).min().unwrap_or(Level::NEWEST)
    }

    /// Returns the settings for creating the cluster, which starts at the level of its oldest release.
    pub(super) fn as_oldest(&self, settings: &NodeSettings) -> NodeSettings {
        NodeSettings { release: Release::first_at(self.common_level()), ..settings.clone() }
    }
}
