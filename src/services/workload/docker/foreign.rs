//! Lists the candidates for adoption: the running containers that were not created by a Postroad node.

use postroad_actors::ports::engine::EngineError;
use postroad_api::types::adoptable::RunningContainer;
use postroad_core::collect::StableSort as _;
use serde_json::Value;

use super::{
    client::Client,
    inspect::{is_in_project, items, text},
    names::{COMPOSE_PROJECT, COMPOSE_RUN, COMPOSE_SERVICE, OWNER},
};

/// Lists the containers. If there are too many, it returns one more than [`RunningContainer::PER_HOST_MAX`], so that
/// the CLI can report the truncation.
pub(super) async fn list(client: &Client) -> Result<Vec<RunningContainer>, EngineError> {
    // Without `all`, the engine omits stopped containers.
    let listed = client.get("/containers/json").await?;
    Ok(items(&listed).iter().filter_map(read).take(RunningContainer::PER_HOST_MAX + 1).collect())
}

fn read(listed: &Value) -> Option<RunningContainer> {
    let labels = &listed["Labels"];
    if !labels[OWNER].is_null() || labels[COMPOSE_RUN] == "True" {
        return None;
    }
    // The target of a legacy link is also listed as `/other/alias`.
    let mut names = items(&listed["Names"]).iter().map(|name| text(name).trim_start_matches('/'));
    let mut container = RunningContainer {
        name: names.find(|name| !name.contains('/'))?.to_owned(),
        image: text(&listed["Image"]).to_owned(),
        ports: items(&listed["Ports"]).iter().map(describe_port).collect(),
        ..RunningContainer::default()
    };
    // A published port is listed once for IPv4 and once for IPv6, in no stable order.
    container.ports.stable_sort();
    container.ports.dedup();
    let project = text(&labels[COMPOSE_PROJECT]);
    if is_in_project(labels, project) {
        project.clone_into(&mut container.project);
        text(&labels[COMPOSE_SERVICE]).clone_into(&mut container.service);
    }
    Some(container.bounded())
}

fn describe_port(port: &Value) -> String {
    let inner = format!("{}/{}", port["PrivatePort"], text(&port["Type"]));
    match port["PublicPort"].as_u64() {
        Some(public @ 1..) => format!("{public}->{inner}"),
        _ => inner,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::names::COMPOSE_HASH, *};

    #[test]
    fn lists_only_unmanaged_long_running_containers() {
        for (labels, expected) in [
            (Value::Null, Some("")),
            (json!({ COMPOSE_PROJECT: "shop", COMPOSE_HASH: "1" }), Some("shop")),
            (json!({ COMPOSE_PROJECT: "of-its-image" }), Some("")),
            (json!({ COMPOSE_PROJECT: "shop", COMPOSE_HASH: "1", COMPOSE_RUN: "True" }), None),
            (json!({ OWNER: "another-node" }), None),
        ] {
            let found = read(&json!({ "Names": ["/web"], "Labels": labels }));
            assert_eq!(found.map(|container| container.project).as_deref(), expected, "{labels}");
        }
    }

    #[test]
    fn listing_has_container_name_unique_ports_and_no_secrets() {
        let published = |ip: &str| json!({ "IP": ip, "PrivatePort": 80, "PublicPort": 8080, "Type": "tcp" });
        let ports = [published("0.0.0.0"), json!({ "PrivatePort": 53, "Type": "udp" }), published("::")];
        let listed = json!({
            "Names": ["/app/db", "/web"], "Image": "web:1", "Ports": ports,
            "Command": "serve --password sesame", "Labels": { "token": "sesame" },
        });
        let expected = json!({ "name": "web", "project": "", "service": "", "image": "web:1", "ports": ["53/udp", "8080->80/tcp"] });
        assert_eq!(json!(read(&listed)), expected);
    }
}
