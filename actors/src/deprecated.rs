//! Deprecated aliases for items that were renamed since earlier releases. Each module `in_PATH` is re-exported at that
//! path. `docs/reference/compatibility.md` lists the names that could not keep their old meaning.

use std::{collections::BTreeSet, sync::Arc};

use postroad_cluster::{
    health::prober::Prober,
    id::{LinkId, NodeId},
    refusal::Refusal,
};

use crate::{
    control::{remote::RemoteResponse, service::ControlService},
    health::Health,
    workload::{
        Workloads,
        routing::{
            Routing,
            stream::{ReplicaStream, Tried},
        },
    },
};

pub(crate) mod in_balancer {
    use crate::{
        balancer::{BalancerHandle, Options, StartError, start_after},
        ports::handover::NoSuccessor,
    };

    #[deprecated(note = "use `start_after` and `NoSuccessor`")]
    pub async fn start(options: Options) -> Result<BalancerHandle, StartError> {
        start_after(options, &NoSuccessor).await
    }
}

pub(crate) mod in_balancer_status {
    use postroad_cluster::balancer::database::settings::Protocol;

    #[deprecated(note = "no message uses these names")]
    pub const fn protocol_name(protocol: Protocol) -> &'static str {
        match protocol {
            Protocol::Mysql => "MySQL",
            Protocol::Postgres => "PostgreSQL",
        }
    }
}

pub(crate) mod in_ports {
    #[deprecated(note = "use `ports::replica`")]
    pub mod copy {
        pub use crate::ports::replica::{
            EndFuture, FindFuture, HostUsage, OutputFuture, OutputPart, ReplicaHandle as CopyHandle,
            ReplicaRunner as CopyRunner,
        };
        #[deprecated(note = "use `ports::replica::ReplicaEnd`")]
        pub type CopyEnd = crate::ports::replica::ReplicaEnd;
        #[deprecated(note = "use `ports::replica::ReplicaStart`")]
        pub type CopyStart = crate::ports::replica::ReplicaStart;
        #[deprecated(note = "use `ports::replica::FoundReplica`")]
        pub type FoundCopy = crate::ports::replica::FoundReplica;
    }

    #[deprecated(note = "use `ports::probe`")]
    pub mod knock {
        #![allow(deprecated, reason = "the old trait is implemented here")]

        use std::{fmt, time::Duration};

        use postroad_cluster::health::view::Target;

        use crate::ports::probe::{ProbeFuture, ServerProbes};

        pub type KnockFuture = ProbeFuture;

        pub trait Knocker: Send + Sync + fmt::Debug + 'static {
            fn knock(&self, target: Target, within: Duration) -> ProbeFuture;
        }

        impl<T: ServerProbes + ?Sized> Knocker for T {
            fn knock(&self, target: Target, within: Duration) -> ProbeFuture {
                self.probe(target, within)
            }
        }
    }
}

pub(crate) mod in_ports_alert {
    #[deprecated(note = "use `ports::alert::OutgoingAlert`")]
    pub type OutgoingNotification = crate::ports::alert::OutgoingAlert;
}

pub(crate) mod in_relays_flow {
    #[deprecated(note = "use `workload::routing::stream`")]
    pub mod copy_stream {
        #[deprecated(note = "use `workload::routing::stream::ReplicaStream`")]
        pub type CopyStream = crate::workload::routing::stream::ReplicaStream;
    }

    #[deprecated(note = "use `workload::routing::requests`")]
    pub mod requests {
        pub use crate::workload::routing::requests::{HttpRequests, REQUEST_BOUNDS_MS, RequestCounts};
    }
}

pub(crate) mod in_workload_status {
    #[deprecated(note = "use `workload::status::ReplicaStatus`")]
    pub type CopyStatus = crate::workload::status::ReplicaStatus;
    #[deprecated(note = "an obstacle is a text for people")]
    pub const DRAINED: &str = "it is drained";
}

impl ControlService {
    #[deprecated(note = "use `act_with_body` and an empty body")]
    pub async fn act(&self, node: NodeId, path: String) -> Result<RemoteResponse, Refusal> {
        self.act_with_body(node, path, Vec::new()).await
    }
}

impl Health {
    #[deprecated(note = "use `probes`")]
    #[must_use]
    pub fn knocks(&self) -> Option<Arc<Prober>> {
        self.probes()
    }
}

impl Routing {
    #[deprecated(note = "use `connect_to_next_replica`")]
    pub async fn connect_to_replica(&self, own: LinkId) -> Result<ReplicaStream, Refusal> {
        self.connect_to_next_replica(own, Tried::Last(&BTreeSet::new())).await
    }
}

impl Workloads {
    #[deprecated(note = "use `stop_replicas`")]
    pub async fn end_copies(&self) {
        self.stop_replicas().await;
    }
}
