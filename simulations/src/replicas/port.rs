//! The TCP listener of a simulated process.

use std::{convert::Infallible, future::pending, net::SocketAddr};

use postroad_cluster::id::Name;
use postroad_transport::network::Network as _;
use tokio::task::JoinSet;

use super::{SimProgram, SimReplica, SimReplicaRunner, lock, program, visit::Arrival};

impl SimReplicaRunner {
    /// Serves the program's port. Dropping the future closes the port and all of its connections.
    pub(super) async fn serve(self, workload: Name, replica: SimReplica, program: SimProgram) -> Infallible {
        let Some(port) = program.port else { pending::<!>().await };
        let body = format!("{} {}", program.version, self.host.0);
        // Connections survive a reload of the node.
        let mut connections = JoinSet::new();
        loop {
            let network = self.replicas.truth().networks[&self.host].clone();
            // This fails while the host's node is dead.
            let listener = network.tcp_listen(SocketAddr::new(self.host.ip(), port));
            let accepting = async {
                while let Ok(listener) = &listener
                    && let Ok(tcp) = listener.accept().await
                {
                    while connections.try_join_next().is_some() {}
                    let this = self.clone();
                    let workload = workload.clone();
                    let own = replica.clone();
                    let replica = replica.clone();
                    let note = move |visit, admitted| {
                        let workload = workload.clone();
                        let lease_ends = *lock(&own.0.lease_ends);
                        this.replicas.truth().arrivals.push(Arrival {
                            visit,
                            workload,
                            host: this.host,
                            admitted,
                            lease_ends,
                        });
                    };
                    let defect = move || replica.defect();
                    connections.spawn(program::answer(tcp, body.clone(), self.clock.clone(), defect, note));
                }
                pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = replica.0.has_network.notified() => {}
                () = accepting => {}
            }
        }
    }
}
