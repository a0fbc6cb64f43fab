//! Loads the configuration files of a node's database balancers, which are listed as `[balancers] NAME = FILE`. The
//! lists of database nodes come from the cluster (DB-43).

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, sync::Arc};

use postroad_actors::{balancer::BalancerConfig, start::NodeHandle};
use postroad_cluster::{balancer::limits::BALANCERS_PER_NODE_MAX, id::Name};
use postroad_core::collect::Collect;
use postroad_host::{api::admin::AdminListener, output::errors::Failure};
use rustix::process::{Resource, getrlimit};

use super::{
    admin,
    config::{self, Config, NodeSource},
    password,
    probe::{SystemProbes, settings::Password},
    setup,
};

/// A node's file descriptor limit is divided by this number to get the share that all of its balancers may use
/// together. The rest is for flows and everything else.
const DESCRIPTORS_SHARE: u64 = 2;

/// The validated configurations of a node's balancers.
pub struct BalancerConfigs(BTreeMap<Name, Config>);

/// The addresses on which a balancer listens, each with its key.
fn addresses(name: &Name, config: &Config) -> Vec<(String, SocketAddr)> {
    let all = [("rw", Some(config.rw)), ("ro", config.ro), ("admin", Some(config.admin))];
    all.into_iter().filter_map(|(key, address)| Some((format!("proxy.{key} of {name}"), address?))).collect()
}

impl BalancerConfigs {
    /// Loads the files. A balancer whose file sets no password uses the password from the environment, which all
    /// balancers share.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid, if an address is used twice, or if there are too many balancers.
    pub fn load(files: &BTreeMap<Name, PathBuf>) -> Result<Self, Failure> {
        if files.len() > BALANCERS_PER_NODE_MAX {
            let message = format!(
                "[balancers] lists {} balancers, but the limit per node is {BALANCERS_PER_NODE_MAX}",
                files.len()
            );
            return Err(Failure::failed("CONFIG_INVALID", message).hint("Assign some of them to another node"));
        }
        let mut taken: BTreeMap<SocketAddr, String> = BTreeMap::new();
        let mut roles = BTreeMap::new();
        for (name, path) in files {
            let mut config = config::load(path, NodeSource::Cluster, None)?;
            if config.probe.password == Password::None {
                config.probe.password = password().map_or(Password::None, Password::Text);
            }
            for (what, address) in addresses(name, &config) {
                // Port 0 is assigned a different port each time, so it never conflicts.
                if address.port() > 0
                    && let Some(other) = taken.insert(address, what.clone())
                {
                    let message = format!("{}: {what} and {other} both use {address}", path.display());
                    return Err(Failure::failed("CONFIG_INVALID", message).hint("Use a different address for each"));
                }
            }
            if config.log_file.is_some() {
                let warning = format!(
                    "{}: proxy.log_file has no effect in a cluster: the balancer writes to the node's log",
                    path.display()
                );
                config.warnings.push(warning);
            }
            roles.insert(name.clone(), config);
        }
        Ok(Self(roles))
    }

    /// Returns warnings about settings that are valid but unusual.
    pub fn warnings(&self) -> impl Iterator<Item = &String> {
        self.0.values().flat_map(|config| &config.warnings)
    }

    /// Returns the listen addresses of all balancers, each with its key.
    pub fn addresses(&self) -> impl Iterator<Item = (String, SocketAddr)> {
        self.0.iter().flat_map(|(name, config)| addresses(name, config))
    }

    /// Builds each balancer's configuration for the node's actors.
    pub fn for_node(&self) -> BTreeMap<Name, BalancerConfig> {
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::from(u32::MAX));
        // Each connection uses two file descriptors.
        let each = (descriptors / DESCRIPTORS_SHARE / 2 / self.0.len().max(1) as u64).max(1) as usize;
        let setup = |config: &Config| setup(config.clone(), SystemProbes::new(config.probe.clone()), each);
        self.0.iter().map(|(name, config)| (name.clone(), setup(config))).collect_map()
    }

    /// Serves each balancer's admin port, even if the cluster has not assigned the balancer to this node yet. If a port
    /// is in use, the node runs without that balancer's status and metrics.
    pub async fn serve(&self, node: &Arc<NodeHandle>) -> Vec<tokio::task::JoinHandle<()>> {
        let mut serving = Vec::new();
        for (name, config) in &self.0 {
            match AdminListener::bind(config.admin, "proxy.admin").await {
                Ok(listener) => {
                    let node = Arc::clone(node);
                    let name = name.clone();
                    let find = move || {
                        let context = node.context();
                        node.components().balancer.get(&name).ok_or_else(|| {
                            let message = format!("the balancer {name} is not assigned to {}", context.name);
                            Failure::refused("BALANCER_NOT_LISTED", message).hint(format!(
                                "On a control node, run postroad balancer set {name} --on {0}. If the balancer does \
                                 not exist yet, run: postroad balancer add {name} --to ID=HOST:PORT --on {0}",
                                context.name
                            ))
                        })
                    };
                    serving.push(tokio::spawn(admin::serve(listener, find)));
                }
                Err(failure) => tracing::warn!(balancer = %name, code = %failure.code, "{failure}"),
            }
        }
        serving
    }
}
