//! Creates and drives the capabilities of a node. To add a capability, add a line to the list at the end.

use std::{collections::BTreeMap, io, sync::Arc};

use postroad_cluster::{
    command::Action,
    id::{Name, NodeId},
    report::FleetReport,
    snapshot::ActiveSnapshot,
};
use postroad_raft::Consensus;
use postroad_runtime::supervisor::ChildSpec;
use postroad_transport::{node_socket::NodeSocket, switch::Switch};
use tokio::sync::Notify;

use crate::{
    alert::Alerts,
    balancer::{BalancerConfig, role::Balancers},
    certificate::Certificates,
    component::{Component, Reporter, StatusInput},
    context::NodeContext,
    control::{ControlContext, client::ControlClient},
    disks::Disks,
    health::Health,
    media::Media,
    ports::{
        acme::AcmeClient,
        alert::AlertSender,
        handover::{Deferred, Detached, Stragglers},
        probe::ServerProbes,
        release::ReleaseStore,
        replica::{FoundReplica, ReplicaRunner},
    },
    problem::ProblemCollector,
    relays::RelaysContext,
    update::{Updates, restarts::Workers},
    workload::Workloads,
};

/// The resources that are opened before the capabilities are created.
pub(crate) struct Opened {
    /// The number of times that the node has started.
    pub(crate) boots: u32,
    /// The outbound socket, for circuits.
    pub(crate) socket: Arc<NodeSocket>,
    /// The packet switch, on relays.
    pub(crate) switch: Option<Arc<Switch>>,
    /// The member of the Raft group, on control nodes.
    pub(crate) consensus: Option<Consensus>,
    /// The client for requests to other control nodes.
    pub(crate) client: Arc<ControlClient>,
    /// How servers are probed.
    pub(crate) server_probes: Arc<dyn ServerProbes>,
    /// A second handle to the Raft member, for health votes, alerts, the agent and workload planning.
    pub(crate) judging: Option<Consensus>,
    /// Sends alert notifications.
    pub(crate) alert_sender: Arc<dyn AlertSender>,
    /// Runs replicas of workloads, on hosts that do.
    pub(crate) replica_runner: Option<Arc<dyn ReplicaRunner>>,
    /// The replicas left by an earlier run of the node.
    pub(crate) replicas: Vec<FoundReplica>,
    /// The workloads for which this host has a data record.
    pub(crate) recorded_data: Vec<postroad_cluster::id::Name>,
    pub(crate) releases: Option<Arc<dyn ReleaseStore>>,
    pub(crate) acme: Option<Arc<dyn AcmeClient>>,
    /// This host's configuration of database balancers.
    pub(crate) balancers: BTreeMap<Name, BalancerConfig>,
    /// Notified when the control nodes should get a report before the next one is due.
    pub(crate) report_soon: Arc<Notify>,
}

/// Creates each capability and calls them in order. They keep their concrete types, so that the API can use their
/// specific methods.
macro_rules! components {
    (|$node:ident, $opened:ident| $($name:ident: $type:ty = $make:expr,)+) => {
        /// The capabilities of a node, in the order in which their actors start.
        pub struct Components {
            $(#[doc = concat!("The capability `", stringify!($name), "`.")]
            pub $name: Arc<$type>,)+
        }

        /// The status of each capability.
        pub(crate) struct Statuses {
            $(pub(crate) $name: <$type as Component>::Status,)+
        }

        impl Components {
            pub(crate) fn new(context: &Arc<NodeContext>, $opened: Opened) -> Self {
                $(let $name = {
                    let $node = Arc::clone(context);
                    $make
                };)+
                Self { $($name,)+ }
            }

            pub(crate) fn children(&self) -> Vec<ChildSpec> {
                [$(self.$name.children(),)+].into_iter().flatten().collect()
            }

            pub(crate) fn apply(&self, before: Option<&ActiveSnapshot>, after: &ActiveSnapshot) {
                $(self.$name.apply(before, after);)+
            }

            pub(crate) fn status(&self, input: &StatusInput<'_>) -> Statuses {
                Statuses { $($name: self.$name.status(input),)+ }
            }

            pub(crate) async fn announce_shutdown(&self) {
                $(self.$name.announce_shutdown().await;)+
            }

            pub(crate) async fn prepare_handover(&self) {
                tokio::join!(biased; $(self.$name.prepare_handover(),)+);
            }

            /// Runs sequentially. Relays come first, and are the only capability that waits for other nodes.
            pub(crate) async fn detach(&self, stragglers: Stragglers) -> Result<Detached, Deferred> {
                let mut detached = Detached::default();
                $(detached += self.$name.detach(stragglers).await?;)+
                Ok(detached)
            }

            pub(crate) fn resume(&self) {
                $(self.$name.resume();)+
            }

            /// Every capability deposits its parcels, even if another fails.
            pub(crate) async fn deposit(&self) -> io::Result<()> {
                [$(self.$name.deposit().await,)+].into_iter().collect()
            }

            pub(crate) async fn stop(&self) {
                $(self.$name.stop().await;)+
            }

            pub(crate) fn release(&self) {
                $(self.$name.release();)+
            }
        }

        impl Statuses {
            pub(crate) fn problems(&self, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
                $(<$type>::problems(&self.$name, input, collector);)+
            }
        }

        impl Reporter for Components {
            fn report(&self) -> FleetReport {
                let mut report = FleetReport::default();
                $(self.$name.report(&mut report);)+
                report
            }

            fn heard(&self, from: NodeId, report: &FleetReport) {
                $(self.$name.heard(from, report);)+
            }

            fn proposals(&self) -> Vec<Action> {
                [$(self.$name.proposals(),)+].into_iter().flatten().collect()
            }
        }
    };
}

components! { |node, opened|
    // Sessions with relays, circuits over them, links and their flows, and the relay service.
    relays: RelaysContext =
        RelaysContext::new(node, opened.boots, opened.socket, opened.switch, Arc::clone(&opened.report_soon)),
    // Connections to control nodes, and the member of their group.
    control: ControlContext =
        ControlContext::new(node, opened.consensus, opened.client, opened.releases.clone(), Arc::clone(&opened.report_soon)),
    // Database balancers that are assigned to this node.
    balancer: Balancers = Balancers::new(node, opened.balancers),
    // Probes of servers, and the vote on which of them are reachable.
    health: Health = Health::new(node, opened.server_probes, opened.judging.clone()),
    // Alert notifications.
    alert: Alerts = Alerts::new(node, opened.alert_sender, opened.judging.clone()),
    // The media balancer, and the configuration agent.
    media: Media = Media::new(node, opened.judging.clone(), Arc::clone(&opened.report_soon)),
    // Replicas of workloads, and the votes on which node runs each.
    workload: Workloads = Workloads::new(
        node,
        opened.judging.clone(),
        control.clone(),
        Arc::clone(&relays),
        opened.replica_runner,
        opened.replicas,
        opened.recorded_data,
        Arc::clone(&opened.report_soon),
    ),
    // The certificates of the names that the ingress serves with TLS.
    certificates: Certificates =
        Certificates::new(node, opened.judging.clone(), control.clone(), opened.acme, Arc::clone(&opened.report_soon)),
    // The disks that the node depends on.
    disks: Disks = Disks::new(node, opened.judging.clone()),
    // Workers that the supervisor has restarted.
    workers: Workers = Workers::new(node, opened.releases.clone()),
    // Rolling updates of the binary, and this node's part in them.
    update: Updates = Updates::new(node, opened.judging, opened.releases, control.clone(), opened.report_soon),
}
