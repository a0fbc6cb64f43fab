//! Checks that every copy that a host lists can be restored, and always yields the files of the same point in time.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::time::WallTime;
use tokio::time::Instant;

use crate::{
    data::{Image, Listed, SimData},
    network::Host,
};

#[derive(Debug, Default)]
pub struct ListedCheck {
    /// The result of each copy's first restore.
    first: BTreeMap<(Host, WallTime), Restored>,
    /// The copies that were listed and restorable when their hosts were last checked.
    restorable: BTreeSet<(Host, WallTime)>,
}

#[derive(Debug)]
struct Restored {
    files: Image,
    /// When the program's files last matched these, if ever.
    moment: Option<Instant>,
}

impl ListedCheck {
    /// Restores every copy that a host lists, and returns the problems found.
    pub async fn look(&mut self, data: &SimData, host: Host) -> Vec<String> {
        self.restorable.retain(|(other, _)| *other != host);
        let listed = match Box::pin(data.restore_listed(host)).await {
            Ok(listed) => listed,
            Err(error) => return vec![format!("{host:?} cannot list its copies: {error}")],
        };
        let mut faults = Vec::new();
        for Listed { copy, files } in listed {
            match files {
                Ok(files) => {
                    if let Err(fault) = self.compare(data, (host, copy.taken), files) {
                        faults.push(format!("{copy:?} on {host:?} {fault}"));
                    }
                }
                Err(error) => faults.push(format!("{copy:?} on {host:?} cannot be restored: {error}")),
            }
        }
        faults
    }

    fn compare(&mut self, data: &SimData, copy: (Host, WallTime), files: Image) -> Result<(), String> {
        if let Some(first) = self.first.get(&copy) {
            if first.files != files {
                return Err(format!("has changed: {}", files.difference(&first.files)));
            }
            self.restorable.insert(copy);
            return Ok(());
        }
        let moment = data.moment_of(&files);
        self.first.insert(copy, Restored { files, moment: moment.clone().ok() });
        self.restorable.insert(copy);
        moment.map(drop).map_err(|reason| format!("does not match any point in time: {reason}"))
    }

    /// Returns the files of a copy that was listed and restorable at the last check.
    #[must_use]
    pub fn files(&self, host: Host, taken: WallTime) -> Option<&Image> {
        let copy = self.restorable.get(&(host, taken))?;
        self.first.get(copy).map(|restored| &restored.files)
    }

    /// Whether any host can restore the files as they were at or before this time.
    #[must_use]
    pub fn has_copy_from_before(&self, time: Instant) -> bool {
        let mut moments = self.restorable.iter().filter_map(|copy| self.first.get(copy)?.moment);
        moments.any(|moment| moment <= time)
    }
}
