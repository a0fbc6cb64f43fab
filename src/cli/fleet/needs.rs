//! Lists the prerequisites for `apply` on a new cluster that a fleet's files cannot contain.

use std::collections::{BTreeMap, BTreeSet};

use postroad_api::types::{WorkloadSpec, comparison::Origin};
use postroad_cluster::{
    id::Name,
    printable::printable,
    workload::container::{
        ContainerKind,
        mount::{Mount, MountKind},
    },
};
use postroad_core::collect::Collect as _;
use serde_json::{Value, json};

use super::{cluster::Cluster, forms::CLUSTER_FILE};

pub(super) const FILE: &str = "needs.txt";

/// The header by which `export` recognizes a file that it generated.
pub(super) const FIRST_LINE: &str = "What postroad apply needs on a new cluster. Each export writes this file again.";

/// What the cluster knows about a Compose project.
pub(super) struct Project {
    /// Relative to the workload's file, unless they are absolute.
    pub(super) files: Vec<String>,
    /// The files that it reads instead of `.env`, in the same form.
    pub(super) variables: Vec<String>,
    pub(super) origin: Origin,
}

/// Converts a path in a workload's file to a path in the fleet's directory.
fn in_fleet(file: &str) -> String {
    if file.starts_with('/') { file.to_owned() } else { format!("workloads/{file}") }
}

#[derive(Default)]
pub(super) struct Prerequisites {
    nodes: BTreeSet<String>,
    secrets: BTreeSet<String>,
    files: BTreeSet<String>,
    data: BTreeSet<String>,
    hosts: BTreeSet<String>,
    notes: BTreeSet<String>,
}

fn mounts(spec: &WorkloadSpec, kind: MountKind) -> impl Iterator<Item = &Mount> {
    spec.containers.iter().flat_map(|containers| &containers.mounts).filter(move |mount| mount.kind == kind)
}

/// Describes where a workload stores its data.
pub(super) fn data(spec: &WorkloadSpec) -> BTreeSet<String> {
    let line = |mount: &Mount| printable(&format!("{} on {}", mount.storage(), spec.on.join(", "))).into_owned();
    mounts(spec, MountKind::Data).map(line).collect_set()
}

/// Returns whether the workload is a single container whose settings exist only in a stored definition, not in a file.
pub(super) fn is_adopted_container(spec: &WorkloadSpec) -> bool {
    spec.containers
        .as_ref()
        .is_some_and(|containers| containers.definition.is_some() && containers.kind != ContainerKind::Compose)
}

impl Prerequisites {
    /// Collects the prerequisites. `nodes` are the nodes that the files refer to.
    pub(super) fn collect(cluster: &Cluster, nodes: BTreeSet<String>, projects: &BTreeMap<&Name, Project>) -> Self {
        let mut needs = Self { nodes, ..Self::default() };
        let current = &cluster.configuration;
        for (name, workload) in &current.workloads {
            needs.workload(name, &workload.spec);
            if let Some(Project { files, variables, origin }) = projects.get(name) {
                let variables_files: Vec<String> = variables.iter().map(|file| in_fleet(file)).collect();
                let dotenv = if variables.is_empty() { ".env".to_owned() } else { variables_files.join(", ") };
                for file in files {
                    needs
                        .files
                        .insert(format!("{name}: {}, with the {dotenv} and env_file that it reads", in_fleet(file)));
                }
                let profiles = origin.profiles.iter().cloned().collect::<Vec<_>>().join(",");
                if !profiles.is_empty() {
                    needs.notes.insert(format!("{name} needs COMPOSE_PROFILES={profiles} in its {dotenv}"));
                }
                if !origin.follows_start_first {
                    needs.notes.insert(format!(
                        "{name} ignores any start-first in its Compose files, but would follow it on a new cluster"
                    ));
                }
                let services = origin.services.iter();
                needs.notes.extend(
                    services.map(|service| format!("{name} runs service {service}, whose profile is not enabled")),
                );
            }
            if workload.status.as_ref().is_some_and(|status| !status.is_wanted()) {
                needs.notes.insert(format!("{name} is stopped, but apply will start it on a new cluster"));
            }
        }
        for (name, balancer) in &current.balancers {
            let nodes = Vec::from_iter(balancer.on.iter().cloned().collect_set()).join(", ");
            needs.hosts.insert(format!("balancer {name}: its file under [balancers] in postroad.toml, on {nodes}"));
        }
        if let Some(table) = &current.media {
            needs.nodes.extend(table.balancers.iter().map(Name::to_string));
        }
        if current.acme.as_ref().is_some_and(|directory| !directory.contains(".api.letsencrypt.org/")) {
            needs.files.insert(format!("ACME: the root certificate of the private CA, as acme_ca in {CLUSTER_FILE}"));
        }
        needs
    }

    fn workload(&mut self, name: &Name, spec: &WorkloadSpec) {
        self.secrets.extend(spec.secrets.iter().map(|used| used.name.to_string()));
        self.data.extend(data(spec).iter().map(|data| format!("{name}: {data}")));
        self.files
            .extend(mounts(spec, MountKind::Config).map(|mount| format!("{name}: {}, which it mounts", mount.name)));
        let mut on_hosts: Vec<String> = mounts(spec, MountKind::Host).map(Mount::storage).collect();
        on_hosts.extend(spec.process.env_file.clone().filter(|file| !file.starts_with('-')));
        match &spec.containers {
            None => on_hosts.extend(spec.program.command.first().map(|path| format!("the program {path}"))),
            Some(containers) => {
                let local = containers.images.values().filter(|image| image.upstream.is_none());
                on_hosts
                    .extend(local.map(|image| format!("the image {}, which is not in any registry", image.reference)));
            }
        }
        self.hosts.extend(on_hosts.iter().map(|what| format!("{name}: {what}")));
        if is_adopted_container(spec) {
            self.notes.insert(format!(
                "{name} is an adopted container, so its settings are not stored in any file. Before you apply, start \
                 it as you did originally and run postroad workload adopt {name}"
            ));
        }
    }

    fn parts(&self) -> [(&'static str, &'static str, Vec<String>); 6] {
        [
            ("nodes", "Nodes with these names", &self.nodes),
            ("secrets", "Secrets (set each with postroad secret set NAME)", &self.secrets),
            ("files", "Files in this directory", &self.files),
            ("data", "Data from your own backups (missing data starts out empty)", &self.data),
            ("hosts", "On the hosts", &self.hosts),
            ("notes", "Also", &self.notes),
        ]
        .map(|(key, heading, lines)| (key, heading, lines.iter().map(|line| printable(line).into_owned()).collect()))
    }

    /// Formats each non-empty section, preceded by a blank line.
    pub(super) fn text(&self) -> String {
        let parts = self.parts().into_iter().filter(|(_, _, lines)| !lines.is_empty());
        parts
            .map(|(_, heading, lines)| format!("\n{heading}:\n  {}\n", lines.join("\n  ")))
            .collect::<Vec<_>>()
            .concat()
    }

    pub(super) fn json(&self) -> Value {
        self.parts().into_iter().map(|(key, _, lines)| (key, json!(lines))).collect()
    }
}
