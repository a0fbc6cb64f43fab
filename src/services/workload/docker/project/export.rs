//! Exports a workload as an ordinary Compose project that uses the same images, settings and data, and runs without a
//! node.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::Path,
};

use postroad_actors::ports::engine::{ContainerPlan, EngineError, EngineInfo, Gate};
use postroad_cluster::workload::lease::Epoch;
use serde_json::{Value, json};

use super::{creation, naming};
use crate::workload::{
    docker::{
        client::{Client, escaped},
        compose::{replica, round_trip},
        definition::{
            contents::{Project, object_at},
            create, ports,
            setup::Setup,
        },
        mounts::request as mounts,
        names::RESTART,
    },
    message::EPOCH_VARIABLE,
    secret_files::provide_in_gate,
};

/// The Compose tool finds a file with this name automatically. The content is JSON, which is valid YAML.
const FILE: &str = "compose.yaml";

/// The tag for exported images. They need a separate tag, because the node removes its usual tags when the workload is
/// removed.
const TAG: &str = "exported";

/// Writes the project to a directory, and returns the path of its Compose file. `pinned` holds the engine's image
/// names, and `unpacked` the files of large `config` mounts.
pub(crate) async fn export(
    client: &Client,
    plan: &ContainerPlan,
    pinned: &BTreeMap<String, String>,
    info: &EngineInfo,
    directory: &Path,
    unpacked: &Path,
) -> Result<String, EngineError> {
    let failed = |error: io::Error| EngineError::refused(format!("could not write {}: {error}", directory.display()));
    let name = naming::desired_project(plan);
    let mut images = BTreeMap::new();
    for (service, image) in pinned {
        let repository = format!("{}-{}", plan.workload, service.to_ascii_lowercase());
        let path = format!("/images/{}/tag?repo={}&tag={TAG}", escaped(image), escaped(&repository));
        client.post(&path, &Value::Null).await?;
        images.insert(service.clone(), format!("{repository}:{TAG}"));
    }

    // Publish the ports as Compose would, and drop the links, which do not work without the node.
    let exported = ContainerPlan { has_original: true, hosts: Vec::new(), aliases: Vec::new(), ..plan.clone() };
    let files = directory.join("files");
    let gate = Gate { directory: files.display().to_string(), ..Gate::default() };
    let labels = BTreeMap::new();
    let setup =
        Setup { name, labels, epoch: Epoch(1), gate: Some(&gate), plan: &exported, images: &images, unpacked, info };
    let mut project = creation::project(&setup)?;
    ports::keep_unpublished_local(&mut project, plan);

    if files.exists() {
        fs::remove_dir_all(&files).map_err(failed)?;
    }
    // The file contains passwords.
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed)?;
    provide_in_gate(&files, &plan.secrets).map_err(failed)?;
    create::fill_gate(&project, &setup)?;
    for service in project.services.keys() {
        mounts::prepare(client, &setup, service, &project.mounted_files).await?;
    }
    let path = directory.join(FILE);
    fs::write(&path, format!("{:#}\n", model(&project, &setup)?)).map_err(failed)?;
    Ok(path.display().to_string())
}

/// Builds a replica's model without the fencing, and restores the settings that Postroad handled instead of the engine.
fn model(project: &Project, setup: &Setup<'_>) -> Result<Value, EngineError> {
    let mut model = replica::model(project, setup)?;
    model["name"] = json!(setup.name);
    let container_names = naming::container_names(project);
    for (name, service) in model["services"].as_object_mut().into_iter().flatten() {
        let Some(service) = service.as_object_mut() else { continue };
        service.remove("cgroup_parent");
        service.remove("restart");
        if let Some(policy) = object_at(service, "labels").remove(RESTART) {
            service.insert("restart".to_owned(), policy);
        }
        if let Some(container_name) = container_names.get(name) {
            service.insert("container_name".to_owned(), json!(container_name));
        }
        object_at(service, "labels").retain(|key, _| !key.starts_with("postroad."));
        object_at(service, "environment").remove(EPOCH_VARIABLE);
    }
    Ok(round_trip::with_numbers(&model))
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::container::{ContainerKind, mount::Mount};

    use super::*;
    use crate::workload::docker::definition::tests::Replica;

    #[test]
    fn export_restores_restart_policies_container_names_and_volumes() {
        let web = json!({ "labels": { RESTART: "unless-stopped", "team": "shop" }, "memswap_limit": "-1" });
        let origin = json!({ "container_names": { "web": "shop-web" } });
        let project = serde_json::from_value(json!({ "origin": origin, "services": { "web": web } })).unwrap();
        let mut replica = Replica::new(ContainerKind::Compose, &["web"]);
        let data = Mount { service: "web".to_owned(), source: "shop_db".to_owned(), ..Mount::default() };
        replica.plan.program.containers.as_mut().unwrap().mounts = vec![data];
        let exported = model(&project, &replica.setup()).unwrap();
        let web = &exported["services"]["web"];
        assert_eq!([&web["restart"], &web["container_name"]], [&json!("unless-stopped"), &json!("shop-web")]);
        assert_eq!([&web["labels"], &web["environment"]], [&json!({ "team": "shop" }), &json!({})]);
        assert_eq!(web.get("cgroup_parent"), None);
        assert_eq!(web["memswap_limit"], -1);
        assert_eq!(exported["volumes"], json!({ "shop_db": { "name": "shop_db", "external": true } }));
    }
}
