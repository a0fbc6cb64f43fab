//! The simulated engine's operations on individual Compose services. A project's first service depends on the second.

use std::{future::ready, sync::Arc, time::Duration};

use postroad_actors::ports::{
    engine::{Container, ContainerPlan, EngineError, EngineFuture, ReplicaId, WakeFuture},
    services::{Condition, ExitCause, Finished, Need, Part, ProjectEngine, ProjectNotes, Service, Site},
};
use postroad_cluster::{id::Name, workload::data::DataRoot};

use super::{
    Access, SERVICES, SimContainer, SimEngines, SimService, Truth, digests,
    engine::{Request, container, missing},
    service::variables,
};
use crate::network::Host;

fn settings(plan: &ContainerPlan, service: &str) -> String {
    let image = plan.program.containers.as_ref().map(|spec| &spec.images[service].digest);
    format!("{image:?} {:?}", variables(&plan.program, service))
}

impl SimEngines {
    /// Starts a project's container. A clone ends up in the cgroup of whichever keeper has its gate open at that time.
    /// An original has no gate, so only its seal prevents it from starting.
    pub(super) fn start_service(&self, truth: &mut Truth, host: Host, id: &str) -> Result<(), EngineError> {
        let machine = truth.machine(host);
        let own = container(machine, id)?;
        let workload = own.workload.clone();
        let lasting_gate = own.seen.lasting_gate.clone();
        let Some(epoch) = own.epoch else {
            if machine.originals.get(&workload) == Some(&true) {
                return Err(EngineError::refused("the container's cgroup is frozen"));
            }
            let is_leased = machine.keepers.values().any(|keeper| keeper.has_service(id) && keeper.is_leased);
            container(machine, id)?.is_leased = is_leased;
            self.begin(truth, host, id);
            return Ok(());
        };
        let mut keepers = machine.keepers.iter().filter(|(replica, _)| replica.workload == workload);
        let open = keepers.find(|(replica, keeper)| {
            if lasting_gate.is_empty() { replica.epoch == epoch && keeper.is_open } else { keeper.opens(&lasting_gate) }
        });
        let Some((epoch, is_leased)) = open.map(|(replica, keeper)| (replica.epoch, keeper.is_leased)) else {
            truth.gated += 1;
            return Err(EngineError::refused("the source of a mount does not exist"));
        };
        let own = container(machine, id)?;
        own.epoch = Some(epoch);
        own.is_leased = is_leased;
        self.begin(truth, host, id);
        Ok(())
    }
}

impl ProjectEngine for Access {
    fn services(&self, plan: &ContainerPlan) -> Result<Vec<Service>, EngineError> {
        let need = Need { service: SERVICES[1].to_owned(), condition: Condition::Started, is_required: true };
        let service = |name: &String| {
            let own = SimService::read(&plan.program, name);
            let mut mounts = plan.program.containers.iter().flat_map(|spec| &spec.mounts);
            Service {
                name: name.clone(),
                settings: settings(plan, name),
                work: settings(plan, name),
                scale: 1 + own.further,
                needs: if name == SERVICES[0] { vec![need.clone()] } else { Vec::new() },
                starts_first: own.starts_first,
                may_overlap: mounts.all(|mount| mount.service != *name),
                ..Service::default()
            }
        };
        Ok(plan.program.containers.iter().flat_map(|spec| spec.images.keys()).map(service).collect())
    }

    fn create(&self, plan: Arc<ContainerPlan>, site: Site, part: Part) -> EngineFuture<()> {
        let host = self.host;
        self.call(Request::Change, move |_, truth| {
            let workload = &plan.workload;
            let replica = ReplicaId { workload: workload.clone(), epoch: site.epoch };
            if !digests(&plan.program).all(|digest| truth.machine(host).images.contains_key(&digest)) {
                truth.unprepared.push(format!("{replica:?} was asked to start on {host:?} without its image"));
                return Err(missing("image"));
            }
            let listed = if site.is_lasting { ReplicaId::lasting(workload.clone()) } else { replica };
            let missing_containers =
                part.numbers.iter().flat_map(|(service, numbers)| numbers.iter().map(move |number| (service, *number)));
            for (service, number) in missing_containers {
                let wanted = settings(&plan, service);
                let is_own = |other: &SimContainer| {
                    let seen = &other.seen;
                    other.is_listed_as(&listed)
                        && seen.service == *service
                        && seen.number == number
                        && seen.settings == wanted
                };
                if truth.machine(host).containers.values().any(is_own) {
                    continue;
                }
                let id = truth.create(host, workload, Some(site.epoch), &plan.program, service);
                let seen = &mut container(truth.machine(host), &id)?.seen;
                seen.settings = wanted;
                seen.number = number;
                seen.lasting_gate.clone_from(&site.gate.cgroup_parent);
                seen.project = workload.to_string();
                seen.wanted_name = format!("{workload}-{service}-{number}");
            }
            Ok(())
        })
    }

    fn rename(&self, _plan: Arc<ContainerPlan>, clone: Container) -> EngineFuture<()> {
        self.on_machine(Request::Change, move |machine| {
            let Container { id, wanted_name, .. } = clone;
            if machine.containers.values().any(|other| other.seen.name == wanted_name && other.seen.id != id) {
                return Err(EngineError::refused("another container has the name"));
            }
            container(machine, &id)?.seen.name = wanted_name;
            Ok(())
        })
    }

    fn start(&self, id: String) -> EngineFuture<()> {
        let host = self.host;
        self.call(Request::Start, move |engines, truth| engines.start_service(truth, host, &id))
    }

    fn stop(&self, id: String, _grace: Duration) -> EngineFuture<()> {
        let host = self.host;
        self.call(Request::Change, move |_, truth| {
            truth.stop(host, &id, 0, ExitCause::Manual);
            Ok(())
        })
    }

    fn exit_cause(&self, exited: Container) -> EngineFuture<ExitCause> {
        self.on_machine(Request::Read, move |machine| {
            Ok(machine.containers.get(&exited.id).map_or_default(|container| container.cause))
        })
    }

    fn remove(&self, id: String) -> EngineFuture<()> {
        self.on_machine(Request::Change, move |machine| {
            if machine.containers.get(&id).is_some_and(SimContainer::runs) {
                return Err(EngineError::refused("the container is running"));
            }
            machine.containers.remove(&id);
            Ok(())
        })
    }

    fn read_notes(&self, workload: Name) -> EngineFuture<ProjectNotes> {
        let notes = self.engines.truth().machine(self.host).notes.get(&workload).cloned();
        Box::pin(ready(Ok(notes.unwrap_or_default())))
    }

    fn write_notes(&self, workload: Name, notes: ProjectNotes) -> WakeFuture {
        if self.network.is_current() {
            self.engines.truth().machine(self.host).notes.insert(workload, notes);
        }
        Box::pin(ready(()))
    }

    fn read_finished(&self, _workload: Name, root: DataRoot) -> EngineFuture<Finished> {
        let data = self.engines.truth().data.clone();
        let record = data.finished(self.host, &root).and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Box::pin(ready(Ok(record.unwrap_or_default())))
    }

    fn write_finished(&self, _workload: Name, root: DataRoot, finished: Finished) -> EngineFuture<()> {
        let data = self.engines.truth().data.clone();
        if self.network.is_current() {
            data.set_finished(
                self.host,
                &root,
                serde_json::to_vec(&finished).expect("a string map serializes to JSON"),
            );
        }
        Box::pin(ready(Ok(())))
    }
}
