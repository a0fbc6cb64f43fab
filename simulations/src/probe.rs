//! Simulated health probes. A probe is a plain TCP connection regardless of protocol, because simulated services
//! implement no protocol.
//!
//! The probe itself applies the delay and cuts of the path between the hosts before it connects.

use std::{
    collections::BTreeMap,
    future::pending,
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use postroad_actors::ports::probe::{ProbeFuture, ServerProbes};
use postroad_cluster::health::{
    prober::ProbeSuccess,
    view::{ProbeError, ProbeStep, Target},
};
use postroad_transport::network::Network as _;
use tokio::time::{Instant, timeout};

use crate::network::{Host, SimNetwork};

/// The probes of one host.
#[derive(Debug)]
pub struct SimServerProbes(pub SimNetwork);

impl SimServerProbes {
    /// Waits for one round trip to a host. Never completes if the path is cut in either direction.
    async fn travel(&self, to: IpAddr) {
        let Some(to) = Host::of(to) else { return };
        let own = self.0.host;
        let fabric = &self.0.fabric;
        let there = fabric.condition(own, to);
        let back = fabric.condition(to, own);
        if own != to && (there.cut || back.cut) {
            pending::<()>().await;
        }
        tokio::time::sleep(there.delay + back.delay).await;
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<()> {
        self.travel(address.ip()).await;
        // Keep only the error kind, whose text matches that of a real probe.
        self.0.tcp_connect(address).await.map(drop).map_err(|error| error.kind().into())
    }
}

impl ServerProbes for SimServerProbes {
    fn probe(&self, target: Target, within: Duration) -> ProbeFuture {
        let own = Self(self.0.clone());
        Box::pin(async move {
            let failed = |step| move |error: io::Error| ProbeError { step, detail: error.to_string() };
            let began = Instant::now();
            let addresses = own.0.resolve(&target.address).await.map_err(failed(ProbeStep::Name))?;
            let mut responded = BTreeMap::new();
            if let [address] = addresses[..] {
                own.connect(address).await.map_err(failed(ProbeStep::Connect))?;
            } else {
                let each = within / (addresses.len() as u32 + 1);
                for address in addresses {
                    responded.insert(address.ip(), matches!(timeout(each, own.connect(address)).await, Ok(Ok(()))));
                }
                if !responded.values().any(|responded| *responded) {
                    return Err(failed(ProbeStep::Connect)(io::ErrorKind::TimedOut.into()));
                }
            }
            let steps_us = [(ProbeStep::Connect, began.elapsed().as_micros() as u64)].into();
            Ok(ProbeSuccess { steps_us, addresses: responded, ..ProbeSuccess::default() })
        })
    }
}
