//! The time floor, which computes a node's trusted time from an adjustable wall clock and a monotonic boot clock.

use postroad_cluster::limits;
use postroad_core::time::{MonotonicTime, WallTime};

use crate::{
    error::StoreError,
    node::{KeyWrite, NodeStore, Table},
};

const KEY: &[u8] = b"floor";
const VERSION: u8 = 1;
const ROW_BYTES: usize = 41;

/// A trusted pair of readings from the two clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Anchor {
    /// The boot that `now` is measured from, or `None` until the first [`TimeFloor::trusted_wall_time`] call.
    boot_id: Option<u64>,
    now: MonotonicTime,
    wall: WallTime,
}

/// A node's trusted time. Expired grants and certificates must not become valid because a clock went backward, and
/// valid ones must not expire because a clock jumped forward.
///
/// - The time never drops below an earlier trusted time or below the newest accepted issue time. A signed object proves
///   that its issue time has passed, so the clocks are compared from that point on.
/// - Within one boot, the wall clock may drift from the boot clock by [`limits::TIME_JUMP_MAX`] in total, measured from
///   a trusted pair of readings. A larger difference is a jump. The time then follows the boot clock until a control
///   node confirms a time through [`TimeFloor::confirm`].
/// - After a reboot there is no clock to compare with, because the host may have been off for a month. A wall clock
///   above the floor is trusted. Otherwise the time starts at the floor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimeFloor {
    anchor: Option<Anchor>,
    /// The latest trusted time.
    trusted: WallTime,
    accepted: WallTime,
}

impl TimeFloor {
    /// Loads the floor from `node`, or returns an empty floor if none is stored.
    ///
    /// # Errors
    /// Returns [`StoreError::Corrupt`] if the stored row has an unknown format, or any read error.
    pub fn load(node: &NodeStore) -> Result<Self, StoreError> {
        let Some(row) = node.get(Table::TimeFloor, KEY)? else { return Ok(Self::default()) };
        Self::decode(&row).ok_or_else(|| StoreError::Corrupt {
            file: "node.redb",
            found: format!("the time floor has {} bytes of an unknown form", row.len()),
        })
    }

    /// Returns the trusted time, given the host's boot ID, its boot clock `now` and its wall clock `wall`.
    pub fn trusted_wall_time(&mut self, boot_id: u64, now: MonotonicTime, wall: WallTime) -> WallTime {
        let floor = self.trusted.max(self.accepted);
        let same_boot = self.anchor.filter(|anchor| anchor.boot_id.is_none_or(|id| id == boot_id));
        let time = if let Some(anchor) = same_boot {
            self.anchor = Some(Anchor { boot_id: Some(boot_id), ..anchor });
            let expected = anchor.wall.after(now.duration_since(anchor.now));
            let jump = wall.since(expected).max(expected.since(wall));
            if jump > limits::TIME_JUMP_MAX { expected } else { wall }
        } else {
            let time = wall.max(floor);
            self.anchor = Some(Anchor { boot_id: Some(boot_id), now, wall: time });
            time
        };
        if self.accepted > time {
            // Something was signed at that time, so the time has passed. Continue from there.
            self.anchor = Some(Anchor { boot_id: Some(boot_id), now, wall: self.accepted });
        }
        self.trusted = time.max(floor);
        self.trusted
    }

    /// Raises the floor to the issue time of a verified signed object, because that time must have passed.
    pub fn accept_issue_time(&mut self, issued: WallTime) {
        self.accepted = self.accepted.max(issued);
    }

    /// Accepts a control node's time `wall` at `now` as the new reference for the wall clock. The trusted time still
    /// never goes backward. If `wall` is earlier, the trusted time stands still until the reference catches up.
    pub fn confirm(&mut self, now: MonotonicTime, wall: WallTime) {
        let boot_id = self.anchor.and_then(|anchor| anchor.boot_id);
        self.anchor = Some(Anchor { boot_id, now, wall });
    }

    /// Stores the floor and blocks until it is durable. Calling this once a minute and at shutdown is enough.
    ///
    /// # Errors
    /// Same as [`NodeStore::write`].
    pub fn save(&self, node: &NodeStore) -> Result<(), StoreError> {
        node.write(vec![self.put()])
    }

    /// Returns the write that stores the floor, for use with [`NodeStore::write_then`].
    #[must_use]
    pub fn put(&self) -> KeyWrite {
        KeyWrite { table: Table::TimeFloor, key: KEY.to_vec(), value: Some(self.encode()) }
    }

    fn encode(&self) -> Vec<u8> {
        // An anchor without a boot ID is useless after a restart, so it is not stored.
        let anchor = self.anchor.and_then(|anchor| anchor.boot_id.map(|id| [id, anchor.now.0, anchor.wall.0]));
        let [boot_id, now, wall] = anchor.unwrap_or_default();
        let mut row = vec![VERSION | if anchor.is_some() { 0x80 } else { 0 }];
        for number in [boot_id, now, wall, self.trusted.0, self.accepted.0] {
            row.extend_from_slice(&number.to_le_bytes());
        }
        row
    }

    fn decode(row: &[u8]) -> Option<Self> {
        let row: &[u8; ROW_BYTES] = row.try_into().ok()?;
        let number = |index: usize| {
            let mut bytes = [0; 8];
            bytes.copy_from_slice(&row[1 + 8 * index..9 + 8 * index]);
            u64::from_le_bytes(bytes)
        };
        if row[0] & 0x7F != VERSION {
            return None;
        }
        let anchor = (row[0] & 0x80 != 0).then(|| Anchor {
            boot_id: Some(number(0)),
            now: MonotonicTime(number(1)),
            wall: WallTime(number(2)),
        });
        Some(Self { anchor, trusted: WallTime(number(3)), accepted: WallTime(number(4)) })
    }
}

#[cfg(test)]
mod tests;
