//! Tests definitions, findings and requests against recorded responses from real engines. Both recordings describe
//! this container:
//!
//! ```text
//! docker run -d --name web --init --restart always -e COLOR=blue -e PASSWORD=hush -p 8081:8080 --network back \
//!     --network-alias www --tmpfs /scratch -l team=shop -m 64m shop/web:1
//! ```

use std::collections::BTreeMap;

use postroad_actors::ports::{
    engine::{ContainerPlan, Definition, EngineInfo, Gate, Obstacle, ReplicaId},
    original::Description,
    replica::{ReplicaSecret, SecretPlace},
};
use postroad_cluster::workload::{
    container::{
        ContainerKind, ContainerSpec,
        mount::{HostUse, Mount},
    },
    lease::Epoch,
    record::{Limits, ProgramSpec},
    settings::ProcessSignal,
};
use serde_json::{Value, json};

use super::{
    clone::Inspected,
    contents::{Cloned, Contents},
    create::check,
    host_uses,
    original::describe_container,
    privileges, request,
    setup::Setup,
};
use crate::workload::docker::names::Names;

const OLD: &str = include_str!("../../../../../tests/cases/containers/docker-20.10.json");
const NEW: &str = include_str!("../../../../../tests/cases/containers/docker-28.json");

/// The data that a [`Setup`] borrows.
pub(crate) struct Replica {
    pub(crate) plan: ContainerPlan,
    pub(crate) gate: Option<Gate>,
    images: BTreeMap<String, String>,
    info: EngineInfo,
}

impl Replica {
    pub(crate) fn new(kind: ContainerKind, services: &[&str]) -> Self {
        let containers = Some(ContainerSpec { kind, ..ContainerSpec::default() });
        Self {
            plan: ContainerPlan {
                workload: "shop".parse().unwrap(),
                program: ProgramSpec { containers, ..ProgramSpec::default() },
                definition: None,
                secrets: Vec::new(),
                hosts: vec![("db".parse().unwrap(), [127, 77, 0, 9].into())],
                aliases: Vec::new(),
                neighbors: Vec::new(),
                has_original: false,
                original: None,
                data: postroad_actors::ports::engine::DataSetup::default(),
            },
            gate: Some(Gate { directory: "/gate".to_owned(), cgroup_parent: "/fence".to_owned(), ..Gate::default() }),
            images: services.iter().map(|service| ((*service).to_owned(), format!("pinned/{service}"))).collect(),
            info: EngineInfo::default(),
        }
    }

    pub(crate) fn setup(&self) -> Setup<'_> {
        let names = Names::new("owner".to_owned());
        let epoch = Epoch(7);
        let replica = ReplicaId { workload: self.plan.workload.clone(), epoch };
        let name = names.replica(&replica);
        let labels = names.labels(&replica);
        let gate = self.gate.as_ref();
        Setup {
            name,
            labels,
            epoch,
            gate,
            plan: &self.plan,
            images: &self.images,
            unpacked: "/unpacked".as_ref(),
            info: &self.info,
        }
    }
}

/// Sets the value at a path such as `/HostConfig/Init`.
pub(crate) fn set(value: &mut Value, path: &str, new: Value) {
    *path.split('/').skip(1).fold(value, |value, key| &mut value[key]) = new;
}

/// Formats findings, one per line.
pub(crate) fn lines(findings: &[Obstacle]) -> String {
    findings
        .iter()
        .map(|finding| format!("{}: {}. {}", finding.code, finding.message, finding.hint))
        .collect::<Vec<_>>()
        .join("\n")
}

fn recorded(recording: &str, changes: &[(&str, Value)]) -> Inspected {
    let mut all: Value = serde_json::from_str(recording).unwrap();
    for (path, value) in changes {
        set(&mut all, path, value.clone());
    }
    let networks = all["networks"].as_array().unwrap().clone();
    let [container, image, engine] = ["container", "image", "engine"].map(|key| all[key].take());
    Inspected { container, image, networks, engine, is_podman: false, has_fixed_restart_policy: false }
}

fn described(path: &str, value: Value) -> Description {
    describe_container(&recorded(NEW, &[(&format!("/container{path}"), value)]), Some(&Value::Null))
}

#[test]
fn clone_keeps_operator_settings_and_is_identical_across_engines() {
    let [old, new] = [OLD, NEW].map(|recording| recorded(recording, &[]).cloned());
    let expected = json!({
        "config": { "Labels": { "team": "shop" } },
        "environment": { "COLOR": "blue", "PASSWORD": "hush" },
        "host": {
            "Init": true,
            "Memory": 64 << 20,
            "MemorySwap": 128 << 20,
            "PortBindings": { "8080/tcp": [{ "HostIp": "", "HostPort": "8081" }] },
            "Tmpfs": { "/scratch": "" },
        },
        "endpoints": [["back", ["web", "www"]]],
        "networks": { "back": { "is_internal": false, "has_ipv6": false, "options": {}, "ranges": [] } },
    });
    assert_eq!(json!(old), expected);
    let [old, new] = [old, new].map(Contents::Container);
    assert_eq!(old.encode(), new.encode());
    assert_eq!(Contents::decode(&new.encode().unwrap()), Ok(new));
}

#[test]
fn settings_that_look_like_defaults_are_kept() {
    let clone = |changes: &[(&str, Value)]| json!(recorded(NEW, changes).cloned());
    let own = clone(&[("/container/Config/Entrypoint", json!(["/init"]))]);
    assert_eq!(own["config"]["Cmd"][0], "httpd", "an entrypoint would hide the image's command");
    assert_eq!(clone(&[("/image/Entrypoint", json!(["/init"]))])["config"]["Entrypoint"], json!([""]));
    let check = clone(&[("/container/Config/Healthcheck/Retries", json!(9))]);
    assert_eq!(check["config"]["Healthcheck"], json!({ "Retries": 9 }));
    assert_eq!(clone(&[("/container/Config/Hostname", json!("shop"))])["config"]["Hostname"], "shop");
    for (key, value) in [("MemorySwappiness", json!(0)), ("MaskedPaths", json!([])), ("CgroupnsMode", json!("private"))]
    {
        assert_eq!(clone(&[(&format!("/container/HostConfig/{key}"), value.clone())])["host"][key], value);
    }
    let two = clone(&[("/container/NetworkSettings/Networks/admin", json!({}))]);
    assert_eq!(two["endpoints"], json!([["back", ["web", "www"]], ["admin", ["web"]]]));
}

#[test]
fn drops_podman_defaults() {
    let podman_settings = [
        ("/container/Config/Env", json!(["TERM=xterm", "container=podman", "COLOR=blue", "HOSTNAME=ba96e0d072ad"])),
        ("/container/Config/StopSignal", json!("15")),
        ("/container/HostConfig", json!({ "MemorySwappiness": 0, "PidMode": "private", "ShmSize": 65_536_000 })),
        ("/container/HostConfig/Ulimits", json!([{ "Name": "RLIMIT_NOFILE", "Hard": 9 }])),
    ];
    let cloned = json!(Inspected { is_podman: true, ..recorded(NEW, &podman_settings) }.cloned());
    assert_eq!(cloned["environment"], json!({ "COLOR": "blue" }));
    assert_eq!(cloned["config"], json!({ "Labels": { "team": "shop" } }));
    assert_eq!(cloned["host"], json!({ "Ulimits": [{ "Name": "nofile", "Hard": 9 }] }));
}

// Each obstacle has a stable code, and names the flag to change.
#[test]
fn rejects_settings_that_cannot_be_cloned() {
    for (path, value, code, words) in [
        ("/Mounts", json!([{ "Type": "image", "Destination": "/a" }]), "HAS_MOUNTS", "of type image at /a"),
        ("/HostConfig/AutoRemove", json!(true), "AUTO_REMOVE", "without --rm"),
        ("/HostConfig/Links", json!(["/db:/web/db"]), "NEEDS_CONTAINER", "--link"),
        ("/NetworkSettings/Networks/back/Links", json!(["db:db"]), "NEEDS_CONTAINER", "--link"),
        ("/HostConfig/NetworkMode", json!("container:vpn"), "NEEDS_CONTAINER", "without --network container:vpn"),
        ("/HostConfig/PidMode", json!("container:db"), "NEEDS_CONTAINER", "without --pid container:db"),
        ("/State/Status", json!("paused"), "NOT_RUNNING", "docker unpause web"),
        ("/State/Status", json!("stopped"), "NOT_RUNNING", "docker start web"),
        ("/Config/Labels/com.docker.swarm.task.id", json!("x"), "ALREADY_MANAGED", "Swarm"),
        ("/Config/Labels/postroad.owner", json!("x"), "ALREADY_MANAGED", "postroad workload list"),
    ] {
        let found = described(path, value);
        let message = lines(&found.obstacles);
        assert!(message.starts_with(&format!("AVAILABILITY_{code}: ")) && message.contains(words), "{path}: {message}");
        assert_eq!((found.obstacles.len(), found.definition), (1, None), "{path}: {message}");
    }
    let memory = described("/Mounts", json!([{ "Type": "tmpfs", "Destination": "/a" }]));
    assert!(memory.definition.is_some(), "{memory:?}");
    let podman =
        describe_container(&Inspected { is_podman: true, has_fixed_restart_policy: true, ..recorded(NEW, &[]) }, None);
    assert!(lines(&podman.obstacles).starts_with("AVAILABILITY_RESTART_POLICY: web has --restart always"));
}

// Published ports are a warning.
// AV-4, with `every_obstacle_has_a_code` and `a_running_project_is_compared_with_its_files`.
#[test]
fn warns_about_what_a_clone_will_not_have() {
    let changed = ["/app", "/app-2", "/app/a", "/run", "/run/a.pid", "/sbin", "/sbin/docker-init", "/scratch"];
    let changes: Value = changed.iter().map(|path| json!({ "Path": path, "Kind": 1 })).collect();
    let found = describe_container(&recorded(OLD, &[("/container/Config/StopTimeout", json!(90))]), Some(&changes));
    let message = lines(&found.warnings);
    for expected in [
        "AVAILABILITY_HOST_PORTS_NOT_REPLICATED: web publishes ports (8080)",
        "AVAILABILITY_STOP_TIMEOUT: web has 90 s",
        "AVAILABILITY_FILES_NOT_REPLICATED: web has modified /app/a, /app-2, and its",
        "AVAILABILITY_NETWORK_NOT_REPLICATED: web shares the network back with shop-web,",
    ] {
        assert!(message.contains(expected), "{expected} is not in:\n{message}");
    }
    assert_eq!((found.warnings.len(), found.stop_timeout_seconds), (4, Some(90)));
    assert_eq!(
        (found.containers[0].restart_policy.as_str(), found.images[""].reference.as_str()),
        ("always", "shop/web:1")
    );
    assert!(found.definition.is_some() && !format!("{found:?}").contains("hush"));
}

#[test]
fn warns_about_a_mac_address_only_if_the_operator_chose_it() {
    let warning = "AVAILABILITY_SETTING_NOT_REPLICATED: web was started with --mac-address";
    for recording in [OLD, NEW] {
        for (address, is_warned) in [(json!("02:00:00:00:00:07"), true), (json!(""), false), (Value::Null, false)] {
            let inspected = recorded(recording, &[("/container/Config/MacAddress", address)]);
            let message = lines(&describe_container(&inspected, Some(&Value::Null)).warnings);
            assert_eq!(message.contains(warning), is_warned, "{message}");
        }
    }
}

// AV-52: a request includes the epoch and the fence, and the workload's settings override the definition's.
#[test]
fn av52_create_request_includes_epoch_and_fencing() {
    let cloned = recorded(NEW, &[]).cloned();
    let mut replica = Replica::new(ContainerKind::Container, &[""]);
    let program = &mut replica.plan.program;
    program.command = vec!["serve".to_owned()];
    program.environment.insert("COLOR".to_owned(), "green".to_owned());
    program.limits = Limits { memory_bytes: Some(1 << 30), cpu_percent: Some(50), tasks: Some(9) };
    program.settings.group = Some("www".to_owned());
    program.settings.stop_signal = Some(ProcessSignal::Quit);
    let secret = |place| ReplicaSecret { place, value: b"new".to_vec(), service: None };
    replica.plan.secrets =
        [SecretPlace::Variable("PASSWORD".to_owned()), SecretPlace::File("key".to_owned())].map(secret).into();
    let expected = json!({
        "Image": "pinned/",
        "Cmd": ["serve"],
        "Env": ["COLOR=green", "CREDENTIALS_DIRECTORY=/run/postroad/secrets", "PASSWORD=new", "POSTROAD_EPOCH=7"],
        "User": "app:www",
        "StopSignal": "SIGQUIT",
        "Labels": {
            "team": "shop", "postroad.owner": "owner", "postroad.workload": "shop", "postroad.epoch": "7",
            "postroad.one-off": "", "com.docker.compose.project": "", "com.docker.compose.service": "",
        },
        "NetworkingConfig": { "EndpointsConfig": { "back": { "Aliases": ["web", "www"] } } },
        "HostConfig": {
            "Init": true, "Tmpfs": { "/scratch": "" }, "NetworkMode": "back", "ExtraHosts": ["db:127.77.0.9"],
            "Memory": 1 << 30, "MemorySwap": 1 << 30, "CpuPeriod": 100_000, "CpuQuota": 50_000, "PidsLimit": 9,
            "RestartPolicy": { "Name": "no" }, "CgroupParent": "/fence",
            "Mounts": [{ "Type": "bind", "Source": "/gate", "Target": "/run/postroad", "ReadOnly": true }],
        },
    });
    assert_eq!(request::container(&cloned, &replica.setup(), "app:app"), Ok(expected));
}

#[test]
fn gate_is_mounted_under_run_only_for_secret_files_and_a_writable_run() {
    for (has_secret_file, target, is_read_only, expected) in [
        (false, "/data", false, "/.postroad"),
        (false, "/var/run", true, "/.postroad"),
        (true, "/data", true, "/run/postroad"),
        (true, "/var/run", false, "/run/postroad"),
        (true, "/var/run", true, "/.postroad"),
        (true, "/run", true, "/.postroad"),
    ] {
        let mut replica = Replica::new(ContainerKind::Container, &[""]);
        let mount = Mount { target: target.to_owned(), is_read_only, ..Mount::default() };
        replica.plan.program.containers.as_mut().unwrap().mounts = vec![mount];
        if has_secret_file {
            let place = SecretPlace::File("key".to_owned());
            replica.plan.secrets.push(ReplicaSecret { place, value: Vec::new(), service: None });
        }
        let setup = replica.setup();
        let created = request::container(&Cloned::default(), &setup, "").unwrap();
        let gate = created["HostConfig"]["Mounts"].as_array().unwrap().last().unwrap();
        assert_eq!(gate["Target"], expected, "{target}");
        assert_eq!(check(&created, &setup), Ok(()));
        let directory = setup.environment("").unwrap().remove("CREDENTIALS_DIRECTORY");
        assert_eq!(directory, has_secret_file.then(|| format!("{expected}/secrets")), "{target}");
    }
}

// AV-17: ports are published only on the host where the container was adopted.
#[test]
fn only_a_clone_that_replaces_the_original_publishes_ports() {
    let cloned = recorded(NEW, &[]).cloned();
    for (kind, has_original, expected) in [
        (ContainerKind::Container, true, true),
        (ContainerKind::Container, false, false),
        (ContainerKind::Deployment, true, false),
    ] {
        let mut replica = Replica::new(kind, &[""]);
        replica.plan.has_original = has_original;
        let request = request::container(&cloned, &replica.setup(), "").unwrap();
        let published = [&request["HostConfig"]["PortBindings"]["8080/tcp"], &request["ExposedPorts"]["8080/tcp"]];
        assert_eq!(published.map(|port| !port.is_null()), [expected; 2], "{kind:?}");
    }
}

#[test]
fn a_created_container_is_compared_with_its_request() {
    let old = recorded(OLD, &[]).container;
    let replica = Replica::new(ContainerKind::Container, &[""]);
    let request = json!({
        "Healthcheck": { "Interval": 1, "StartInterval": 1 },
        "HostConfig": { "Init": true, "Annotations": { "a": "b" } },
    });
    assert_eq!(request::ignored(&request, &old), ["Annotations", "StartInterval"]);
    assert!(check(&old, &replica.setup()).unwrap_err().message.contains("that fencing requires"));
    let mut created = request::container(&Cloned::default(), &replica.setup(), "").unwrap();
    assert_eq!(check(&created, &replica.setup()), Ok(()));
    for (key, value) in
        [("Type", json!("tmpfs")), ("Source", json!("/gate-2")), ("BindOptions", json!({ "CreateMountpoint": true }))]
    {
        let mut open = created.clone();
        open["HostConfig"]["Mounts"][0][key] = value;
        assert!(check(&open, &replica.setup()).is_err(), "{key}");
    }
    created["Mounts"] = json!([{ "Type": "volume", "Destination": "/data" }]);
    assert!(
        check(&created, &replica.setup()).unwrap_err().message.contains("/data, which is not recorded in the workload")
    );
}

#[test]
fn revalidates_definition_from_another_host() {
    let privileges_of =
        |contents: Value| privileges(&serde_json::from_value::<Contents>(contents).unwrap().encode().unwrap());
    let host = |host: Value| json!({ "container": { "host": host } });
    let service = |service: Value| json!({ "project": { "services": { "web": service } } });
    for refused in [
        host(json!({ "Binds": ["/a:/a"] })),
        host(json!({ "privileged": true })),
        host(json!({ "cgroupParent": "/" })),
        host(json!({ "Bind\u{17f}": ["/a:/a"] })),
        host(json!({ "Mounts": [{ "Type": "tmpfs", "type": "bind" }] })),
        host(json!({ "devices": [{}] })),
        host(json!({ "pidMode": "host" })),
        service(json!({ "volumes": [{ "type": "bind", "source": "/a", "target": "/a" }] })),
        service(json!({ "volumes_from": ["db"] })),
        json!({ "container": { "config": { "hostconfig": {} } } }),
        json!({ "container": { "endpoints": [["host", []]] } }),
        service(json!({ "volumes": ["/a:/a"] })),
        service(json!({ "env_file": "/a" })),
        service(json!({ "provider": { "type": "a" } })),
        service(json!({ "network_mode": "container:a" })),
        json!({ "project": { "own_networks": { "default": { "name": "host" } } } }),
    ] {
        assert!(
            privileges_of(refused.clone()).is_err_and(|reason| reason.contains("not allowed for replicas")),
            "{refused}"
        );
    }
    let expected = [
        "the container is privileged, which is equivalent to root on its host",
        "the container has the capabilities NET_ADMIN",
        "the container shares a namespace with its host: NetworkMode is host",
    ];
    assert_eq!(
        privileges_of(host(json!({ "Privileged": true, "CapAdd": ["NET_ADMIN"], "NetworkMode": "host" }))).unwrap(),
        expected
    );
    let options = privileges_of(service(json!({ "security_opt": ["seccomp=unconfined"], "ipc": "private" })));
    assert_eq!(options.unwrap(), ["the service web has the security options seccomp=unconfined"]);
    assert_eq!(privileges(&Contents::Container(recorded(OLD, &[]).cloned()).encode().unwrap()), Ok(Vec::new()));
    assert!(privileges(&Definition(b"hush".to_vec())).is_err_and(|reason| reason.contains("corrupt")));
}

#[test]
fn a_clone_gets_its_mounts_from_the_record_and_none_from_its_definition() {
    let mounts = json!([
        { "Type": "bind", "Source": "/srv/a/", "Destination": "/a", "RW": false, "Propagation": "rslave" },
        { "Type": "volume", "Name": "ab".repeat(32), "Destination": "/data", "RW": true, "Mode": "z,nocopy" },
        { "Type": "bind", "Source": "/srv/b", "Destination": "/b", "RW": false, "Mode": "ro,Z" },
    ]);
    let changes = [
        ("/container/Mounts", mounts),
        ("/container/HostConfig/Binds", json!(["/srv/a/:/a:ro,rslave"])),
        ("/container/HostConfig/VolumesFrom", json!(["db"])),
        ("/container/HostConfig/Mounts", json!([{ "Type": "volume", "Target": "/data" }])),
    ];
    let found = describe_container(&recorded(NEW, &changes), None);
    let cloned = recorded(NEW, &changes).cloned();
    assert_eq!(cloned, recorded(NEW, &[]).cloned());
    let mut replica = Replica::new(ContainerKind::Container, &[""]);
    replica.plan.program.containers.as_mut().unwrap().mounts =
        found.mounted.mounts.into_iter().map(|entry| entry.mount).collect();
    replica.gate = None;
    let expected = json!([
        { "Type": "bind", "Source": "/srv/a", "Target": "/a", "ReadOnly": true, "BindOptions": { "Propagation": "rslave" } },
        { "Type": "volume", "Source": "ab".repeat(32), "Target": "/data", "VolumeOptions": { "NoCopy": true } },
    ]);
    let body = request::container(&cloned, &replica.setup(), "").unwrap();
    assert_eq!(body["HostConfig"]["Mounts"], expected);
    assert_eq!(body["HostConfig"]["Binds"], json!(["/srv/b:/b:ro,Z"]));
}

#[test]
fn device_or_shared_pid_namespace_is_reported_and_must_be_recorded() {
    for (key, value, used, words) in [
        ("Devices", json!([{ "PathOnHost": "/dev/fuse" }]), HostUse::Devices, "uses the devices /dev/fuse"),
        ("DeviceRequests", json!([{ "Count": -1 }]), HostUse::Devices, "uses host devices"),
        ("PidMode", json!("host"), HostUse::Pids, "PidMode is host"),
    ] {
        let definition = described(&format!("/HostConfig/{key}"), value).definition.unwrap();
        assert_eq!(host_uses(&definition), [used].into());
        assert!(privileges(&definition).unwrap()[0].contains(words), "{key}");
        let mut replica = Replica::new(ContainerKind::Container, &[""]);
        replica.plan.definition = Some(definition);
        assert!(replica.setup().contents().is_err(), "{key}");
        replica.plan.program.containers.as_mut().unwrap().host_uses.insert(used);
        assert!(replica.setup().contents().is_ok(), "{key}");
    }
}

#[test]
fn omits_only_the_port_that_conflicts_with_the_ingress() {
    let ports = serde_json::json!([
        { "published": "25" },
        { "published": "80" },
        { "published": "443", "protocol": "udp" },
        { "published": "443", "host_ip": "10.0.0.2" },
    ]);
    let project = serde_json::json!({ "project": { "services": { "mail": { "ports": ports } } } });
    let definition = serde_json::from_value::<super::Contents>(project).unwrap().encode().unwrap();
    for (ingress, expected) in
        [("0.0.0.0:80", Some(vec![25, 443, 443])), ("0.0.0.0:443", Some(vec![25, 80, 443])), ("10.0.0.1:443", None)]
    {
        let rest = super::without_ports(&definition, &[ingress.parse().unwrap()]);
        let published = rest.map(|(rest, _)| super::published(&rest));
        let numbers = published.map(|ports| ports.iter().map(|(address, _)| address.port()).collect::<Vec<u16>>());
        assert_eq!(numbers, expected, "{ingress}");
    }
}
