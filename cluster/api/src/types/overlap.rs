//! Determines which services of a project are replaced with zero downtime, by starting their new containers alongside
//! the old ones (AV-15). Such a service *overlaps*, and any other service has a *gap*. Hosts follow these rules, and
//! commands use them to predict what an update will do.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use postroad_cluster::workload::container::{
    ContainerSpec,
    mount::{HostUse, MountKind},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::workload::WorkloadSpec;

/// The value of Compose's `deploy.update_config.order` that requests an overlap.
pub const START_FIRST: &str = "start-first";

/// The prefix of the labels from which Traefik builds its routes.
#[doc(hidden)]
pub const TRAEFIK_PREFIX: &str = "traefik.";

/// The keys whose value can be `service:NAME`.
pub const NAMESPACES: [&str; 4] = ["network_mode", "ipc", "pid", "uts"];

/// The properties of a service that determine whether it has a gap. They include no values from the definition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceTraits {
    pub starts_first: bool,
    pub is_one_off: bool,
    pub has_ports: bool,
    /// Whether the service has a static IP address or uses its host's address.
    pub has_fixed_address: bool,
    /// Whether the service uses another service's namespace, or another service uses its namespace.
    pub shares_namespace: bool,
    /// The services whose replacement also causes this service's containers to be replaced.
    pub follows: BTreeSet<String>,
}

/// Why the old containers of a service stop before its new ones start.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Gap {
    PublishedPort,
    FixedAddress,
    SharedNamespace,
    /// The service can write to the mount at this path and does not set `start-first` itself.
    WritableMount(String),
    NotAsked,
    /// The update changes the service's `traefik.*` labels.
    #[doc(hidden)]
    TraefikLabels,
}

/// The text completes a sentence such as `db has a gap, because`.
impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PublishedPort => f.write_str("it publishes a port, which only one container can bind"),
            Self::FixedAddress => f.write_str("it has a fixed address or uses the host's network"),
            Self::SharedNamespace => f.write_str("it shares a namespace with another service"),
            Self::WritableMount(path) => {
                write!(
                    f,
                    "it has no deploy.update_config.order: {START_FIRST}, which would let two containers write to {path}"
                )
            }
            Self::NotAsked => write!(f, "it has no deploy.update_config.order: {START_FIRST}"),
            Self::TraefikLabels => f.write_str("its Traefik labels change, and Traefik drops routes that conflict"),
        }
    }
}

impl Gap {
    /// What the operator can change to get zero-downtime updates.
    #[doc(hidden)]
    #[must_use]
    pub const fn remedy(&self) -> &'static str {
        match self {
            Self::PublishedPort => "To avoid the downtime, replace its ports with --url or --from, and use start-first",
            Self::FixedAddress => "To avoid the downtime, use a network without a fixed address, and start-first",
            Self::SharedNamespace => "To avoid the downtime, give it its own namespaces, and use start-first",
            Self::WritableMount(_) | Self::NotAsked => "Add that key if two containers can safely run at the same time",
            Self::TraefikLabels => "Updates that keep these labels are not affected",
        }
    }
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Returns the services whose namespaces `service` uses.
fn namespace_owners(service: &Value) -> impl Iterator<Item = &str> {
    NAMESPACES.into_iter().filter_map(move |key| service[key].as_str()?.strip_prefix("service:"))
}

/// Reads the traits from the `services` of a definition, which must be in Compose's canonical form.
pub fn read_traits(services: &Value) -> BTreeMap<String, ServiceTraits> {
    let mut all = BTreeMap::new();
    for (name, service) in members(services) {
        let mut follows = BTreeSet::new();
        follows.extend(namespace_owners(service).map(str::to_owned));
        let is_shared = members(services).any(|(_, other)| namespace_owners(other).any(|owner| owner == name));
        let shares_namespace = is_shared || !follows.is_empty();
        for (other, need) in members(&service["depends_on"]) {
            if need["restart"] == true {
                follows.insert(other.clone());
            }
        }
        let is_fixed = |endpoint: &Value| endpoint["ipv4_address"].is_string() || endpoint["ipv6_address"].is_string();
        let has_fixed_address = members(&service["networks"]).any(|(_, endpoint)| is_fixed(endpoint));
        let traits = ServiceTraits {
            starts_first: service["deploy"]["update_config"]["order"] == START_FIRST,
            is_one_off: service["labels"]["postroad.one-off"] == "true",
            has_ports: service["ports"].as_array().is_some_and(|ports| !ports.is_empty()),
            has_fixed_address: has_fixed_address || service["network_mode"] == "host",
            shares_namespace,
            follows,
        };
        all.insert(name.clone(), traits);
    }
    all
}

impl ServiceTraits {
    /// Returns why the service `name` has a gap, or `None` if it overlaps. `has_original` means that it runs on the
    /// host of an adopted project, and `is_available` means that the workload's mode requests an overlap.
    pub fn gap(&self, name: &str, containers: &ContainerSpec, has_original: bool, is_available: bool) -> Option<Gap> {
        if self.has_ports && (has_original || containers.host_uses.contains(&HostUse::Ports)) {
            return Some(Gap::PublishedPort);
        }
        if self.has_fixed_address {
            return Some(Gap::FixedAddress);
        }
        if self.shares_namespace {
            return Some(Gap::SharedNamespace);
        }
        if self.starts_first {
            return None;
        }
        for mount in &containers.mounts {
            if mount.service == name && !mount.is_read_only && mount.kind != MountKind::Config {
                return Some(Gap::WritableMount(mount.target.clone()));
            }
        }
        if is_available { None } else { Some(Gap::NotAsked) }
    }
}

/// Returns each long-running service with the reason for its gap, or with `None` if it overlaps.
pub fn find_gaps(
    services: &BTreeMap<String, ServiceTraits>,
    spec: &WorkloadSpec,
    has_original: bool,
) -> BTreeMap<String, Option<Gap>> {
    let mut gaps = BTreeMap::new();
    let Some(containers) = &spec.containers else { return gaps };
    let available = spec.policy.available_services(spec.from.values());
    let long_running: Vec<_> = services.iter().filter(|(_, traits)| !traits.is_one_off).collect();
    for &(name, traits) in &long_running {
        let is_main = *name == containers.service || (containers.service.is_empty() && long_running.len() == 1);
        let is_available = available.contains(name) || (is_main && available.contains(""));
        gaps.insert(name.clone(), traits.gap(name, containers, has_original, is_available));
    }
    gaps
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::{container::mount::Mount, policy::Policy};
    use serde_json::json;

    use super::*;

    // AV-15
    #[test]
    fn service_overlaps_with_start_first_or_with_a_url_in_available_mode() {
        let key = json!({ "update_config": { "order": START_FIRST } });
        let services = read_traits(&json!({
            "web": {}, "api": {}, "files": {}, "worker": {},
            "uploads": { "deploy": key },
            "mail": { "deploy": key, "ports": [{ "target": 25 }] },
            "dns": { "deploy": key, "networks": { "default": { "ipv4_address": "10.5.0.2" } } },
            "vpn": { "deploy": key },
            "client": { "deploy": key, "network_mode": "service:vpn" },
            "migrate": { "deploy": key, "labels": { "postroad.one-off": "true" } },
        }));
        let mount = |service: &str, is_read_only| Mount {
            service: service.to_owned(),
            target: "/data".to_owned(),
            is_read_only,
            ..Mount::default()
        };
        let mounts = vec![mount("api", true), mount("files", false), mount("uploads", false)];
        let urls = "https://a.org https://b.org#service=api https://c.org#service=files";
        for (policy, has_original, expected) in [
            (Policy::STRICT, false, "mail uploads"),
            (Policy::STRICT, true, "uploads"),
            (Policy::AVAILABLE, true, "api uploads web"),
        ] {
            let containers =
                ContainerSpec { service: "web".to_owned(), mounts: mounts.clone(), ..ContainerSpec::default() };
            let from = [("ams-1".to_owned(), urls.to_owned())].into();
            let spec = WorkloadSpec { policy, from, containers: Some(containers), ..WorkloadSpec::default() };
            let gaps = find_gaps(&services, &spec, has_original);
            let overlapping: Vec<&str> =
                gaps.iter().filter(|(_, gap)| gap.is_none()).map(|(name, _)| name.as_str()).collect();
            assert_eq!(overlapping.join(" "), expected, "{policy:?}");
            assert_eq!(gaps["files"], Some(Gap::WritableMount("/data".to_owned())));
            assert_eq!([&gaps["dns"], &gaps["worker"]], [&Some(Gap::FixedAddress), &Some(Gap::NotAsked)]);
            assert_eq!([&gaps["vpn"], &gaps["client"]], [&Some(Gap::SharedNamespace); 2]);
        }
    }
}
