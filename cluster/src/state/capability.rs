//! Dispatches actions and checks from the replicated state to each capability.

use core::{
    mem,
    net::{IpAddr, SocketAddr},
};

use postroad_core::{collect::StableSort, level::Level};

use super::{Change, ClusterState, hooks::Hooks};
use crate::{
    address::host_and_port,
    capabilities::{CapabilityAction, capabilities},
    capability::{Applied, Capability, ClusterInfo, Entry, IngressNames, SecureHosts},
    failure_domain::FailureDomain,
    id::{Name, NodeId, Role, Version},
    refusal::Refusal,
    sealed::Sealed,
    setting::{self, SettingInfo},
    snapshot::NodeSnapshot,
    workload::ingress::HttpAddresses,
};

macro_rules! capability_calls {
    ($($field:ident: $module:ident::$name:ident,)+) => {
        /// The hooks of every capability, in the order of the list.
        const HOOKS: &[&dyn Hooks] = &[$(&crate::$module::$name,)+];

        impl ClusterState {
            pub(super) fn apply_capability(
                &mut self,
                entry: Entry,
                action: CapabilityAction,
            ) -> Result<Change, Refusal> {
                let spreads_keys = match action {
                    $(CapabilityAction::$name(_) => crate::$module::$name.spreads_keys(),)+
                };
                let applied = match action {
                    $(CapabilityAction::$name(action) => {
                        // The records are moved out so that the capability can modify them while it reads the rest of
                        // the state.
                        let mut records = mem::take(&mut self.$field);
                        let applied = crate::$module::$name::apply(&mut records, entry, action, self);
                        self.$field = records;
                        applied?
                    })+
                };
                if spreads_keys && !matches!(applied, Applied::Unchanged) {
                    self.record_certificate_readers();
                }
                Ok(match applied {
                    Applied::Unchanged => Change::None(None),
                    Applied::Changed { audit } => Change::Made { what: audit, outcome: None },
                    Applied::Found { audit } => Change::Found { what: audit },
                })
            }

            /// Adds what `node` sees of each capability.
            pub(super) fn show_capabilities(&self, node: NodeId, snapshot: &mut NodeSnapshot) {
                $(snapshot.$field = crate::$module::$name::view(&self.$field, node, self);)+
            }

            /// Checks that the records of every capability are consistent with the rest of the state.
            pub(crate) fn check_capabilities(&self) -> Result<(), String> {
                $(crate::$module::$name::check(&self.$field, self)?;)+
                Ok(())
            }

            /// Rejects the removal of a node that a capability depends on.
            pub(super) fn check_capabilities_without(&self, node: NodeId, name: &Name) -> Result<(), Refusal> {
                $(crate::$module::$name::check_removal(&self.$field, node, name)?;)+
                Ok(())
            }
        }
    };
}

capabilities!(capability_calls);

/// The hooks of every capability, stage by stage. Within a stage they have the order of the list.
pub(super) fn hooks_by_stage() -> Vec<&'static dyn Hooks> {
    let mut all = HOOKS.to_vec();
    all.stable_sort_by_key(|hooks| hooks.stage());
    all
}

impl ClusterState {
    /// All encrypted values. Control nodes and backups hold their keys.
    pub fn sealed(&self) -> impl Iterator<Item = &Sealed> {
        HOOKS.iter().flat_map(|hooks| hooks.sealed(self))
    }

    /// Records which nodes receive each certificate's key, because a stolen host may lose its addresses before it is
    /// removed.
    pub(super) fn record_certificate_readers(&mut self) {
        if self.certificates.hosts.is_empty() {
            return;
        }
        for (host, served) in self.secure_hosts(None) {
            if let Some(issued) = self.certificates.hosts.get_mut(&host).and_then(|record| record.issued.as_mut()) {
                issued.readers.extend(served.nodes);
            }
        }
    }
}

impl ClusterInfo for ClusterState {
    fn version(&self) -> Version {
        self.version
    }

    fn check_level(&self, needed: Level) -> Result<(), Refusal> {
        self.require_level(needed)
    }

    fn node_name(&self, node: NodeId) -> Option<&Name> {
        self.nodes.get(&node).map(|record| &record.name)
    }

    fn check_role(&self, node: NodeId, role: Role) -> Result<(), Refusal> {
        self.node_with(node, role).map(|_| ())
    }

    fn check_listener(&self, node: NodeId, address: SocketAddr) -> Result<(), Refusal> {
        self.check_address_free(None, node, address)
    }

    fn link_port(&self, link: &Name) -> Option<u16> {
        let (_, record) = self.link_by_name(link)?;
        host_and_port("the target address", &record.spec.target_address).ok().map(|(_, port)| port)
    }

    fn is_draining(&self, relay: NodeId) -> bool {
        self.nodes.get(&relay).is_some_and(|record| record.drain.is_some())
    }

    fn is_pending(&self, relay: NodeId) -> bool {
        self.nodes.get(&relay).is_some_and(|record| record.roles.contains(&Role::Relay) && !record.ready)
    }

    fn is_unreachable(&self, relay: NodeId) -> bool {
        self.nodes.get(&relay).is_some_and(|record| record.is_unreachable)
    }

    fn is_offline(&self, relay: NodeId) -> bool {
        self.nodes.get(&relay).is_some_and(|record| record.policy_ends.is_some())
    }

    fn is_vacant(&self, node: NodeId) -> bool {
        self.level >= Level(4) && self.awaits_host(node)
    }

    fn is_restored_since(&self, version: Version) -> bool {
        self.restore.as_ref().is_some_and(|restore| version < restore.version)
    }

    fn domains(&self) -> Vec<(NodeId, &FailureDomain)> {
        self.nodes.iter().map(|(node, record)| (*node, &record.domain)).collect()
    }

    fn setting(&self, known: &SettingInfo) -> u64 {
        setting::value(&self.settings, known)
    }

    fn ingress_names(&self) -> IngressNames {
        let mut names = IngressNames::new();
        // Each workload and link comes with the only node that can run its backend, if there is such a node.
        let workloads = self.workloads.workloads.values().map(|record| match record.spec.on[..] {
            [only] => (&record.spec.consumers, Some(only)),
            _ => (&record.spec.consumers, record.unleased),
        });
        let links = self.links.values().map(|record| (&record.spec.consumers, Some(record.spec.target)));
        for (consumers, only_backend) in workloads.chain(links) {
            for (node, text) in consumers.iter().filter(|(node, _)| self.nodes.contains_key(*node)) {
                let Some(Ok(addresses)) = HttpAddresses::new(text).map(HttpAddresses::parse_each) else { continue };
                for address in addresses {
                    let Some(name) = address.host.filter(|name| name.parse::<IpAddr>().is_err()) else { continue };
                    let ingress = names.entry(name).or_default().entry(*node).or_default();
                    ingress.is_drained = self.workloads.drained.contains(node);
                    ingress.is_secure |= address.is_secure;
                    ingress.needs_peers |= only_backend != Some(*node);
                }
            }
        }
        names
    }

    fn secure_hosts(&self, of: Option<NodeId>) -> SecureHosts {
        let mut hosts = SecureHosts::new();
        let workloads = self.workloads.workloads.iter().map(|(name, record)| (Some(name), &record.spec.consumers));
        let links = self.links.values().map(|record| (None, &record.spec.consumers));
        let asked = of.map_or(NodeId(0)..=NodeId(u64::MAX), |node| node..=node);
        for (workload, consumers) in workloads.chain(links) {
            for (&node, text) in consumers.range(asked.clone()) {
                let addresses = HttpAddresses::new(text).filter(|_| self.nodes.contains_key(&node));
                let Some(Ok(addresses)) = addresses.map(HttpAddresses::parse) else { continue };
                for address in addresses.iter().filter(|address| address.is_secure) {
                    let served = hosts.entry(address.host.clone().unwrap_or_else(|| "*".to_owned())).or_default();
                    served.nodes.insert(node);
                    served.workloads.extend(workload.cloned());
                }
            }
        }
        hosts
    }
}
