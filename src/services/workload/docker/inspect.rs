//! Finds containers and parses their state, for all supported engine versions.

use std::{net::IpAddr, time::Duration};

use postroad_actors::ports::{
    engine::{Container, ContainerHealth, ContainerState, EngineError, EngineErrorKind, ReplicaId, Selection},
    services::{Condition, Endpoint, Need},
};
use postroad_core::collect::{Collect, StableSort};
use serde_json::Value;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{
    client::{Client, escaped, filters},
    names::{
        COMPOSE_HASH, COMPOSE_NEEDS, COMPOSE_NUMBER, COMPOSE_PROJECT, COMPOSE_RUN, COMPOSE_SERVICE, NAME, Names,
        ONE_OFF, OWNER, SETTINGS, TRAEFIK_DIGEST, persistent_gate,
    },
};

/// The default interval and timeout of a health check.
pub(super) const HEALTH_DEFAULT: Duration = Duration::from_secs(30);

/// The length of the short ID that the engine uses as a container's hostname and network alias.
pub(super) const SHORT_ID: usize = 12;

/// How late a health check may be on a busy host. This is allowed in addition to one check that is missed entirely.
const HEALTH_LATE_MAX: Duration = Duration::from_secs(10);

pub(super) async fn containers(
    client: &Client,
    names: &Names,
    selection: Selection,
) -> Result<Vec<Container>, EngineError> {
    let ids = match selection {
        Selection::Ids(ids) => ids,
        Selection::Replica(replica) => list_for_replica(client, names, CONTAINERS, &replica).await?,
        Selection::Named(name) => {
            let is_named = |names: &Value| items(names).iter().any(|other| text(other).trim_start_matches('/') == name);
            running(client, |listed| is_named(&listed["Names"])).await?
        }
        Selection::Project(project) => running(client, |listed| is_in_project(&listed["Labels"], &project)).await?,
    };
    let is_draft = |inspected: &Value| names.is_draft(text(&inspected["Name"]), &inspected["Config"]["Labels"]);
    let mut found = Vec::with_capacity(ids.len());
    for id in ids {
        match client.get(&format!("/containers/{}/json", escaped(&id))).await {
            // Compare the ID, because the engine also matches names, which anyone can choose.
            Ok(inspected) if inspected["Id"] == id.as_str() && !is_draft(&inspected) => {
                found.push(read(&inspected, OffsetDateTime::now_utc()));
            }
            Err(error) if error.kind != EngineErrorKind::Missing => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
    found.stable_sort_by(|one, other| one.name.cmp(&other.name));
    Ok(found)
}

/// Returns whether a container with these labels runs a service of the Compose project.
pub(super) fn is_in_project(labels: &Value, project: &str) -> bool {
    labels[COMPOSE_PROJECT] == project && labels[COMPOSE_HASH].is_string() && labels[COMPOSE_RUN] != "True"
}

/// The URL prefixes for listing the containers and networks that a node creates for replicas.
pub(super) const CONTAINERS: &str = "/containers/json?all=1&";
pub(super) const NETWORKS: &str = "/networks?";

/// Lists the objects that this node created, as pairs of replica and ID.
pub(super) async fn owned(client: &Client, names: &Names, list: &str) -> Result<Vec<(ReplicaId, String)>, EngineError> {
    let filter = filters(&[("label", &format!("{OWNER}={}", names.owner()))]);
    let listed = client.get(&format!("{list}{filter}")).await?;
    let own = |item: &Value| Some((names.replica_of(&item["Labels"])?, item["Id"].as_str()?.to_owned()));
    Ok(items(&listed).iter().filter_map(own).collect())
}

pub(super) async fn list_for_replica(
    client: &Client,
    names: &Names,
    list: &str,
    replica: &ReplicaId,
) -> Result<Vec<String>, EngineError> {
    let all = owned(client, names, list).await?;
    Ok(all.into_iter().filter(|(owner, _)| owner == replica).map(|(_, id)| id).collect())
}

/// Lists the IDs of the matching running containers, excluding those that a Postroad node created.
async fn running(client: &Client, is_wanted: impl Fn(&Value) -> bool) -> Result<Vec<String>, EngineError> {
    let listed = client.get("/containers/json").await?;
    let foreign = items(&listed).iter().filter(|item| item["Labels"][OWNER].is_null() && is_wanted(item));
    Ok(foreign.map(|item| text(&item["Id"]).to_owned()).collect())
}

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the restart policy in the syntax of `docker update --restart`.
pub(super) fn restart_policy(inspected: &Value) -> String {
    let policy = &inspected["HostConfig"]["RestartPolicy"];
    match (text(&policy["Name"]), policy["MaximumRetryCount"].as_u64()) {
        ("", _) => "no".to_owned(),
        ("on-failure", Some(retries @ 1..)) => format!("on-failure:{retries}"),
        (name, _) => name.to_owned(),
    }
}

fn read(inspected: &Value, now: OffsetDateTime) -> Container {
    let config = &inspected["Config"];
    let is_clone = config["Labels"][OWNER].is_string();
    Container {
        id: text(&inspected["Id"]).to_owned(),
        name: text(&inspected["Name"]).trim_start_matches('/').to_owned(),
        service: text(&config["Labels"][COMPOSE_SERVICE]).to_owned(),
        state: state(&inspected["State"]),
        is_one_off: config["Labels"][ONE_OFF] == "true",
        restart_policy: restart_policy(inspected),
        stop_signal: Some(text(&config["StopSignal"]).to_owned()).filter(|signal| !signal.is_empty()),
        health: health(inspected, now),
        hosts_path: text(&inspected["HostsPath"]).to_owned(),
        settings: text(&config["Labels"][SETTINGS]).to_owned(),
        traefik_digest: text(&config["Labels"][TRAEFIK_DIGEST]).to_owned(),
        needs: text(&config["Labels"][COMPOSE_NEEDS]).split(',').filter_map(need).collect(),
        run: text(&inspected["State"]["StartedAt"]).to_owned(),
        lasting_gate: persistent_gate(&config["Labels"]).unwrap_or_default().to_owned(),
        wanted_name: if is_clone { text(&config["Labels"][NAME]).to_owned() } else { String::new() },
        project: text(&config["Labels"][COMPOSE_PROJECT]).to_owned(),
        number: text(&config["Labels"][COMPOSE_NUMBER]).parse().unwrap_or_default(),
        endpoints: endpoints(&inspected["NetworkSettings"]["Networks"]),
    }
}

/// Returns the networks on which a container has an address, except the default bridge, which has no name resolution.
fn endpoints(networks: &Value) -> Vec<Endpoint> {
    let mut all = Vec::new();
    for (network, endpoint) in networks.as_object().into_iter().flatten() {
        let keys = ["IPAddress", "GlobalIPv6Address"];
        let addresses: Vec<IpAddr> = keys.into_iter().filter_map(|key| text(&endpoint[key]).parse().ok()).collect();
        if !addresses.is_empty() && network != "bridge" {
            // Since API 1.45, only `DNSNames` contains the container's hostname.
            let names = items(&endpoint["Aliases"]).iter().chain(items(&endpoint["DNSNames"]));
            let aliases = names.map(|alias| text(alias).to_owned()).collect_set().into_iter().collect();
            all.push(Endpoint { network: network.clone(), addresses, aliases });
        }
    }
    all
}

/// Parses a dependency such as `db:service_healthy:false`. Older Compose versions omit the later fields.
fn need(entry: &str) -> Option<Need> {
    let mut parts = entry.split(':');
    let service = parts.next().filter(|service| !service.is_empty())?.to_owned();
    Some(Need { service, condition: Condition::parse(parts.next().unwrap_or_default()), is_required: false })
}

fn state(state: &Value) -> ContainerState {
    let pid = state["Pid"].as_u64().and_then(|pid| u32::try_from(pid).ok());
    match (text(&state["Status"]), pid) {
        ("created", _) => ContainerState::Created,
        ("running", Some(pid @ 1..)) => ContainerState::Running { pid },
        // A stopped container goes through these states when it is removed.
        ("exited", _) | ("removing" | "dead", Some(0)) => ContainerState::Exited {
            status: state["ExitCode"].as_i64().and_then(|code| i32::try_from(code).ok()).unwrap_or(-1),
            is_out_of_memory: state["OOMKilled"] == true,
        },
        (other, _) => ContainerState::Other(other.to_owned()),
    }
}

fn health(inspected: &Value, now: OffsetDateTime) -> Option<ContainerHealth> {
    let state = &inspected["State"];
    let check = &inspected["Config"]["Healthcheck"];
    let is_healthy = match text(&state["Health"]["Status"]) {
        "" | "none" => return None,
        "starting" => None,
        status => Some(status == "healthy"),
    };
    let last = items(&state["Health"]["Log"]).last().unwrap_or(&Value::Null);
    let time = |value: &Value| OffsetDateTime::parse(text(value), &Rfc3339).ok();
    let since = time(&last["End"]).max(time(&state["StartedAt"])).unwrap_or(now);
    let span = |key: &str| check[key].as_u64().filter(|nanos| *nanos > 0).map_or(HEALTH_DEFAULT, Duration::from_nanos);
    Some(ContainerHealth {
        is_healthy,
        failures: state["Health"]["FailingStreak"].as_u64().unwrap_or(0),
        output: text(&last["Output"]).trim().to_owned(),
        age: (now - since).try_into().unwrap_or_default(),
        age_max: (span("Interval") + span("Timeout")) * 2 + HEALTH_LATE_MAX,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn at(time: &str) -> OffsetDateTime {
        OffsetDateTime::parse(time, &Rfc3339).unwrap()
    }

    #[test]
    fn unknown_state_is_neither_an_error_nor_an_exit() {
        let state_with = |status: &str, pid: u32| state(&json!({ "Status": status, "Pid": pid, "ExitCode": 3 }));
        assert_eq!(state_with("stopped", 0), ContainerState::Other("stopped".to_owned()));
        assert_eq!(state_with("running", 0), ContainerState::Other("running".to_owned()));
        assert_eq!(state_with("running", 7), ContainerState::Running { pid: 7 });
        assert_eq!(state_with("exited", 0), ContainerState::Exited { status: 3, is_out_of_memory: false });
    }

    #[test]
    fn a_stopped_container_that_is_being_removed_does_not_count_as_running() {
        let state_with = |status: &str, pid: u32| state(&json!({ "Status": status, "Pid": pid, "ExitCode": 3 }));
        for status in ["removing", "dead"] {
            assert_eq!(state_with(status, 0), state_with("exited", 0));
            assert_eq!(state_with(status, 7), ContainerState::Other(status.to_owned()));
        }
    }

    #[test]
    fn health_status_includes_age_of_last_check() {
        let inspected = json!({
            "Config": { "Healthcheck": { "Interval": 1_000_000_000_u64, "Timeout": 2_000_000_000_u64 } },
            "State": {
                "StartedAt": "2026-03-01T10:00:00.5Z",
                "Health": { "Status": "healthy", "Log": [{ "End": "2026-03-01T11:00:10+01:00", "Output": "ok\n" }] },
            },
        });
        let expected = ContainerHealth {
            is_healthy: Some(true),
            failures: 0,
            output: "ok".to_owned(),
            age: Duration::from_secs(50),
            age_max: Duration::from_secs(16),
        };
        assert_eq!(health(&inspected, at("2026-03-01T10:01:00Z")), Some(expected));
        assert_eq!(health(&inspected, at("2026-03-01T09:00:00Z")).unwrap().age, Duration::ZERO);
        let podman = json!({ "State": { "Health": { "Status": "", "Log": null } } });
        assert_eq!(health(&podman, at("2026-03-01T10:01:00Z")), None);
    }

    #[test]
    fn formats_restart_policy_like_the_docker_cli() {
        let parse_policy = |policy: Value| {
            read(&json!({ "HostConfig": { "RestartPolicy": policy } }), OffsetDateTime::UNIX_EPOCH).restart_policy
        };
        assert_eq!(parse_policy(json!({ "Name": "" })), "no");
        assert_eq!(parse_policy(json!({ "Name": "always", "MaximumRetryCount": 0 })), "always");
        assert_eq!(parse_policy(json!({ "Name": "on-failure", "MaximumRetryCount": 5 })), "on-failure:5");
    }
}
