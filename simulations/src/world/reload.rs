//! Simulates nodes that replace their workers. The host keeps its boot ID, applications, replicas and listeners.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
};

use postroad_actors::{
    ports::handover::{Deferred, Detached, Handover, Parcel, Stragglers},
    start::NodeHandle,
};
use postroad_cluster::update::view::Restarts;
use postroad_runtime::locks::lock;
use tokio::{task::JoinHandle, time::Instant};

use super::World;

/// The handover port of one host. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct SimHandover(Arc<Mutex<Supervisor>>);

#[derive(Debug, Default)]
struct Supervisor {
    parcels: BTreeMap<String, Vec<Parcel>>,
    /// Set from a handover until the next worker has started.
    is_reloading: bool,
    /// When workers were killed.
    exits: Vec<Instant>,
}

impl Handover for SimHandover {
    fn deposit(&self, kind: &str, parcels: Vec<Parcel>) -> io::Result<()> {
        lock(&self.0).parcels.entry(kind.to_owned()).or_default().extend(parcels);
        Ok(())
    }

    fn take(&self, kind: &str) -> Vec<Parcel> {
        lock(&self.0).parcels.remove(kind).unwrap_or_default()
    }

    fn is_successor(&self) -> bool {
        lock(&self.0).is_reloading
    }

    fn restarts(&self) -> Option<Restarts> {
        Restarts::of(lock(&self.0).exits.iter().map(Instant::elapsed), "the worker was killed".to_owned())
    }
}

impl SimHandover {
    /// Drops the last byte of every parcel, as a bug in the supervisor might.
    pub fn cut_parcels(&self) {
        for parcel in lock(&self.0).parcels.values_mut().flatten() {
            parcel.bytes.pop();
        }
    }

    /// Resets the connections that no worker has taken.
    pub(super) fn discard(&self) {
        lock(&self.0).is_reloading = false;
        let left = std::mem::take(&mut lock(&self.0).parcels);
        for mut tcp in left.into_values().flatten().flat_map(|parcel| parcel.connections) {
            tcp.write.reset();
        }
    }
}

/// A worker that is handing over. Meanwhile its host has no node.
#[derive(Debug)]
pub struct Departure {
    index: usize,
    task: JoinHandle<(NodeHandle, Result<Detached, Deferred>)>,
}

impl Departure {
    /// Whether [`World::finish_handover`] would return immediately.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.task.is_finished()
    }
}

impl World {
    /// Replaces the worker of a host's node.
    ///
    /// # Errors
    /// Fails if the handover is deferred or the new worker does not start.
    pub async fn reload(&mut self, index: usize) -> Result<Detached, String> {
        let departure = self.begin_handover(index, Stragglers::Defer).ok_or("the node does not run")?;
        let detached = self.finish_handover(departure).await.map_err(|deferred| deferred.0)?;
        self.take_over(index).await?;
        Ok(detached)
    }

    /// Makes the workers of these hosts hand over concurrently. Each host then has no worker until
    /// [`World::take_over`].
    pub async fn hand_over(&mut self, indices: &[usize], stragglers: Stragglers) -> Vec<Result<Detached, Deferred>> {
        let departures: Vec<_> = indices.iter().map(|index| self.begin_handover(*index, stragglers)).collect();
        let mut outcomes = Vec::new();
        for departure in departures {
            outcomes.push(match departure {
                Some(departure) => self.finish_handover(departure).await,
                None => Err(Deferred("the node does not run".to_owned())),
            });
        }
        outcomes
    }

    /// Starts a handover in the background. Returns `None` if the node is not running.
    pub fn begin_handover(&mut self, index: usize, stragglers: Stragglers) -> Option<Departure> {
        let host = &mut self.hosts[index];
        let node = host.node.take()?;
        let fabric = self.fabric.clone();
        let disk = host.disk.clone();
        let host = host.host;
        let task = tokio::spawn(async move {
            node.prepare_handover().await;
            let detached = node.detach(stragglers).await;
            if detached.is_ok() {
                fabric.keep_listeners(host);
                node.hand_over().await.expect("the simulated handover cannot fail");
                fabric.end_worker(host);
                disk.kill();
                node.kill();
            }
            (node, detached)
        });
        Some(Departure { index, task })
    }

    /// Waits for a handover to finish.
    ///
    /// # Errors
    /// Fails if the handover was deferred, in which case the host gets its node back.
    pub async fn finish_handover(&mut self, departure: Departure) -> Result<Detached, Deferred> {
        let (node, detached) = departure.task.await.expect("a handover does not panic");
        lock(&self.hosts[departure.index].handover.0).is_reloading = detached.is_ok();
        self.settle_replacement(departure.index, detached.as_ref().err());
        if detached.is_err() {
            self.hosts[departure.index].node = Some(node);
        }
        detached
    }

    /// Starts a host's next worker with the host's current settings.
    ///
    /// # Errors
    /// Fails if the worker does not start. The previous worker's parcels are kept in that case.
    pub async fn take_over(&mut self, index: usize) -> Result<(), String> {
        let (ports, settings) = self.next_worker(index);
        if let Err(error) = self.run_node(index, ports, settings).await {
            self.kill_worker(index);
            return Err(error);
        }
        self.hosts[index].handover.discard();
        Ok(())
    }

    /// Kills the worker of a host. [`World::take_over`] starts another.
    pub fn kill_worker(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        self.fabric.end_worker(host.host);
        host.disk.kill();
        if let Some(node) = host.node.take() {
            node.kill();
        }
        let mut supervisor = lock(&host.handover.0);
        supervisor.is_reloading = false;
        supervisor.exits.push(Instant::now());
    }
}
