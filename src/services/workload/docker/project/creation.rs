//! Creates the containers for a subset of a project's services.
//!
//! If the Compose tool were given the project's real name, it would recreate the adopted containers and the other
//! running containers. The tool therefore runs under an internal project name, and creates one *template* container for
//! each service. The node then creates the real containers as copies of the templates.
//!
//! Templates and unfinished copies are called *drafts*. Drafts are hidden from container listings, and each call starts
//! by removing the drafts of earlier calls.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use postroad_actors::ports::{
    engine::EngineError,
    services::{Part, Service, Site},
};
use postroad_core::collect::Collect;
use serde_json::{Value, json};

use super::{
    naming::{self, Naming},
    networks,
};
use crate::workload::docker::{
    client::{Client, escaped},
    compose::{Tool, replica, services},
    definition::{
        contents::{Contents, Object, Project, is_set, member, members, object_at},
        create::{self, Setup},
    },
    inspect::{SHORT_ID, items, text},
    log_limit,
    mounts::request as mounts,
    names::{
        COMPOSE_HASH, COMPOSE_NEEDS, COMPOSE_NUMBER, COMPOSE_PROJECT, COMPOSE_SERVICE, DRAFT, NAME, Names,
        TRAEFIK_DIGEST, WORKLOAD,
    },
    template,
};

/// The context for creating one replica's containers.
pub(crate) struct Creation<'a> {
    pub(crate) client: &'a Client,
    pub(crate) tool: &'a Tool,
    pub(crate) names: &'a Names,
    pub(crate) setup: &'a Setup<'a>,
    pub(crate) site: &'a Site,
}

pub(super) fn project(setup: &Setup<'_>) -> Result<Project, EngineError> {
    match setup.contents()? {
        Contents::Project(project) => Ok(project),
        Contents::Container(_) => Err(EngineError::refused("the workload is not a Compose project")),
    }
}

impl Creation<'_> {
    /// Prepares the mounts, networks and secret files that the containers of an earlier replica need in order to start
    /// again.
    pub(crate) async fn provide(&self) -> Result<(), EngineError> {
        let project = project(self.setup)?;
        for service in project.services.keys() {
            mounts::prepare(self.client, self.setup, service, &project.mounted_files).await?;
        }
        networks::remove_outdated(self.client, self.names, &project, self.setup).await?;
        create::fill_gate(&project, self.setup)
    }

    pub(crate) async fn create(&self, mut part: Part) -> Result<(), EngineError> {
        let Self { client, tool, names, setup, site } = *self;
        let mut project = project(setup)?;
        let listed = client.get("/containers/json?all=1").await?;
        for container in items(&listed) {
            let labels = &container["Labels"];
            if labels[WORKLOAD] == setup.plan.workload.as_str() && names.is_draft(text(&container["Names"][0]), labels)
            {
                self.remove(text(&container["Id"])).await?;
            }
        }
        let naming = Naming::new(setup, names, &project, part.project.take(), items(&listed));
        let outdated = networks::remove_outdated(client, names, &project, setup).await?;
        // A proven revision starts on an outdated network, because it has no other revision to fall back to.
        if part.is_deploying
            && let Some(network) = outdated.first()
        {
            return Err(networks::in_use_error(client, network, setup).await?);
        }
        create::reserve_subnets(client, setup).await?;
        networks::create(client, &mut project, &naming.project, setup, site).await?;
        replica::clear_gate(&replica::files(&project, setup), &site.gate, items(&listed));
        if let Some(containers) = &setup.plan.program.containers {
            mounts::clear_config(&containers.mounts, &site.gate, items(&listed));
        }
        let mut model = replica::model(&project, setup)?;
        let all = services::services(setup.plan)?;
        if setup.info.is_podman {
            // Let the Compose tool create the containers directly on Podman. Podman reports settings in a different
            // form than it accepts them, so a copy of a template could lose a setting, or the mount that fences it.
            services::retain_services(&mut model, &part, &all);
            // Only Podman's own API reports its default logging driver.
            let info = client.get("/libpod/info").await?;
            log_limit::limit_services(&mut model, text(&info["host"]["logDriver"]));
            return create::project(client, tool, &project, &model, &setup.name, setup).await.map(drop);
        }

        while !part.numbers.is_empty() {
            let first = Part { counts: first_services(&model, &part), others: part.others.clone(), ..Part::default() };
            let mut narrowed = model.clone();
            services::retain_services(&mut narrowed, &first, &all);
            let draft = format!("{}{DRAFT}", setup.name);
            let templates = create::project(client, tool, &project, &narrowed, &draft, setup).await?;
            try_join_all(templates.iter().map(|template| self.remove(text(&template["Id"])))).await?;
            let mut copies = Vec::new();
            for service in all.iter().filter(|service| first.counts.contains_key(&service.name)) {
                let numbers = part.numbers.remove(&service.name).unwrap_or_default();
                copies.push(self.copy(&templates, &project, &naming, service, numbers));
            }
            if copies.is_empty() {
                return Err(EngineError::refused("the services to be created are not in the project"));
            }
            part.others.extend(try_join_all(copies).await?);
        }
        Ok(())
    }

    /// Creates a service's containers from its template. Returns the service's name and the ID of one container.
    async fn copy(
        &self,
        templates: &[Value],
        project: &Project,
        naming: &Naming,
        service: &Service,
        numbers: Vec<u32>,
    ) -> Result<(String, String), EngineError> {
        let name = &service.name;
        let template = templates.iter().find(|template| template["Config"]["Labels"][COMPOSE_SERVICE] == name.as_str());
        let template = template.ok_or_else(|| EngineError::refused(format!("Compose did not create {name}")))?;
        let no_settings = Object::new();
        let stored = project.services.get(name).unwrap_or(&no_settings);
        let endpoints = endpoints(template);
        let further = endpoints.get(1..).unwrap_or_default();
        let mut id = String::new();
        for number in numbers {
            let mut labels = vec![
                (COMPOSE_PROJECT, naming.project.clone()),
                (COMPOSE_NUMBER, number.to_string()),
                (COMPOSE_NEEDS, needs_label(stored)),
                (NAME, naming.container(service, number)),
                (TRAEFIK_DIGEST, service.traefik_digest.clone()),
            ];
            labels.extend(project.origin.hashes.get(name).map(|hash| (COMPOSE_HASH, hash.clone())));
            let body = request(template, &labels, endpoints.first());
            let draft = format!("{}{DRAFT}-{name}-{number}", self.setup.name);
            id = template::create(self.client, &draft, &body, further).await?;
            create::check(&self.client.get(&format!("/containers/{}/json", escaped(&id))).await?, self.setup)?;
            // The digest keeps this name from colliding with a container of the service's previous version.
            let digest: String = service.settings.chars().take(4).collect();
            naming::rename(self.client, &id, &format!("{}-{name}-{number}-{digest}", self.setup.name)).await?;
        }
        Ok((name.clone(), id))
    }

    async fn remove(&self, draft: &str) -> Result<(), EngineError> {
        self.client.delete(&format!("/containers/{}?force=1", escaped(draft))).await
    }
}

/// Selects the services in `part` that can be created now, with one template container each. A service has to wait if
/// it references a container that does not exist yet, because its template would end up referencing the other service's
/// template.
fn first_services(model: &Value, part: &Part) -> BTreeMap<String, usize> {
    let is_ready = |name: &&String| {
        let named = services::named_services(&model["services"][name.as_str()]);
        named.iter().all(|other| !part.numbers.contains_key(*other))
    };
    let mut first: Vec<&String> = part.numbers.keys().filter(is_ready).collect();
    if first.is_empty() {
        // The services reference each other in a cycle, which the Compose tool will reject.
        first = part.numbers.keys().collect();
    }
    first.into_iter().map(|name| (name.clone(), 1)).collect_map()
}

/// Formats a service's `depends_on` as the label that `docker compose` uses to order starts and stops.
fn needs_label(service: &Object) -> String {
    let entry =
        |(other, need): (&String, &Value)| format!("{other}:{}:{}", text(&need["condition"]), need["restart"] == true);
    members(member(service, "depends_on")).map(entry).collect::<Vec<_>>().join(",")
}

fn short_id(template: &Value) -> String {
    text(&template["Id"]).chars().take(SHORT_ID).collect()
}

/// Returns a template's networks and endpoint settings, without the aliases that refer to the template itself.
fn endpoints(template: &Value) -> Vec<(String, Value)> {
    let own_names = [text(&template["Name"]).trim_start_matches('/').to_owned(), short_id(template)];
    let mut all = Vec::new();
    for network in template::networks(template) {
        // A container with a network mode such as `container:ID` has no endpoint of its own.
        let Some(mut endpoint) = template["NetworkSettings"]["Networks"][&network].as_object().cloned() else {
            continue;
        };
        if let Some(Value::Array(aliases)) = endpoint.get_mut("Aliases") {
            aliases.retain(|alias| own_names.iter().all(|name| name != text(alias)));
        }
        let is_setting = |key: &str| ["Aliases", "DriverOpts", "GwPriority", "IPAMConfig", "Links"].contains(&key);
        endpoint.retain(|key, value| is_setting(key) && is_set(value));
        all.push((network, Value::Object(endpoint)));
    }
    all
}

/// Builds the body of `POST /containers/create` for a copy with extra labels.
fn request(template: &Value, labels: &[(&str, String)], first: Option<&(String, Value)>) -> Value {
    let (mut config, mut host) = template::settings(template);
    // The engine added these settings itself, and rejects them in a request for a container that shares a namespace.
    let shares_network = text(member(&host, "NetworkMode")).starts_with("container:");
    if shares_network {
        config.remove("ExposedPorts");
    }
    if shares_network || *member(&host, "UTSMode") == "host" || text(member(&config, "Hostname")) == short_id(template)
    {
        config.remove("Hostname");
    }
    for (key, value) in labels {
        object_at(&mut config, "Labels").insert((*key).to_owned(), json!(value));
    }
    if let Some(limited) = log_limit::limited(member(&host, "LogConfig")) {
        host.insert("LogConfig".to_owned(), limited);
    }
    if let Some((network, endpoint)) = first {
        config.insert("NetworkingConfig".to_owned(), json!({ "EndpointsConfig": { network: endpoint } }));
    }
    config.insert("HostConfig".to_owned(), host.into());
    config.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inspected() -> Value {
        json!({
            "Id": "0123456789abcdef",
            "Name": "/shop-7-owner_draft-web-1",
            "Config": { "Hostname": "0123456789ab", "Entrypoint": ["/init"], "Labels": { COMPOSE_PROJECT: "draft" } },
            "HostConfig": { "NetworkMode": "shop_front" },
            "NetworkSettings": { "Networks": {
                "shop_back": { "Aliases": ["0123456789ab", "web"], "IPAMConfig": { "IPv4Address": "10.5.0.9" } },
                "shop_front": { "Aliases": ["shop-7-owner_draft-web-1", "web"], "Links": null, "NetworkID": "n" },
            } },
        })
    }

    #[test]
    fn copy_gets_project_labels_and_drops_template_names() {
        let template = inspected();
        let joined = endpoints(&template);
        let back = json!({ "Aliases": ["web"], "IPAMConfig": { "IPv4Address": "10.5.0.9" } });
        assert_eq!(json!(joined), json!([["shop_front", { "Aliases": ["web"] }], ["shop_back", back]]));
        let body = request(&template, &[(COMPOSE_PROJECT, "shop".to_owned())], joined.first());
        assert_eq!(body["Labels"], json!({ COMPOSE_PROJECT: "shop" }));
        assert_eq!(body["NetworkingConfig"], json!({ "EndpointsConfig": { "shop_front": { "Aliases": ["web"] } } }));
        assert_eq!(body.get("Hostname"), None);
    }

    #[test]
    fn service_is_created_after_the_services_it_references() {
        let model = json!({ "services": {
            "vpn": {}, "web": { "network_mode": "service:vpn" }, "cron": { "links": ["web:site"] },
        } });
        for (missing, expected) in [("cron vpn web", "vpn"), ("cron web", "web"), ("cron vpn", "cron vpn")] {
            let numbers = missing.split(' ').map(|name| (name.to_owned(), vec![1])).collect();
            let first = first_services(&model, &Part { numbers, ..Part::default() });
            assert_eq!(first.into_keys().collect::<Vec<_>>().join(" "), expected);
        }
    }
}
