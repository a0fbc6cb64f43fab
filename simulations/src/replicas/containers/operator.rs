//! Changes that an operator or an accident makes to a simulated host's containers without the node's knowledge.

use postroad_actors::ports::services::ExitCause;
use postroad_cluster::{
    id::Name,
    workload::{container::original::OriginalContainer, record::ProgramSpec},
};

use super::{Machine, SEED, SERVICES, SimEngines, Truth, digests};
use crate::{data::ImageStore, network::Host};

impl Truth {
    /// Stops a container through its engine.
    pub(super) fn stop(&mut self, host: Host, id: &str, status: i32, cause: ExitCause) {
        if self.halt(host, id, status)
            && let Some(container) = self.machine(host).containers.get_mut(id)
        {
            container.cause = cause;
        }
    }

    pub(super) fn shut_down(&mut self, host: Host, status: i32) {
        let all: Vec<String> = self.machine(host).containers.keys().cloned().collect();
        for id in all {
            self.stop(host, &id, status, ExitCause::Shutdown);
        }
    }
}

impl SimEngines {
    /// Starts containers with the restart policy `always`, as their owner would, and returns them for adoption.
    #[must_use]
    pub fn run_original(&self, host: Host, name: &Name, program: &ProgramSpec) -> Vec<OriginalContainer> {
        self.build(host, program);
        let run = |service: &String| {
            self.change(|truth| {
                let id = truth.create(host, name, None, program, service);
                let restart_policy = "always".to_owned();
                if let Some(container) = truth.machine(host).containers.get_mut(&id) {
                    container.seen.restart_policy.clone_from(&restart_policy);
                }
                self.begin(truth, host, &id);
                OriginalContainer { id, service: service.clone(), restart_policy }
            })
        };
        program.containers.iter().flat_map(|spec| spec.images.keys()).map(run).collect()
    }

    /// Puts the images of a program on a host, without Postroad.
    pub fn build(&self, host: Host, program: &ProgramSpec) {
        self.change(|truth| truth.machine(host).images.extend(digests(program).map(|digest| (digest, true))));
    }

    /// Adds a service that does its work and then exits with status 0.
    pub fn add_seed(program: &mut ProgramSpec) {
        if let Some(containers) = &mut program.containers {
            let image = containers.images[SERVICES[0]].clone();
            containers.images.insert(SEED.to_owned(), image);
        }
    }

    /// Returns how many times such a service has been started.
    #[must_use]
    pub fn seedings(&self) -> usize {
        self.truth().seedings
    }

    /// Stops one container, as `docker stop` does.
    pub fn stop(&self, host: Host, id: &str) {
        self.change(|truth| truth.stop(host, id, 0, ExitCause::Manual));
    }

    /// Starts one container, as `docker start` does. Returns false if its gate or its seal prevents that.
    #[must_use]
    pub fn start(&self, host: Host, id: &str) -> bool {
        self.change(|truth| self.start_service(truth, host, id).is_ok())
    }

    /// Crashes the program in one container.
    pub fn crash_container(&self, host: Host, id: &str) {
        self.change(|truth| self.end(truth, host, id, 1));
    }

    /// Shuts down an engine, which makes its containers exit with status 0, or starts it again.
    pub fn set_down(&self, host: Host, is_down: bool) {
        self.change(|truth| {
            if is_down {
                truth.shut_down(host, 0);
            }
            let machine = truth.machine(host);
            machine.is_down = is_down;
            machine.events += 1;
        });
    }

    /// Removes one container, as `docker rm --force` does.
    pub fn remove(&self, host: Host, id: &str) {
        self.stop(host, id);
        self.change(|truth| truth.machine(host).containers.remove(id));
    }

    /// Makes a workload's containers on a host exit with status 1.
    pub fn exit(&self, workload: &Name, host: Host) {
        self.change(|truth| {
            let own = truth.machine(host).containers.iter().filter(|(_, container)| container.workload == *workload);
            let own: Vec<String> = own.map(|(id, _)| id.clone()).collect();
            for id in own {
                self.end(truth, host, &id, 1);
            }
        });
    }

    /// Replaces a powered-off host's engine with an empty one.
    #[doc(hidden)]
    pub fn reinstall(&self, host: Host) {
        self.change(|truth| {
            let machine = truth.machine(host);
            *machine = Machine { crashes: machine.crashes, events: machine.events, ..Machine::default() };
        });
    }

    /// Removes the images that no container uses, as `docker image prune -a` does.
    pub fn prune(&self, host: Host) {
        self.change(|truth| {
            let Machine { images, containers, .. } = truth.machine(host);
            images.retain(|digest, _| containers.values().any(|container| container.image == *digest));
        });
    }
}

impl ImageStore for SimEngines {
    fn export(&self, host: Host, program: &ProgramSpec) -> Vec<String> {
        let images = program.containers.iter().flat_map(|containers| containers.images.values());
        let mut own: Vec<String> =
            images.filter(|image| image.upstream.is_none()).map(|image| image.digest.clone()).collect();
        own.retain(|digest| self.truth().machine(host).images.contains_key(digest));
        own
    }

    fn import(&self, host: Host, digests: Vec<String>) {
        for digest in digests {
            self.change(|truth| _ = truth.machine(host).images.entry(digest).or_default());
        }
    }
}
