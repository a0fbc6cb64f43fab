//! The cluster's format level: which commands it allows, and how it is raised.

use postroad_core::{codec, level::Level, time::WallTime};

use super::{Change, ClusterState};
use crate::{
    command::Command,
    id::NodeId,
    refusal::{Refusal, code},
    workload::backup::lineage::Lineage,
};

/// The hint that explains how to raise the level.
const UPGRADE: &str =
    "Upgrade the nodes that postroad node list shows at a lower level, then run: postroad node raise-level";

pub(super) fn check_known(level: Level) -> Result<(), Refusal> {
    if (Level::FIRST..=Level::NEWEST).contains(&level) {
        return Ok(());
    }
    let message = format!("this release supports format levels up to {}, but not level {level}", Level::NEWEST);
    Err(Refusal::new(code::LEVEL_UNSUPPORTED, message, format!("Upgrade every node to {}", level.releases())))
}

impl ClusterState {
    pub(super) fn require_level(&self, needed: Level) -> Result<(), Refusal> {
        if needed <= self.level {
            return Ok(());
        }
        let message = format!("this requires format level {needed}, but the cluster is at level {}", self.level);
        Err(Refusal::new(code::LEVEL_TOO_LOW, message, UPGRADE))
    }

    /// Returns the format level at which a command is written to the log.
    ///
    /// # Errors
    /// - `LEVEL_TOO_LOW` if some member could not read the command or would misread it.
    /// - `LEVEL_UNSUPPORTED` if the command introduces a level that this release cannot write.
    pub fn level_for(&self, command: &Command) -> Result<Level, Refusal> {
        self.require_level(command.action.needs_level())?;
        let introduced_level = command.action.brings_level();
        check_known(introduced_level)?;
        let level = self.level.max(introduced_level);
        // A field of a later level would be left out of the entry, and only this node would apply it.
        if level < Level::NEWEST && !codec::fits(level, command) {
            let needed = Level::NEWEST.and_below().take_while(|higher| codec::fits(*higher, command)).last();
            self.require_level(needed.unwrap_or(Level::NEWEST))?;
        }
        Ok(level)
    }

    pub(super) fn level_raise(&mut self, now: WallTime, level: Level, last_node: NodeId) -> Result<Change, Refusal> {
        if level <= self.level {
            return Ok(Change::None(None));
        }
        check_known(level)?;
        if let Some((_, joined)) = self.nodes.iter().find(|(node, _)| **node > last_node) {
            let message = format!(
                "{} has just joined and has not confirmed yet that it supports format level {level}",
                joined.name
            );
            return Err(Refusal::new(code::LEVEL_TOO_LOW, message, UPGRADE));
        }
        if self.level < Level(5) && level >= Level(5) {
            let restored = self.restore.as_ref().map(|restore| restore.at);
            self.workloads.backups.lineage = Lineage::of_upgraded(now, restored);
        }
        self.level = level;
        Ok(Change::made(format!("format level raised to {level}: every node needs {}", level.releases())))
    }
}
