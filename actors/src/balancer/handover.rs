//! Hands a balancer's connections and state to the next worker, and takes them over from the previous worker.
//!
//! A balancer deposits its [`Predecessor`] as the first parcel, followed by one parcel per connection. Forwarding can
//! stop between any two polls, so data flows until the deposit and the balancer never defers a handover.

use std::{io, sync::Arc, time::Duration};

use postroad_cluster::balancer::{
    database::{Event, choice::Target, settings::Port, succession::Predecessor},
    limits::{CONNECT_TIMEOUT, FIRST_MESSAGE_WAIT},
};
use postroad_core::codec;
use postroad_runtime::locks::lock;

use super::{BalancerHandle, Nodes, Shared};
use crate::{
    ports::{
        handover::{Detached, Handover, Parcel},
        sleep,
    },
    splice_parcel,
};

/// How often a handover checks whether every accepted client is connected to its node. Connecting takes one round trip.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// How long the `database` actor has to return its final state. Applications are waiting during this time.
const FINAL_STATE_TIMEOUT: Duration = Duration::from_millis(500);

/// The label of a connection's parcel.
type Route = (Port, Target);

impl Shared {
    /// Takes over the state and connections that the previous worker left. Called before the balancer's actors start.
    pub(super) fn take_over(self: &Arc<Self>, handover: &dyn Handover, nodes: &Nodes) {
        let mut parcels = handover.take(&self.parcel_kind).into_iter();
        let Some(first) = parcels.next() else { return };
        let connections = parcels.filter_map(splice_parcel::unpack::<Route>);
        let predecessor = match codec::decode::<Predecessor>(&first.bytes) {
            Ok(predecessor) => predecessor,
            Err(error) => {
                tracing::warn!(%error, "the balancer's connections were reset because their primary is unknown");
                for (_, path) in connections {
                    path.reset();
                }
                return;
            }
        };
        let successor = self.behavior(nodes.clone()).succeed(self.clock.now(), &predecessor);
        self.connections.route(successor.routing.clone());
        if successor.holds_writes() {
            tracing::info!("write connections are on hold until every database node has been probed");
            self.connections.hold_writes();
        }
        *lock(&self.successor) = Some(successor);
        let adopted = connections.map(|((port, target), path)| {
            self.connections.adopt(port, target, self.splicer.resume(path));
        });
        let connections = adopted.count();
        tracing::info!(connections, "took over the balancer from the previous worker");
    }
}

impl BalancerHandle {
    /// Leaves new clients in the backlog, and waits until those that were accepted have reached their nodes.
    pub async fn detach(&self) -> Detached {
        let Shared { clock, connections, intake, .. } = &*self.shared;
        intake.close();
        let until = clock.now().saturating_add(FIRST_MESSAGE_WAIT + CONNECT_TIMEOUT);
        loop {
            // Sleep before the first check too, in case another thread is accepting a client.
            sleep(&**clock, POLL_INTERVAL).await;
            let (carried, opening) = connections.carried_and_opening();
            if opening == 0 || clock.now() >= until {
                return Detached { kept: carried as u64, reset: opening as u64 };
            }
        }
    }

    /// Undoes [`BalancerHandle::detach`].
    pub fn resume(&self) {
        self.shared.intake.open();
    }

    /// Deposits every connection for the next worker. The balancer must be stopped afterwards.
    ///
    /// # Errors
    /// Fails if some connections could not be deposited. Those connections are reset.
    pub async fn deposit(&self, handover: &dyn Handover) -> io::Result<()> {
        // The order matters. The actor's reply proves that every connection that its last decision closes has been
        // closed.
        let predecessor = self.final_state().await;
        let connections = self.shared.connections.leave().await.into_iter();
        let mut parcels = vec![Parcel { bytes: codec::encode(&predecessor), connections: Vec::new() }];
        parcels.extend(connections.filter_map(|(route, splice)| {
            splice_parcel::pack::<Route>((route.port, Target::clone(&route.target)), splice)
        }));
        handover.deposit(&self.shared.parcel_kind, parcels)
    }

    /// Returns the final state of the `database` actor. If the actor does not reply, the successor gets only the last
    /// routing and must probe before it forwards writes.
    async fn final_state(&self) -> Predecessor {
        if let Some(database) = self.database()
            && let Err(error) = database.ask(FINAL_STATE_TIMEOUT, |reply| Event::Leaving { reply }).await
        {
            tracing::warn!(%error, "cannot hand over the balancer's state");
        }
        let received = lock(&self.shared.final_state).take();
        received.unwrap_or_else(|| {
            let connections = &self.shared.connections;
            let writer = connections.bound().into_iter().find(|bound| bound.port == Port::Rw);
            Predecessor {
                left: self.shared.clock.now(),
                primary: writer.map(|bound| bound.target.node.clone()),
                generation: connections.routing().generation,
                state: Vec::new(),
            }
        })
    }
}
