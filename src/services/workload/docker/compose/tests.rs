//! Tests projects against recorded output from Compose 5.5, and the container that it created for the `web` service.

use std::{fs, os::unix::fs::PermissionsExt as _};

use data_encoding::BASE64;
use postroad_actors::ports::{
    engine::{Container, ContainerHealth, ContainerState, Gate},
    original::{Description, Origin},
    replica::{ReplicaSecret, SecretPlace},
};
use postroad_cluster::workload::container::{ContainerKind, PinnedImage};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Tool, drift, project, replica, running, services, shell, start::startable};
use crate::workload::docker::{
    definition::{
        contents::{Contents, Project},
        privileges, service_with_port,
        tests::{Replica, lines, set},
        without_start_first,
    },
    obstacles::{Findings as _, lines::Lines},
};

const RECORDING: &str = include_str!("../../../../../tests/cases/containers/compose-5.5.json");

const FILE: &str = "services:\n  web:\n    image: shop/web:1\n    volumes:\n      - data:/data\n";

fn recorded() -> Value {
    serde_json::from_str(&RECORDING.replace("$$", "$")).unwrap()
}

fn read(changes: &[(&str, Value)]) -> (Description, Project) {
    let mut model = recorded()["model"].take();
    let directory = TempDir::new().unwrap();
    let key = directory.path().join("key.txt");
    fs::write(&key, "sesame").unwrap();
    fs::set_permissions(&key, fs::Permissions::from_mode(0o640)).unwrap();
    set(&mut model, "/secrets/key/file", json!(key));
    for (path, value) in changes {
        set(&mut model, path, value.clone());
    }
    let mut found = Description::default();
    let lines = Lines(vec![("compose.yaml".to_owned(), FILE.to_owned())]);
    let project = project::read(&mut found, &model, &lines, &json!({ "TOKEN": "abc" }));
    (found.define(&Contents::Project(project.clone())), project)
}

// A file-based secret is not a mount, because the definition contains its value.
#[test]
fn project_includes_its_secrets_and_configs() {
    let (found, project) = read(&[]);
    assert_eq!(privileges(found.definition.as_ref().unwrap()), Ok(Vec::new()));
    let with_port = |port| service_with_port(found.definition.as_ref().unwrap(), port);
    assert_eq!((with_port(8080).as_deref(), with_port(8082)), (Some("web"), None));
    let files = project.files.iter().map(|file| {
        let content = String::from_utf8(BASE64.decode(file.content.as_bytes()).unwrap()).unwrap();
        format!("{} {} {:o} {content}", file.service, file.target, file.mode)
    });
    let expected = ["web /run/secrets/key 640 sesame", "web /etc/tok 444 abc", "web /motd 444 hello $USER"];
    assert_eq!(files.collect::<Vec<_>>(), expected);
    let moved = [("/name", json!("other")), ("/networks/default/name", json!("other_default"))];
    assert_eq!(read(&moved).0.definition, found.definition, "the directory and project name must not matter");
    let (updated, _) = read(&[("/services/web/image", Value::Null)]);
    assert_eq!((updated.images["web"].reference.as_str(), updated.definition), ("shop-web", found.definition));
}

// AV-15
#[test]
fn start_first_is_kept_and_does_not_force_container_recreation() {
    let key = [("/services/cache/deploy", json!({ "update_config": { "order": "start-first" } }))];
    let (found, _) = read(&key);
    assert_eq!(found.warnings, read(&[]).0.warnings);
    let definition = found.definition.unwrap();
    let (without, named) = without_start_first(&definition).unwrap();
    assert_eq!(named, ["cache"]);
    let cache = |definition| {
        let mut replica = Replica::new(ContainerKind::Compose, &[]);
        let images = found.images.keys().map(|service| (service.clone(), PinnedImage::default()));
        replica.plan.program.containers.as_mut().unwrap().images = images.collect();
        replica.plan.definition = Some(definition);
        services::services(&replica.plan).unwrap().into_iter().find(|service| service.name == "cache").unwrap()
    };
    let requested = cache(definition);
    let ignored = cache(without);
    assert!(requested.starts_first && !ignored.starts_first);
    assert_eq!([requested.settings, requested.work], [ignored.settings, ignored.work]);
}

// Each obstacle has a stable code, and names the line to change.
#[test]
fn unsupported_service_setting_is_reported_with_its_line() {
    let image = json!([{ "type": "tmpfs", "target": "/a" }, { "type": "image", "source": "a", "target": "/data" }]);
    let recursive = json!([{ "type": "bind", "source": "/a", "target": "/a", "bind": { "recursive": "disabled" } }]);
    for (key, value, code, words) in [
        ("volumes", image, "COMPOSE_UNSUPPORTED", "Change it in services.web.volumes (compose.yaml:4)"),
        ("volumes", recursive, "COMPOSE_UNSUPPORTED", "the mount at /a uses recursive"),
        ("volumes_from", json!(["container:db"]), "AVAILABILITY_NEEDS_CONTAINER", "volumes_from (compose.yaml:2)"),
        ("use_api_socket", json!(true), "AVAILABILITY_HAS_MOUNTS", "the engine's socket"),
        ("pid", json!("container:db"), "AVAILABILITY_NEEDS_CONTAINER", "services.web.pid"),
        ("security_opt", json!(["seccomp=./a.json"]), "COMPOSE_UNSUPPORTED", "services.web.security_opt"),
        ("network_mode", json!("container:vpn"), "AVAILABILITY_NEEDS_CONTAINER", "services.web.network_mode"),
        ("external_links", json!(["db"]), "AVAILABILITY_NEEDS_CONTAINER", "--link"),
        ("post_start", json!([{}]), "COMPOSE_UNSUPPORTED", "services.web.post_start"),
        ("scale", json!(63), "AVAILABILITY_TOO_LARGE", "more than 64 containers"),
        ("secrets", json!([{ "source": "tok", "uid": "www" }]), "COMPOSE_INVALID", "its uid is not a number"),
    ] {
        let (found, _) = read(&[(&format!("/services/web/{key}"), value)]);
        let message = lines(&found.obstacles);
        assert!(message.starts_with(code) && message.contains(words), "{key}: {message}");
        assert_eq!((found.obstacles.len(), found.definition), (1, None), "{key}: {message}");
    }
    let (unset, _) = read(&[("/secrets/tok/environment", json!("OTHER"))]);
    assert!(lines(&unset.obstacles).contains("the variable OTHER is not set"), "{unset:?}");
    let (large, _) = read(&[("/configs/motd/content", json!("a".repeat(1 << 20)))]);
    assert!(lines(&large.obstacles).starts_with("AVAILABILITY_TOO_LARGE"), "{large:?}");
}

#[test]
fn replica_project_is_fenced_and_has_no_fixed_names() {
    let fixed = [("/networks/default/ipam", json!({ "config": [{ "subnet": "10.5.0.0/24" }] }))];
    let project = read(&[]).1;
    let mut replica = Replica::new(ContainerKind::Compose, &["cache", "migrate", "web"]);
    let model = replica::model(&project, &replica.setup()).unwrap();
    let labels = json!({ "postroad.owner": "owner", "postroad.workload": "shop", "postroad.epoch": "7" });
    let mount = |source: &str, target: &str| {
        let bind = json!({ "create_host_path": false });
        json!({ "type": "bind", "source": source, "target": target, "read_only": true, "bind": bind })
    };
    let file = |number: usize| format!("/gate/files/{}", replica::file_name(&project.files[number]));
    let mut expected = json!({
        "image": "pinned/web", "init": true, "restart": "no", "cgroup_parent": "/fence", "labels": labels,
        "environment": { "PASSWORD": "hu$$h", "PRICE": "$$5", "TOKEN": "abc", "POSTROAD_EPOCH": "7" },
        "depends_on": project.services["web"]["depends_on"],
        "extra_hosts": ["db:127.77.0.9"],
        "networks": { "back": { "aliases": ["shop-web"] }, "default": { "aliases": ["shop-web"] } },
        "volumes": [
            mount("/gate/secrets", "/.postroad/secrets"),
            mount(&file(0), "/run/secrets/key"),
            mount(&file(1), "/etc/tok"),
            mount(&file(2), "/motd"),
        ],
    });
    expected["labels"]["postroad.one-off"] = json!("false");
    expected["labels"]["postroad.restart"] = json!("always");
    assert_eq!(model["services"]["web"], expected);
    assert_eq!(model["services"]["cache"]["volumes"], json!([mount("/gate/secrets", "/.postroad/secrets")]));
    assert_eq!(model["services"]["migrate"]["labels"]["postroad.one-off"], "true");
    assert_eq!(
        model["networks"],
        json!({ "back": { "name": "back", "external": true }, "default": { "labels": labels } })
    );

    replica.plan.has_original = true;
    replica.gate = None;
    let project = read(&fixed).1;
    let trial = replica::model(&project, &replica.setup()).unwrap();
    assert_eq!(trial["services"]["web"]["ports"][0]["published"], "8082");
    assert_eq!(trial["services"]["web"]["volumes"], Value::Null);
    assert_eq!(trial["networks"]["default"]["name"], "shop_default", "a subnet must be unique on a host");
    assert_eq!(project.networks["shop_default"].as_ref().unwrap().ranges, [json!({ "Subnet": "10.5.0.0/24" })]);
    assert_eq!(project.networks["back"], None);
}

fn secret(service: Option<&str>, place: SecretPlace, value: &str) -> ReplicaSecret {
    ReplicaSecret { place, value: value.into(), service: service.map(str::to_owned) }
}

#[test]
fn service_scoped_secret_is_not_exposed_to_other_services() {
    let project = read(&[]).1;
    let mut replica = Replica::new(ContainerKind::Compose, &["cache", "migrate", "web"]);
    replica.plan.secrets = vec![
        secret(None, SecretPlace::File("shared".to_owned()), "all"),
        secret(Some("cache"), SecretPlace::File("own".to_owned()), "mine"),
        secret(Some("web"), SecretPlace::Variable("KEY".to_owned()), "sesame"),
    ];
    let model = replica::model(&project, &replica.setup()).unwrap();
    for (service, variable, targets) in [
        ("cache", Value::Null, &["/run/postroad/secrets/shared", "/run/postroad/secrets/own"][..]),
        ("migrate", Value::Null, &["/run/postroad/secrets"]),
        ("web", json!("sesame"), &["/run/postroad/secrets", "/run/secrets/key", "/etc/tok", "/motd"]),
    ] {
        let found = &model["services"][service];
        let mounted: Vec<&Value> = found["volumes"].as_array().unwrap().iter().map(|mount| &mount["target"]).collect();
        assert_eq!(json!(mounted), json!(targets), "{service}");
        assert_eq!(found["environment"]["KEY"], variable, "{service}");
    }
}

#[test]
fn service_scoped_secret_does_not_change_other_services_digests() {
    let names = ["cache", "migrate", "web"];
    let mut plan = Replica::new(ContainerKind::Compose, &names).plan;
    plan.definition = Contents::Project(read(&[]).1).encode();
    let images = names.map(|name| (name.to_owned(), PinnedImage::default()));
    plan.program.containers.as_mut().unwrap().images = images.into();
    let mut before = services::services(&plan).unwrap();
    for (place, value) in [
        (SecretPlace::Variable("KEY".to_owned()), "one"),
        (SecretPlace::Variable("KEY".to_owned()), "two"),
        (SecretPlace::File("key".to_owned()), "one"),
        (SecretPlace::File("key".to_owned()), "two"),
    ] {
        plan.secrets = vec![secret(Some("web"), place, value)];
        let after = services::services(&plan).unwrap();
        let changed = after.iter().filter(|service| !before.contains(service)).map(|service| service.name.as_str());
        assert_eq!(changed.collect::<Vec<_>>(), ["web"], "{:?}", plan.secrets);
        before = after;
    }
}

#[test]
fn a_network_keeps_its_name_in_an_update_from_another_directory() {
    let mut project = read(&[("/networks/default/ipam", json!({ "config": [{ "subnet": "10.5.0.0/24" }] }))]).1;
    project.origin.project = "first".to_owned();
    super::origin::keep_network_names(&mut project, "shop");
    assert_eq!(project.network_names.values().collect::<Vec<_>>(), ["back", "first_default"]);
    assert_eq!(project.networks.keys().collect::<Vec<_>>(), ["back", "first_default"]);
}

#[test]
fn closed_gate_is_not_recreated() {
    let directory = TempDir::new().unwrap();
    let mut project = read(&[]).1;
    project.files.truncate(1);
    let path = directory.path().join("gate");
    let gate = Gate { directory: path.display().to_string(), ..Gate::default() };
    assert!(replica::fill_gate(&project.files, &gate).is_err() && !path.exists());
    fs::create_dir(&path).unwrap();
    for _ in 0..2 {
        replica::fill_gate(&project.files, &gate).unwrap();
        assert_eq!(
            fs::read_to_string(path.join("files").join(replica::file_name(&project.files[0]))).unwrap(),
            "sesame"
        );
    }
}

#[test]
fn drift_is_reported_by_key() {
    let keys = |changes: &[(&str, Value)]| {
        let mut all = recorded();
        for (key, value) in changes {
            set(&mut all["model"]["services"]["web"], &format!("/{}", key.replace('.', "/")), value.clone());
        }
        drift::keys(&all["model"], "web", &all["container"], &all["image"])
    };
    assert_eq!(keys(&[]), [""; 0]);
    assert_eq!(keys(&[("environment.COLOR", json!("red")), ("environment.UNSET", Value::Null)]), [""; 0]);
    for (key, value) in [
        ("environment.TOKEN", json!("other")),
        ("environment.NEW", json!("")),
        ("labels.team", json!("shop")),
        ("image", json!("shop/web:2")),
        ("command", json!(["sh"])),
        ("user", json!("nobody")),
        ("healthcheck", json!({ "test": ["CMD", "false"] })),
        ("read_only", json!(true)),
        ("cap_add", json!(["NET_ADMIN"])),
        ("networks", json!({ "default": null })),
        ("ports", json!([{ "target": 8080, "published": "80" }])),
    ] {
        assert_eq!(keys(&[(key, value)]), [key]);
    }
    assert_eq!(keys(&[("environment", json!({ "TOKEN": "abc", "PRICE": "$5" }))]), ["environment.PASSWORD"]);
}

#[test]
fn a_service_starts_once_and_after_its_dependencies() {
    use ContainerState::Created;
    let project = read(&[]).1;
    let running = || ContainerState::Running { pid: 9 };
    let exited = |status| ContainerState::Exited { status, is_out_of_memory: false };
    for (cache, is_healthy, migrate, web, expected) in [
        (Created, None, Created, Created, "cache migrate"),
        (running(), None, exited(0), Created, ""),
        (running(), Some(true), running(), Created, ""),
        (running(), Some(true), exited(0), Created, "web"),
        (running(), Some(true), exited(0), running(), ""),
        (running(), Some(false), exited(0), Created, "the service cache is unhealthy, so web cannot start"),
        (running(), None, exited(3), Created, "the service migrate has exited with status 3, so web cannot start"),
    ] {
        let health = Some(ContainerHealth { is_healthy, ..ContainerHealth::default() });
        let containers = [("cache", cache), ("migrate", migrate), ("web", web)].map(|(service, state)| Container {
            service: service.to_owned(),
            state,
            health: health.clone(),
            ..Container::default()
        });
        let names =
            |due: Vec<&Container>| due.iter().map(|container| container.service.as_str()).collect::<Vec<_>>().join(" ");
        assert_eq!(startable(&project, &containers).map_or_else(|reason| reason, names), expected);
    }
}

#[tokio::test]
async fn reports_missing_compose_tool() {
    let directory = TempDir::new().unwrap();
    let tool = Tool::new(Some(directory.path().join("docker-compose")));
    let (found, _) = tool.read_project(&[directory.path().join("compose.yaml")], &Origin::default()).await;
    let message = lines(&found.obstacles);
    assert!(message.starts_with("COMPOSE_MISSING: could not run") && message.contains("Install"), "{message}");
}

/// The keys of the Compose specification as of Compose 5.5, and how each is handled:
///
/// - `kept`: stored in the definition
/// - `followed`: handled in another way, or irrelevant to a running container
/// - `warned`: produces a warning
/// - `refused`: rejected
const KEYS: [(&str, &str, &str); 19] = [
    ("", "followed", "version include x-own"),
    ("", "refused", "models newer"),
    (
        "/services/cache",
        "kept",
        "annotations blkio_config cap_add cap_drop cgroup command cpu_count cpu_percent cpu_shares cpu_quota cpu_period \
         cpu_rt_period cpu_rt_runtime cpus cpuset depends_on device_cgroup_rules devices dns dns_opt dns_search \
         domainname entrypoint environment expose extra_hosts gpus group_add healthcheck hostname init ipc labels links \
         logging mem_limit mem_reservation mem_swappiness memswap_limit network_mode networks oom_kill_disable \
         oom_score_adj pid pids_limit ports privileged read_only runtime scale security_opt shm_size sysctls stdin_open \
         stop_grace_period stop_signal storage_opt tmpfs tty ulimits user uts userns_mode working_dir",
    ),
    (
        "/services/cache",
        "followed",
        "develop attach build configs container_name env_file label_file extends image isolation profiles pull_policy \
         pull_refresh_after restart secrets volumes volumes_from x-own",
    ),
    ("/services/cache", "warned", "cgroup_parent mac_address platform pre_stop"),
    (
        "/services/cache",
        "refused",
        "credential_spec provider external_links models pre_start post_start use_api_socket newer",
    ),
    ("/services/cache/deploy", "kept", "replicas resources"),
    ("/services/cache/deploy", "followed", "restart_policy"),
    ("/services/cache/deploy", "warned", "mode endpoint_mode labels rollback_config update_config placement"),
    ("/services/cache/deploy", "refused", "newer"),
    ("/networks/default", "followed", "name driver_opts ipam internal enable_ipv4 enable_ipv6 attachable labels"),
    ("/networks/default", "warned", "driver external"),
    ("/networks/default", "refused", "newer"),
    ("/volumes/data", "followed", "name driver driver_opts external labels"),
    ("/volumes/data", "refused", "newer"),
    ("/secrets/key", "followed", "name environment labels"),
    ("/secrets/key", "refused", "driver driver_opts template_driver newer"),
    ("/configs/motd", "followed", "name content labels"),
    ("/configs/motd", "refused", "template_driver external newer"),
];

#[test]
fn every_compose_spec_key_is_supported_or_reported() {
    let usual = read(&[]).0.warnings;
    for (section, expected, keys) in KEYS {
        for key in keys.split_whitespace() {
            let value = match key {
                "environment" | "labels" | "sysctls" => json!({ "a": "b" }),
                "external_links" => json!(["a"]),
                "volumes" => json!([{ "type": "bind", "source": "/a", "target": "/a" }]),
                "networks" => json!({ "default": {} }),
                _ => json!("a"),
            };
            let (found, project) = read(&[(&format!("{section}/{key}"), value)]);
            let stored = json!({ "services": project.services });
            let outcome = if !found.obstacles.is_empty() {
                "refused"
            } else if found.warnings != usual && key != "ports" {
                "warned"
            } else if stored.pointer(&format!("{section}/{key}")).is_some() {
                "kept"
            } else {
                "followed"
            };
            assert_eq!(outcome, expected, "{section}/{key}: {}", lines(&[found.obstacles, found.warnings].concat()));
        }
    }
}

#[test]
fn a_restart_policy_becomes_a_label() {
    for (restart, deploy, expected) in [
        (Value::Null, Value::Null, Value::Null),
        (json!("no"), Value::Null, json!("no")),
        (json!("unless-stopped"), json!({ "delay": "1s" }), json!("unless-stopped")),
        (json!("on-failure:3"), Value::Null, json!("on-failure:3")),
        (json!("on-failure:0"), Value::Null, json!("on-failure")),
        (Value::Null, json!({ "condition": "any", "max_attempts": 2 }), json!("always")),
        (Value::Null, json!({ "condition": "on-failure", "max_attempts": 2 }), json!("on-failure:2")),
        (json!("always"), json!({ "condition": "none" }), json!("no")),
    ] {
        let (_, project) = read(&[("/services/web/restart", restart), ("/services/web/deploy/restart_policy", deploy)]);
        assert_eq!(project.services["web"]["labels"]["postroad.restart"], expected);
    }
}

#[test]
fn the_stop_timeout_covers_the_longest_chain_of_dependencies() {
    let chain = || ("/services/cache/depends_on", json!({ "migrate": {} }));
    for (changes, expected) in [
        (vec![], Some(20)),
        (vec![chain()], Some(21)),
        (vec![chain(), ("/services/migrate/stop_grace_period", json!("1m0s"))], Some(71)),
        (vec![("/services/web/depends_on", Value::Null)], None),
    ] {
        assert_eq!(read(&changes).0.stop_timeout_seconds, expected, "{changes:?}");
    }
}

#[test]
fn successfully_exited_service_is_adopted_as_a_one_off() {
    for (service, restart, status, expected) in [
        ("job", json!("no"), 0, (true, 0)),
        ("job", json!("on-failure:2"), 0, (true, 0)),
        ("job", Value::Null, 0, (true, 1)),
        ("job", json!("no"), 1, (false, 0)),
        ("job", json!("unless-stopped"), 0, (false, 0)),
        ("cache", Value::Null, 0, (false, 0)),
    ] {
        let mut model = recorded()["model"].take();
        let mut found = Description::default();
        model["services"][service]["restart"] = restart;
        let container = json!({
            "Config": { "Labels": { "com.docker.compose.service": service } },
            "State": { "Status": "exited", "ExitCode": status },
        });
        let member = running::Member { container, image: Value::Null, changes: None };
        running::mark_finished(&mut found, &mut model, &[member]);
        assert_eq!(
            (project::is_one_off(&model, service), found.warnings.len()),
            expected,
            "{}",
            model["services"][service]
        );
    }
}

#[test]
fn docker_cli_proxy_settings_are_kept_and_override_no_variables() {
    let mut model = json!({ "services": { "web": { "environment": { "HTTP_PROXY": "own" } } } });
    let mut adopted = model.clone();
    shell::add_proxies(&mut model, &json!({ "httpProxy": "http://proxy", "noProxy": "" }));
    assert_eq!(model["services"]["web"]["environment"], json!({ "HTTP_PROXY": "own", "http_proxy": "http://proxy" }));
    let container = json!({ "Config": { "Env": ["HTTP_PROXY=a", "http_proxy=http://proxy", "no_proxy=b", "A=1"] } });
    shell::keep_proxies(&mut adopted, "web", &container, &json!({ "Env": ["no_proxy=b"] }));
    assert_eq!(adopted, model);
}

#[test]
fn paths_are_made_relative_to_the_project_directory() {
    let found = ["/srv/shop", "/srv/shop/a/b", "/srv/shopping", "/a"].map(|path| shell::relative("/srv/shop", path));
    assert_eq!(found, [".", "./a/b", "../shopping", "../../a"]);
}

#[test]
fn drops_optional_dependency_on_a_disabled_service() {
    let need = json!({ "condition": "service_completed_successfully", "required": false });
    assert_eq!(read(&[("/services/web/depends_on/import", need)]).1, read(&[]).1);
}
