//! Reports the containers that can write to the data of this node's replicas.

use std::collections::BTreeMap;

use postroad_cluster::{id::Name, printable::shortened, workload::view::OtherWriter};

use super::Replicas;

impl Replicas {
    pub(in crate::workload) fn other_writers(&self) -> BTreeMap<Name, Vec<OtherWriter>> {
        let mut reported = BTreeMap::new();
        for workload in self.running() {
            let Some(replica) = self.shown(&workload) else { continue };
            let Some(containers) = replica.handle.containers() else { continue };
            let mut writers = containers.other_writers();
            writers.truncate(OtherWriter::REPORTED_MAX);
            for writer in &mut writers {
                writer.container = shortened(&writer.container, OtherWriter::NAME_BYTES_MAX);
            }
            if !writers.is_empty() {
                reported.insert(workload, writers);
            }
        }
        reported
    }
}
