//! Sets a draft's container definition, and drops it again if the workload already has it.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use postroad_api::{
    Failure, closest_match, endpoint,
    types::{Definition, Description, WorkloadDefinition},
};
use postroad_cluster::{
    printable::printable,
    workload::{
        container::ContainerSpec,
        limits::{STOP_TIMEOUT_SECONDS, STOP_TIMEOUT_SECONDS_MAX},
    },
};

use super::obstacles::refusal;
use crate::{Client, options::workload::Flags, plan::draft::Draft};

impl Draft {
    /// Sets a definition that was adapted to the workload's node. `before` holds the workload's current containers.
    #[doc(hidden)]
    pub fn redefine(
        &mut self,
        client: &Client,
        definition: &Definition,
        before: Option<&ContainerSpec>,
    ) -> Result<(), Failure> {
        self.definition_base64 = Some(BASE64.encode(&definition.0));
        self.definition = Some(definition.clone());
        match before {
            Some(before) => self.keep_definition(client, before),
            None => Ok(()),
        }
    }

    /// References the stored definition, and drops the new definition if it is identical. Only the node can compare
    /// them.
    pub(super) fn keep_definition(&mut self, client: &Client, before: &ContainerSpec) -> Result<(), Failure> {
        let Some(containers) = &mut self.spec.containers else { return Ok(()) };
        containers.definition = before.definition;
        let Some(definition_base64) = self.definition_base64.clone() else {
            containers.uses_host_network = before.uses_host_network;
            return Ok(());
        };
        let request = endpoint::WORKLOAD_COMPARE.with(&self.name, &WorkloadDefinition { definition_base64 });
        if !self.has_new_variable_sources && client.send(request)?.data["is_same"] == true {
            self.definition_base64 = None;
        }
        Ok(())
    }

    /// Sets the definition of a container or project, or fails if the description lists an obstacle.
    /// `service_with_port` finds the service that lists a port. It is a parameter because only the engine driver knows
    /// the definition's format.
    pub fn define(
        &mut self,
        description: &Description,
        flags: &Flags,
        service_with_port: fn(&Definition, u16) -> Option<String>,
    ) -> Result<(), Failure> {
        let Some(definition @ Definition(bytes)) =
            description.definition.as_ref().filter(|_| description.obstacles.is_empty())
        else {
            return Err(refusal(&description.obstacles));
        };
        self.definition_base64 = Some(BASE64.encode(bytes));
        self.definition = Some(definition.clone());
        self.described = Some(description.clone());
        if let Some(seconds) = description.stop_timeout_seconds
            && !flags.has("stop-timeout")
        {
            // An update never shortens the stop timeout, because the operator may have raised it.
            let seconds = seconds.clamp(1, STOP_TIMEOUT_SECONDS_MAX).max(self.spec.stop_timeout_seconds.unwrap_or(0));
            self.spec.stop_timeout_seconds = (seconds != STOP_TIMEOUT_SECONDS).then_some(seconds);
        }
        let containers = self.spec.containers.get_or_insert_default();
        if let (None, [only]) = (flags.service(), &description.images.keys().collect::<Vec<_>>()[..]) {
            containers.service.clone_from(only);
        }
        check_service(&containers.service, &description.images)?;
        if containers.service.is_empty()
            && let Some(port) = self.spec.port
            && let Some(service) = service_with_port(definition, port)
        {
            let message =
                format!("the project has several services, so --service must specify which one listens on port {port}");
            let hint = format!("Use the service that lists this port: --service {}", printable(&service));
            return Err(Failure::refused("WORKLOAD_INVALID", message).hint(hint));
        }
        containers.uses_host_network = description.on_host_network.contains(&containers.service);
        Ok(())
    }
}

/// Fails if the project does not have this service.
pub(super) fn check_service<T>(service: &str, services: &BTreeMap<String, T>) -> Result<(), Failure> {
    if service.is_empty() || services.contains_key(service) {
        return Ok(());
    }
    let names: Vec<&str> = services.keys().map(String::as_str).collect();
    let message = format!("the project has no service {service:?}; its services are {}", names.join(", "));
    let hint = closest_match(service, names).map_or_else(
        || "Pass one of them with --service".to_owned(),
        |nearest| format!("Did you mean --service {nearest}?"),
    );
    Err(Failure::refused("WORKLOAD_INVALID", printable(&message)).hint(printable(&hint).into_owned()))
}
