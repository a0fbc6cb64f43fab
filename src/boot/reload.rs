//! Reloads a node's configuration on SIGHUP. Applies the key that can change at run time, and lists the changed keys
//! that require a new worker.

use std::{collections::BTreeMap, path::Path};

use postroad_cluster::id::Name;
use postroad_host::{
    config::{Loaded, Location, Origin},
    output::errors::Failure,
    system::{handover::orders::Refresh, logging},
};
use postroad_services::balancer::{self, config::NodeSource};

use super::configuration::load_config;

/// The only key that a running worker can change. Certificates are reloaded automatically when their files change.
const LOG_LEVEL: &str = "log.level";

/// The configuration that the worker started with and is still using.
pub(super) struct Started {
    loaded: Loaded,
    balancers: BTreeMap<Name, balancer::config::Config>,
}

fn load_balancer(file: &Path) -> Result<balancer::config::Config, Failure> {
    balancer::load_with(file, NodeSource::Cluster)
}

impl Refresh for Started {
    type Read = Loaded;

    fn read(&self) -> Result<(Loaded, Vec<String>), Failure> {
        let has_flag =
            self.loaded.settings.iter().any(|setting| matches!(setting.origin, Origin::Set(Location::Flag(_))));
        let now = load_config(self.loaded.file.clone(), has_flag.then(|| self.loaded.config.node.data.clone()))?;
        let keys = self.changed_keys(&now)?;
        Ok((now, keys))
    }

    fn apply(&self, now: Loaded) {
        logging::set_level(&now.config.log.level);
        tracing::info!(log_level = %now.config.log.level, "configuration reloaded");
    }
}

impl Started {
    pub(super) fn new(loaded: &Loaded) -> Self {
        // An invalid file makes startup fail, and the error is reported there.
        let files = loaded.config.balancers.iter();
        let balancers = files.filter_map(|(name, file)| Some((name.clone(), load_balancer(file).ok()?))).collect();
        Self { loaded: loaded.clone(), balancers }
    }

    /// The changed keys that only a new worker can apply. Only their names are returned, since values may be secret.
    fn changed_keys(&self, now: &Loaded) -> Result<Vec<String>, Failure> {
        let changed = self.loaded.settings.iter().zip(&now.settings).filter(|(old, new)| old.value != new.value);
        let mut keys: Vec<String> = changed.map(|(old, _)| old.key.path()).filter(|key| key != LOG_LEVEL).collect();
        let old = &self.loaded.config.balancers;
        let new = &now.config.balancers;
        keys.extend(old.keys().filter(|name| !new.contains_key(name)).map(|name| format!("balancers.{name}")));
        for (name, file) in new {
            let config = load_balancer(file)?;
            match self.balancers.get(name).filter(|_| old.get(name) == Some(file)) {
                Some(old) => keys.extend(old.changed_keys(&config).iter().map(|key| format!("{key} of {name}"))),
                None => keys.push(format!("balancers.{name}")),
            }
        }
        Ok(keys)
    }
}
