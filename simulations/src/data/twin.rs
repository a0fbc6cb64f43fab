//! Determines what a host would have after a power cut. The real copier runs on a clone of the disk, so that checking
//! does not affect the simulation.

use std::sync::{Arc, Mutex};

use postroad_copier::{
    Error, Record, Restore, Role, Site, Source,
    ports::{Pending, Threads},
};
use rand::RngExt as _;
use tokio::io::duplex;

use super::{
    Listed, SimData,
    history::Image,
    host::{SimDataHost, own_directory},
    truth::{Machine, Truth},
};
use crate::network::Host;

/// The host with an empty disk that fetches a standby's copies.
const READER: Host = Host(u16::MAX);

/// Runs blocking work inline, without taking simulated time.
#[derive(Debug)]
struct Inline;

impl Threads for Inline {
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> Pending<()> {
        work();
        Box::pin(std::future::ready(()))
    }
}

fn new_site(port: &SimDataHost) -> Site {
    Site::new(Arc::new(Inline), Arc::new(port.clock.clone()))
}

async fn restore_into(port: &SimDataHost, directory: &str, source: Source<'_>) -> Result<Image, Error> {
    let files = port.files_in(directory);
    let mut site = new_site(port);
    let mut restore = Restore::begin(&mut site, &files).await?;
    restore.fetch(&files, source).await?;
    restore.write_elsewhere(&files).await?;
    Ok(port.data.image_in(port.host, directory))
}

impl SimData {
    /// Clones only this host, right after a power failure, with a healthy disk that has free space.
    fn twin(&self, host: Host, seed: u64) -> Self {
        let mut twin = Truth::new(seed);
        let mut truth = self.truth();
        twin.workload.clone_from(&truth.workload);
        twin.roots.clone_from(&truth.roots);
        let machine = truth.machine(host);
        let mut fresh = Machine::new(machine.disk.clone(), machine.clock.clone());
        fresh.boots = machine.boots;
        fresh.disk.inodes_max = None;
        twin.machines.insert(host, fresh);

        let twin = Self(Arc::new(Mutex::new(twin)));
        twin.cut_power(host);
        twin.leave_free(host, None);
        twin
    }

    /// Returns what a host would have if its power failed now: its record and, for a standby with a copy, the files
    /// with which it would take over.
    ///
    /// # Errors
    /// Fails if the record cannot be read or the standby would not take over.
    pub async fn after_power_cut(&self, host: Host) -> Result<Option<(Record, Option<Image>)>, Error> {
        let seed: u64 = self.truth().rng.random();
        let twin = self.twin(host, seed);
        let port = twin.on(host);
        let files = port.files();
        let mut site = new_site(&port);
        let Some(record) = site.record(&files).await? else { return Ok(None) };
        let copy = if record.role == Role::Standby { record.copy } else { None };
        let Some(copy) = copy else { return Ok(Some((record, None))) };
        site.take_over(&files, copy.generation, record.term + 1).await?;
        Ok(Some((record, Some(twin.image(host)))))
    }

    /// Restores each copy that a host would list if its power failed now.
    ///
    /// # Errors
    /// Fails if the list cannot be read.
    pub async fn restore_listed(&self, host: Host) -> Result<Vec<Listed>, Error> {
        let seed: u64 = self.truth().side_rng.random();
        let twin = self.twin(host, seed);
        let port = twin.on(host);
        twin.add(READER, port.clock.clone());
        let reader = twin.on(READER);
        let files = port.files();
        let mut site = new_site(&port);
        let standby = site.record(&files).await?.filter(|record| record.role == Role::Standby);
        let kept = site.kept(&files).await?;

        let mut restored = Vec::new();
        for copy in kept.earlier.into_iter().chain(kept.newest) {
            let taken = copy.taken;
            let directory = format!("/restored/{}", taken.0);
            let image = if let Some(record) = &standby {
                let (mut near, mut far) = duplex(1 << 20);
                let source = Source::Standby { stream: &mut near, workload: record.workload, term: record.term, taken };
                let fetching = restore_into(&reader, &directory, source);
                // If the standby fails, the reader gets the error.
                let (image, _) = tokio::join!(biased; fetching, site.receive(&files, &mut far, ""));
                image
            } else {
                restore_into(&port, &directory, Source::Own { taken }).await
            };
            restored.push(Listed { copy, files: image });
        }
        Ok(restored)
    }

    /// Identifies the files in the copier's directory. The record and the list of copies are new files after each change.
    #[must_use]
    pub fn copier_files(&self, host: Host) -> Vec<u64> {
        let truth = self.truth();
        let Some(workload) = &truth.workload else { return Vec::new() };
        let found = truth.machines[&host].disk.walk(&own_directory(workload));
        found.into_iter().map(|(_, id)| id).collect()
    }
}
