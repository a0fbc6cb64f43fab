//! Finds the containers outside a workload that mount its data for writing, regardless of their names and labels.
//!
//! Such a container is a *duplicate* if it has the same entrypoint and command as the workload's own container on that
//! data. A duplicate is a second instance of the same program. Any other writer may be a backup or a repair tool.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use postroad_actors::ports::{engine::ContainerPlan, foreign::ForeignRole, one_off::is_one_off};
use postroad_cluster::workload::{container::mount::MountKind, lease::Epoch};
use serde_json::Value;

use super::foreign::{is_gone, is_stopped, label};
use crate::workload::docker::{
    client::Client,
    inspect::{items, text},
    mounts::volume::Volume,
    names::{COMPOSE_RUN, COMPOSE_SERVICE, EPOCH, Names, ONE_OFF, OWNER, WORKLOAD},
};

/// A container outside the workload that mounts its data for writing.
pub(crate) struct DataWriter<'a> {
    pub(super) listed: &'a Value,
    pub(super) role: ForeignRole,
    /// Whether it is a duplicate of a running container.
    pub(super) has_running_owner: bool,
}

/// The host's containers, divided into those of one workload and the others.
pub(crate) struct Containers<'a> {
    /// The data mounts of the workload's containers.
    owned: Vec<OwnedMount<'a>>,
    others: Vec<&'a Value>,
    /// The IDs of the containers that other workloads have adopted. Such a container has no label that shows it.
    adopted_elsewhere: BTreeSet<&'a str>,
    /// The host paths of volumes that are bound to a path. Such volumes can share files under different names.
    bound: BTreeMap<&'a str, PathBuf>,
}

struct OwnedMount<'a> {
    owner: &'a Value,
    mount: &'a Value,
    /// Whether a second instance of the owner on this mount is a duplicate. That excludes one-offs and readers. It also
    /// excludes a mount with a subpath, because the engine lists all subpaths of a volume alike.
    is_exclusive: bool,
}

fn writable_mounts(listed: &Value) -> impl Iterator<Item = &Value> {
    items(&listed["Mounts"]).iter().filter(|mount| mount["RW"] != false)
}

fn runs_once(listed: &Value) -> bool {
    label(listed, ONE_OFF) == "true" || label(listed, EPOCH).parse().is_ok_and(|epoch| is_one_off(Epoch(epoch)))
}

impl<'a> Containers<'a> {
    /// `is_adopted` tells whether the workload has adopted the container with this ID.
    pub(crate) fn new(
        all: &'a [Value],
        names: &Names,
        plan: &ContainerPlan,
        is_adopted: impl Fn(&str) -> bool,
    ) -> Self {
        let mut containers =
            Self { owned: Vec::new(), others: Vec::new(), adopted_elsewhere: BTreeSet::new(), bound: BTreeMap::new() };
        for listed in all {
            let is_created = label(listed, OWNER) == names.owner() && label(listed, WORKLOAD) == plan.workload.as_str();
            if is_created || is_adopted(text(&listed["Id"])) {
                containers.add_owner(listed, plan);
            } else if !is_gone(listed) {
                containers.others.push(listed);
            }
        }
        containers
    }

    /// Marks the containers of other workloads. `is_adopted` tells whether any workload has adopted this ID.
    pub(crate) fn exempt_adopted(&mut self, is_adopted: impl Fn(&str) -> bool) {
        let ids = self.others.iter().map(|listed| text(&listed["Id"]));
        self.adopted_elsewhere.extend(ids.filter(|id| is_adopted(id)));
    }

    fn add_owner(&mut self, owner: &'a Value, plan: &ContainerPlan) {
        for planned in plan.program.containers.iter().flat_map(|containers| &containers.mounts) {
            let is_of_owner = planned.service.is_empty() || planned.service == label(owner, COMPOSE_SERVICE);
            let mount = items(&owner["Mounts"]).iter().find(|mount| mount["Destination"] == planned.target.as_str());
            if let Some(mount) = mount
                && is_of_owner
                && planned.kind == MountKind::Data
            {
                let is_exclusive = !planned.is_read_only && planned.subpath.is_empty() && !runs_once(owner);
                self.owned.push(OwnedMount { owner, mount, is_exclusive });
            }
        }
    }

    /// Looks up the volumes of possible duplicates and of their owners. Looking up all volumes would take too long,
    /// because this runs after every engine event.
    pub(crate) async fn locate_bound_volumes(&mut self, client: &Client) {
        let mut volumes = BTreeSet::new();
        for other in &self.others {
            for owned in self.owned.iter().filter(|owned| owned.could_be_duplicated_by(other)) {
                // Skip the lookup if the duplicate is obvious, because it may be about to start.
                if !writable_mounts(other).any(|mount| mount["Source"] == owned.mount["Source"]) {
                    volumes.extend(writable_mounts(other).chain([owned.mount]).map(|mount| text(&mount["Name"])));
                }
            }
        }
        // A bind mount has no name.
        volumes.remove("");
        for name in volumes {
            // A broken volume plugin of an unrelated container must not keep the workload from starting.
            if let Ok(Volume::Bound(path)) = Volume::inspect(client, name).await {
                self.bound.insert(name, path);
            }
        }
    }

    /// The host path of a listed mount. A volume of a plugin may have no path, and is then identified by its name.
    fn location(&self, mount: &Value) -> Option<PathBuf> {
        let name = text(&mount["Name"]);
        if let Some(path) = self.bound.get(name) {
            return Some(path.clone());
        }
        [text(&mount["Source"]), name].into_iter().find(|known| !known.is_empty()).map(PathBuf::from)
    }

    /// Returns the duplicates in any state, and the other writers that are running.
    pub(crate) fn writers(&self) -> Vec<DataWriter<'a>> {
        let mut writers = Vec::new();
        for listed in self.others.iter().copied() {
            let is_of_workload = self.adopted_elsewhere.contains(text(&listed["Id"]));
            let mut is_writer = false;
            let mut is_duplicate = false;
            let mut has_running_owner = false;
            for mount in writable_mounts(listed) {
                for owned in &self.owned {
                    let Some((path, data)) = self.location(mount).zip(self.location(owned.mount)) else { continue };
                    let name = text(&mount["Name"]);
                    let is_same = path == data || (!name.is_empty() && owned.mount["Name"] == name);
                    is_writer |= is_same || path.starts_with(&data);
                    if is_same && !is_of_workload && owned.could_be_duplicated_by(listed) {
                        is_duplicate = true;
                        has_running_owner |= !is_stopped(owned.owner);
                    }
                }
            }
            if is_duplicate {
                writers.push(DataWriter { listed, role: ForeignRole::Duplicate, has_running_owner });
            } else if is_writer && !is_stopped(listed) {
                writers.push(DataWriter { listed, role: ForeignRole::Writer, has_running_owner });
            }
        }
        writers
    }
}

impl OwnedMount<'_> {
    /// The engine lists the entrypoint and the command together as `Command`. A container of another workload is never
    /// a duplicate, because the two workloads would keep stopping each other.
    fn could_be_duplicated_by(&self, other: &Value) -> bool {
        let command = text(&other["Command"]);
        let is_exempt = label(other, COMPOSE_RUN) == "True" || !label(other, OWNER).is_empty();
        let is_same_program = !command.is_empty()
            && self.owner["Command"] == command
            && (!is_generic(command) || self.owner["ImageID"] == other["ImageID"]);
        self.is_exclusive && !is_exempt && is_same_program
    }
}

/// Whether unrelated images share this command. For example, every image that is built on s6-overlay runs `/init`.
fn is_generic(command: &str) -> bool {
    let program = command.rsplit('/').next().unwrap_or(command);
    !command.contains(' ') && (program == "init" || program.contains("entrypoint"))
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::container::{ContainerKind, mount::Mount};
    use serde_json::json;

    use super::*;
    use crate::workload::docker::definition::tests::Replica;

    /// Builds a running container of `db` on the volume `data`, and then changes the traits that `words` names.
    fn listed(words: &str) -> Value {
        let mount = json!({ "Name": "data", "Source": "/volumes/data", "Destination": "/data", "RW": true });
        let mut listed = json!({
            "Id": words, "State": "running", "Command": "start postgres", "Mounts": [mount],
            "Labels": { COMPOSE_SERVICE: "db" },
        });
        for word in words.split(' ') {
            match word {
                "own" | "blog" => {
                    listed["Labels"][OWNER] = json!("owner");
                    listed["Labels"][WORKLOAD] = json!(if word == "own" { "shop" } else { word });
                }
                "once" => listed["Labels"][ONE_OFF] = json!("true"),
                "run" => listed["Labels"][COMPOSE_RUN] = json!("True"),
                "plain" => listed["Labels"] = json!({}),
                "stopped" => listed["State"] = json!("exited"),
                "backup" => listed["Command"] = json!("tar"),
                "s6" => listed["Command"] = json!("/init"),
                "rebuilt" => listed["ImageID"] = json!("sha256:other"),
                "reader" => listed["Mounts"][0]["RW"] = json!(false),
                "bound" => listed["Mounts"] = json!([{ "Name": "bound", "Source": "/volumes/bound" }]),
                path if path.starts_with('/') => listed["Mounts"] = json!([{ "Source": path }]),
                _ => {}
            }
        }
        listed
    }

    #[test]
    fn only_the_same_command_on_the_same_data_is_a_duplicate() {
        let killed = Some((ForeignRole::Duplicate, true));
        let reported = Some((ForeignRole::Writer, false));
        for (owner, other, expected) in [
            ("own", "copy", killed),
            ("own", "plain", killed),
            ("own", "stopped", killed),
            ("own", "/volumes/data", killed),
            ("own", "bound", killed),
            ("adopted", "copy", killed),
            ("own stopped", "copy", Some((ForeignRole::Duplicate, false))),
            ("own", "rebuilt", killed),
            ("own s6", "s6", killed),
            ("own s6", "s6 rebuilt", reported),
            ("own", "elsewhere", reported),
            ("own", "backup", reported),
            ("own", "run", reported),
            ("own", "blog", reported),
            ("own", "/volumes/data/base", reported),
            ("own once", "copy", reported),
            ("own", "backup stopped", None),
            ("own", "reader", None),
            ("own", "/volumes", None),
            ("own", "/volumes/database", None),
            ("own", "adopted", None),
        ] {
            let mut plan = Replica::new(ContainerKind::Compose, &[]).plan;
            plan.program.containers.as_mut().unwrap().mounts =
                vec![Mount { service: "db".to_owned(), target: "/data".to_owned(), ..Mount::default() }];
            let all = [listed(owner), listed(other)];
            let mut containers = Containers::new(&all, &Names::new("owner".to_owned()), &plan, |id| id == "adopted");
            containers.exempt_adopted(|id| id == "elsewhere");
            containers.bound.insert("bound", "/volumes/data".into());
            let found = containers.writers().first().map(|writer| (writer.role, writer.has_running_owner));
            assert_eq!(found, expected, "{other} next to {owner}");
        }
    }
}
