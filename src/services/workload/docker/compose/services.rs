//! Extracts what the node's replica driver needs to know about each service, and builds models that create only some of
//! the services.

use std::{collections::BTreeMap, time::Duration};

use data_encoding::HEXLOWER;
use postroad_actors::ports::{
    engine::{ContainerPlan, EngineError, EngineInfo},
    services::{Condition, Need, Part, RestartPolicy, Service},
};
use postroad_api::types::overlap::{NAMESPACES, ServiceTraits, TRAEFIK_PREFIX, read_traits};
use postroad_core::collect::Collect;
use serde_json::{Value, json};

use super::{project::scale, replica};
use crate::workload::docker::{
    definition::{
        contents::{Contents, Object, list_at, members, object_at},
        setup::Setup,
    },
    inspect::{items, text},
    names::{ONE_OFF, RESTART, SETTINGS, TRIAL},
    obstacles::service::duration,
};

/// The engine's defaults for a health check.
const INTERVAL_DEFAULT: Duration = Duration::from_secs(30);
const RETRIES_DEFAULT: u32 = 3;

/// Describes the services of a plan. The settings digests do not depend on the epoch or on the workload's links.
///
/// The digests must be stable across releases. If they changed, persistent containers would be replaced at their next
/// start, and finished services would run again.
pub(crate) fn services(plan: &ContainerPlan) -> Result<Vec<Service>, EngineError> {
    let plan = ContainerPlan { hosts: Vec::new(), aliases: Vec::new(), ..plan.clone() };
    let pinned = plan.program.containers.iter().flat_map(|containers| &containers.images);
    let images = pinned.map(|(service, image)| (service.clone(), image.digest.clone())).collect_map();
    let name = String::new();
    let labels = BTreeMap::new();
    let info = EngineInfo::default();
    let setup = Setup {
        name,
        labels,
        epoch: TRIAL,
        gate: None,
        plan: &plan,
        images: &images,
        unpacked: "".as_ref(),
        info: &info,
    };
    let Contents::Project(project) = setup.contents()? else {
        return Err(EngineError::refused("the workload is not a Compose project"));
    };
    let model = replica::model(&project, &setup)?;
    let all_traits = read_traits(&model["services"]);
    let service = |(name, traits): (&String, &ServiceTraits)| {
        let service = &model["services"][name];
        let mut shape = service.as_object().cloned().unwrap_or_default();
        shape.retain(|key, _| key != "depends_on" && key != "scale");
        object_at(&mut shape, "deploy").retain(|key, _| key != "replicas" && key != "update_config");
        let networks: Value = members(&service["networks"]).map(|(key, _)| model["networks"][key].clone()).collect();
        let files = replica::service_files(&project, &setup, name);
        let settings = postroad_trust::sha256(&[json!([shape, networks, files]).to_string().as_bytes()]);
        // The second digest also excludes these keys, because they depend on whether the adopted containers are on this
        // host.
        shape.retain(|key, _| key != "hostname" && key != "ports");
        let work = postroad_trust::sha256(&[json!([shape, files]).to_string().as_bytes()]);
        Service {
            follows: traits.follows.iter().cloned().collect(),
            starts_first: overlaps(&plan, name, traits, false),
            may_overlap: overlaps(&plan, name, traits, true),
            traefik_digest: traefik_digest(service),
            ..read(name, service, HEXLOWER.encode(&settings[..16]), HEXLOWER.encode(&work[..8]))
        }
    };
    Ok(all_traits.iter().map(service).collect())
}

fn overlaps(plan: &ContainerPlan, name: &str, traits: &ServiceTraits, is_available: bool) -> bool {
    let Some(containers) = &plan.program.containers else { return false };
    !traits.is_one_off && traits.gap(name, containers, plan.has_original, is_available).is_none()
}

/// Never returns an empty string, because that stands for a container whose labels are unknown.
fn traefik_digest(service: &Value) -> String {
    let labels = members(&service["labels"]).filter(|(key, _)| key.starts_with(TRAEFIK_PREFIX)).collect_map();
    HEXLOWER.encode(&postroad_trust::sha256(&[json!(labels).to_string().as_bytes()])[..8])
}

fn read(name: &str, service: &Value, settings: String, work: String) -> Service {
    let need = |(other, need): (&String, &Value)| Need {
        service: other.clone(),
        condition: Condition::parse(text(&need["condition"])),
        is_required: need["required"] != false,
    };
    let check = &service["healthcheck"];
    let retries = check["retries"].as_u64().and_then(|retries| u32::try_from(retries).ok()).unwrap_or(RETRIES_DEFAULT);
    let attempt = ["interval", "timeout"].map(|key| duration(text(&check[key])).unwrap_or(INTERVAL_DEFAULT));
    let attempts = attempt[0].saturating_add(attempt[1]).saturating_mul(retries);
    Service {
        name: name.to_owned(),
        settings,
        work,
        scale: scale(service),
        needs: members(&service["depends_on"]).map(need).collect(),
        restart: RestartPolicy::parse(text(&service["labels"][RESTART])),
        is_one_off: service["labels"][ONE_OFF] == "true",
        grace: duration(text(&service["stop_grace_period"])),
        verdict_within: duration(text(&check["start_period"])).unwrap_or_default().saturating_add(attempts),
        ..Service::default()
    }
}

/// Reduces a replica's model to the services in `part`. References to other services are replaced with references to
/// their containers, because the Compose tool would otherwise create those services too.
pub(crate) fn retain_services(model: &mut Value, part: &Part, all: &[Service]) {
    let Some(services) = model["services"].as_object_mut() else { return };
    services.retain(|name, _| part.counts.contains_key(name));
    for (name, service) in services.iter_mut().filter_map(|(name, service)| Some((name, service.as_object_mut()?))) {
        service.remove("depends_on");
        service.get_mut("deploy").and_then(Value::as_object_mut).and_then(|deploy| deploy.remove("replicas"));
        service.insert("scale".to_owned(), json!(part.counts[name]));
        let settings = all.iter().find(|service| service.name == *name).map(|service| &service.settings);
        object_at(service, "labels").insert(SETTINGS.to_owned(), json!(settings));
        name_containers(service, part);
    }
}

/// Returns the services whose containers this service references through shared namespaces or links.
pub(crate) fn named_services(service: &Value) -> Vec<&str> {
    let shared = NAMESPACES.iter().filter_map(|key| text(&service[key]).strip_prefix("service:"));
    let linked = items(&service["links"]).iter().filter_map(|link| text(link).split(':').next());
    shared.chain(linked).collect()
}

fn name_containers(service: &mut Object, part: &Part) {
    for key in NAMESPACES {
        let other = service.get(key).and_then(|mode| part.others.get(text(mode).strip_prefix("service:")?));
        if let Some(id) = other {
            service.insert(key.to_owned(), json!(format!("container:{id}")));
        }
    }
    for link in items(&service.remove("links").unwrap_or_default()) {
        let (other, alias) = text(link).split_once(':').unwrap_or_else(|| (text(link), text(link)));
        // Choose how to refer to the link's target. On a project network, the engine resolves it by service name. The
        // default bridge has no name resolution, so the container ID is needed there.
        let is_named = service.get("network_mode").is_none_or(|mode| mode != "bridge");
        match part.others.get(other) {
            _ if part.counts.contains_key(other) => list_at(service, "links").push(link.clone()),
            Some(id) if alias != other || !is_named => {
                let target = if is_named { other } else { id };
                list_at(service, "external_links").push(json!(format!("{target}:{alias}")));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_project_refers_to_other_services_by_container() {
        let web = json!({
            "network_mode": "service:vpn", "ipc": "service:app", "links": ["db:sql", "db", "app"],
            "depends_on": { "db": {} }, "deploy": { "replicas": 3 },
        });
        let mut model = json!({ "services": { "web": web, "app": {}, "db": {}, "vpn": {} } });
        let part = Part {
            counts: [("web".to_owned(), 2), ("app".to_owned(), 1)].into(),
            others: [("db".to_owned(), "d1".to_owned()), ("vpn".to_owned(), "v1".to_owned())].into(),
            ..Part::default()
        };
        retain_services(
            &mut model,
            &part,
            &[Service { name: "web".into(), settings: "abc".into(), ..Service::default() }],
        );
        let expected = json!({
            "network_mode": "container:v1", "ipc": "service:app", "links": ["app"], "external_links": ["db:sql"],
            "deploy": {}, "scale": 2, "labels": { "postroad.settings": "abc" },
        });
        assert_eq!((&model["services"]["web"], members(&model["services"]).count()), (&expected, 2));
    }
}
