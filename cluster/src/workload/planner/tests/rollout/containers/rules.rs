//! Tests of which container specs the rules accept or reject, and of which nodes receive a definition.

use super::*;
use crate::workload::{
    container::mount::{HostUse, Mount, MountKind},
    secret::{SecretAction, SecretTarget, SecretUse, limits::VALUE_BYTES_MAX},
};

fn containers(spec: &mut WorkloadSpec) -> &mut ContainerSpec {
    spec.program.containers.as_mut().unwrap()
}

fn only_image(spec: &mut WorkloadSpec) -> &mut PinnedImage {
    containers(spec).images.get_mut(ONLY_SERVICE).unwrap()
}

fn put(name: &str, spec: WorkloadSpec) -> WorkloadAction {
    WorkloadAction::Put { name: name.parse().unwrap(), spec: Box::new(spec), changed: None }
}

fn define(spec: WorkloadSpec, changed: Option<Version>, definition: Sealed) -> WorkloadAction {
    WorkloadAction::Define { name: api(), spec: Box::new(spec), changed, definition, original: None }
}

fn project() -> WorkloadSpec {
    let images = ["web", "cache"].map(|name| (name.to_owned(), image(name))).into();
    let kind = ContainerKind::Compose;
    let service = "web".to_owned();
    let containers = Some(ContainerSpec { kind, images, service, ..ContainerSpec::default() });
    WorkloadSpec { program: ProgramSpec { containers, ..ProgramSpec::default() }, ..spec(Policy::STRICT, &[1, 2]) }
}

#[test]
fn rejects_invalid_container_specs() {
    let container_edits: [fn(&mut WorkloadSpec); 9] = [
        |spec| containers(spec).images.clear(),
        |spec| containers(spec).service = "web".to_owned(),
        |spec| only_image(spec).digest = "sha256:abc".to_owned(),
        |spec| only_image(spec).reference = "a?force=1".to_owned(),
        |spec| only_image(spec).upstream = Some("nginx:latest".to_owned()),
        |spec| spec.program.settings.env_file = Some("/etc/api.env".to_owned()),
        |spec| spec.program.settings.workdir = Some("~".to_owned()),
        |spec| containers(spec).kind = ContainerKind::Compose,
        |spec| {
            let containers = containers(spec);
            containers.kind = ContainerKind::Deployment;
            containers.uses_host_network = true;
        },
    ];
    let project_edits: [fn(&mut WorkloadSpec); 4] = [
        |spec| containers(spec).service = "db".to_owned(),
        |spec| containers(spec).service.clear(),
        |spec| _ = containers(spec).images.insert("a b".to_owned(), image("ab")),
        |spec| spec.program.command.push("serve".to_owned()),
    ];
    let changed = |mut spec, change: fn(&mut WorkloadSpec)| {
        change(&mut spec);
        spec
    };
    let single = container_edits.map(|change| put("api", changed(spec(Policy::STRICT, &[]), change)));
    let several = project_edits.map(|change| define(changed(project(), change), None, sealed(1)));
    let mut cluster = Cluster::empty(Level(2), 3);
    for action in single.into_iter().chain(several) {
        let refusal = cluster.apply(action.clone()).expect_err(&format!("{action:?}"));
        assert_eq!(refusal.code, code::WORKLOAD_INVALID, "{refusal}");
    }
    let refusal = Cluster::empty(Level::FIRST, 3).apply(put("api", spec(Policy::STRICT, &[]))).unwrap_err();
    assert_eq!(refusal.code, code::LEVEL_TOO_LOW);
    cluster.apply(define(project(), None, sealed(1))).unwrap();
    let process = Box::new(WorkloadSpec { program: program("one"), ..project() });
    let update = WorkloadAction::Put { name: api(), spec: process, changed: Some(cluster.record().changed) };
    assert!(cluster.apply(update).unwrap_err().message.contains("cannot be changed to a process"));
}

/// A workload with these addresses at node 3, and with the secret `key` in each of these variables.
fn naming(mut spec: WorkloadSpec, addresses: &str, variables: &[&str]) -> WorkloadSpec {
    spec.consumers.insert(NodeId(3), addresses.to_owned());
    for variable in variables {
        let target = SecretTarget::Variable((*variable).to_owned());
        spec.program.secrets.push(SecretUse::newest("key".parse().unwrap(), target));
    }
    spec
}

#[test]
fn service_references_require_an_existing_service_and_level_4() {
    let single = || spec(Policy::STRICT, &[]);
    let process = || WorkloadSpec { program: program("one"), ..single() };
    for (level, wanted, refusal) in [
        (4, naming(project(), "http://a http://b#service=cache#port=81", &["web:KEY", "cache:KEY"]), ""),
        (4, naming(single(), "http://a#port=81", &[]), ""),
        (3, naming(project(), "http://a#service=cache", &[]), "too low"),
        (3, naming(project(), "http://a", &["web:KEY"]), "too low"),
        (4, naming(project(), "http://a#service=db", &[]), "service db, which does not exist"),
        (4, naming(project(), "http://a", &["db:KEY"]), "has no service db"),
        (4, naming(project(), "http://a", &["KEY", "web:KEY"]), "twice"),
        (4, naming(project(), "http://a", &[":KEY"]), "invalid variable name"),
        (4, naming(single(), "http://a#service=web", &[]), "service web, which does not exist"),
        (4, naming(process(), "http://a#port=81", &[]), "is a process"),
    ] {
        let mut cluster = Cluster::empty(Level(level), 3);
        let secret = SecretAction::Set { name: "key".parse().unwrap(), sealed: sealed(2), is_text: true };
        cluster.apply(WorkloadAction::Secret(secret)).unwrap();
        let is_project = wanted.program.workload_kind().has_services();
        let action = if is_project { define(wanted, None, sealed(1)) } else { put("api", wanted) };
        let error_message = cluster.apply(action.clone()).err().map_or_default(|refusal| refusal.message);
        assert!(
            error_message.contains(refusal) && error_message.is_empty() == refusal.is_empty(),
            "{error_message}: {action:?}"
        );
    }
}

#[test]
fn host_view_lists_backends_and_the_health_check_targets_the_main_service() {
    let mut cluster = Cluster::empty(Level(4), 3);
    let wanted = WorkloadSpec { health: Some("/up".to_owned()), ..project() };
    let wanted = naming(wanted, "https://cache.test#service=cache#port=81 http://web.test#service=web", &[]);
    cluster.apply(define(wanted, None, sealed(1))).unwrap();
    let view = cluster.view(1);
    let (_, replica) = view.replicas().next().unwrap();
    let backends: Vec<String> = replica.backends.iter().map(ToString::to_string).collect();
    assert_eq!(backends, ["#service=cache#port=81", "#service=web"]);
    assert!(format!("{:?}", replica.check).contains("http://web.test"), "{:?}", replica.check);
}

#[test]
fn only_workloads_from_before_level_4_default_to_loopback_client_addresses() {
    for (added_at, chosen, expected) in
        [(3, None, false), (3, Some(false), true), (4, None, true), (4, Some(true), false)]
    {
        let mut cluster = Cluster::empty(Level(added_at), 3);
        cluster.apply(put("api", spec(Policy::STRICT, &[1, 2]))).unwrap();
        cluster.info.level = Level(4);
        cluster.edit(|spec| spec.program.loopback = chosen);
        let record = cluster.record();
        assert_eq!(record.avoids_loopback(&record.spec.program), expected, "{added_at} {chosen:?}");
        assert_eq!(
            record.history.newest,
            1 + u32::from(chosen.is_some()),
            "an explicit setting should create a revision"
        );
    }
}

#[test]
fn only_containers_on_the_hosts_network_compete_for_a_port() {
    let mut cluster = Cluster::of_containers(3, spec(Policy::STRICT, &[]));
    let consumers = [(NodeId(1), "0.0.0.0:80".to_owned())].into();
    cluster.apply(put("other", WorkloadSpec { consumers, ..spec(Policy::STRICT, &[]) })).unwrap();
    let mut on_host = spec(Policy::STRICT, &[]);
    containers(&mut on_host).uses_host_network = true;
    assert_eq!(cluster.apply(put("third", on_host)).unwrap_err().code, code::LISTEN_TAKEN);
}

#[test]
fn image_identity_depends_only_on_the_digest() {
    let mut cluster = Cluster::proven_containers(4, spec(Policy::STRICT, &[1, 2]));
    let before = cluster.starts();
    cluster.edit(|spec| {
        containers(spec).pinned_on = Some(NodeId(4));
        only_image(spec).reference = "api:latest".to_owned();
    });
    cluster.pass(5);
    assert_eq!((cluster.record().history.newest, cluster.starts()), (1, before));
    let source = &cluster.view(4).preparations[&api()];
    assert_eq!((source.images.len(), source.revisions.len(), cluster.view(3).preparations.len()), (1, 0, 0));
    let from_registry = PinnedImage { upstream: Some(format!("api@{}", image("one").digest)), ..image("one") };
    assert!(!image("one").fits("linux/arm64") && from_registry.fits("linux/arm64") && from_registry.is_valid());
}

#[test]
fn definition_is_sent_only_to_its_hosts_and_pruned_when_unused() {
    let mut cluster = Cluster::empty(Level(2), 3);
    let large = |key| Sealed { ciphertext: Ciphertext(vec![1; VALUE_BYTES_MAX]), ..sealed(key) };
    for _ in 0..2 {
        cluster.apply(define(project(), None, large(1))).unwrap();
    }
    let first = cluster.record().spec.program.definition().unwrap();
    assert_eq!((cluster.view(2).secrets.keys().collect(), cluster.view(3).secrets.len()), (vec![&first], 0));
    for key in 2..40 {
        cluster.apply(define(project(), Some(cluster.record().changed), large(key))).unwrap();
    }
    assert!(cluster.records.definitions.len() <= HISTORY_MAX);
    assert!(cluster.view(2).secrets.contains_key(&first), "the first revision still runs");
    let mut unknown = project();
    containers(&mut unknown).definition = Some(Version(1));
    assert_eq!(cluster.apply(put("other", unknown)).unwrap_err().code, code::WORKLOAD_REVISION_UNKNOWN);
}

#[test]
fn exec_audit_accepts_only_printable_commands() {
    let mut cluster = Cluster::of_containers(3, spec(Policy::STRICT, &[]));
    for (command, is_taken) in [("ls /", true), ("ls\nworkload api removed", false), ("", false)] {
        let action = WorkloadAction::Exec { name: api(), node: NodeId(1), command: command.to_owned() };
        assert_eq!(cluster.apply(action).is_ok(), is_taken, "{command:?}");
    }
}

fn mounting(kind: MountKind, policy: Policy, on: &[u64]) -> WorkloadSpec {
    let mut spec = spec(policy, on);
    let [target, name, source] = ["/db", "db", "api_db"].map(str::to_owned);
    containers(&mut spec).mounts.push(Mount { target, kind, name, source, ..Mount::default() });
    spec
}

#[test]
fn data_devices_and_shared_pids_require_one_replica_on_listed_nodes() {
    let data = |policy, on: &[u64]| mounting(MountKind::Data, policy, on);
    let with = |change: fn(&mut ContainerSpec), mut spec: WorkloadSpec| {
        change(containers(&mut spec));
        spec
    };
    let anywhere = || spec(Policy::STRICT, &[]);
    for (spec, expected) in [
        (data(Policy::STRICT, &[1]), None),
        (data(Policy::AVAILABLE, &[1]), None),
        (data(Policy::STRICT, &[]), Some(code::AVAILABILITY_HAS_MOUNTS)),
        (data(Policy::STRICT, &[1, 2]), None),
        (data(Policy::AVAILABLE, &[1, 2]), Some(code::AVAILABILITY_HAS_MOUNTS)),
        (data(THREE, &[1, 2, 3]), Some(code::AVAILABILITY_HAS_MOUNTS)),
        (
            with(|containers| containers.kind = ContainerKind::Deployment, data(Policy::AVAILABLE, &[1])),
            Some(code::AVAILABILITY_HAS_MOUNTS),
        ),
        (
            with(|containers| containers.mounts[0].source = "/".to_owned(), data(Policy::STRICT, &[1])),
            Some(code::WORKLOAD_INVALID),
        ),
        (
            with(|containers| containers.host_uses = [HostUse::Devices].into(), anywhere()),
            Some(code::AVAILABILITY_HAS_DEVICES),
        ),
        (
            with(|containers| containers.host_uses = [HostUse::Pids].into(), anywhere()),
            Some(code::AVAILABILITY_SHARED_PID_NAMESPACE),
        ),
        (mounting(MountKind::Scratch, THREE, &[]), None),
        (mounting(MountKind::Host, THREE, &[]), None),
    ] {
        let found = Cluster::empty(Level(3), 3).apply(put("api", spec.clone())).err().map(|refusal| refusal.code);
        assert_eq!(found, expected, "{spec:?}");
    }
}

#[test]
fn a_workload_stays_with_its_data_while_a_rollback_may_return_to_it() {
    let mut cluster = Cluster::empty(Level(3), 3);
    cluster.apply(put("api", mounting(MountKind::Data, Policy::AVAILABLE, &[1]))).unwrap();
    cluster.reach(Done, 75);
    let set = |cluster: &mut Cluster, kind, on: &[u64]| {
        let spec = Box::new(mounting(kind, Policy::AVAILABLE, on));
        let changed = Some(cluster.record().changed);
        cluster.apply(WorkloadAction::Put { name: api(), spec, changed }).err().map(|refusal| refusal.code)
    };
    let held = Some(code::AVAILABILITY_HAS_MOUNTS);
    let moved = cluster.apply(WorkloadAction::Order { name: api(), order: ReplicaOrder::MoveTo(NodeId(2)) });
    assert_eq!(moved.err().map(|refusal| refusal.code), held);
    assert_eq!(set(&mut cluster, MountKind::Data, &[2]), held);
    assert_eq!(set(&mut cluster, MountKind::Scratch, &[2]), held);
    assert_eq!(set(&mut cluster, MountKind::Scratch, &[1]), None);
    assert_eq!(set(&mut cluster, MountKind::Scratch, &[1, 2]), held, "the change is not proven");
    cluster.reach(Done, 150);
    assert_eq!(set(&mut cluster, MountKind::Scratch, &[1, 2]), None);
}

#[test]
fn only_a_new_container_without_data_gets_the_short_stop_timeout() {
    type Edit = fn(&mut WorkloadSpec);
    let with_volume: Edit = |spec| {
        let mount = Mount { target: "/data".to_owned(), source: "data".to_owned(), ..Mount::default() };
        spec.program.containers.as_mut().unwrap().mounts.push(mount);
    };
    let cases: [(u8, Edit, u64); 5] = [
        (6, |_| {}, 10),
        (5, |_| {}, 30),
        (6, |spec| spec.stop_timeout_seconds = Some(30), 30),
        (6, with_volume, 30),
        (6, |spec| spec.program = program("one"), 30),
    ];
    for (row, (added_at, edit, expected)) in cases.into_iter().enumerate() {
        let mut cluster = Cluster::empty(Level(added_at), 3);
        let mut spec = Box::new(spec(Policy::STRICT, &[1]));
        edit(&mut spec);
        cluster.apply(WorkloadAction::Put { name: api(), spec, changed: None }).unwrap();
        cluster.info.level = Level(6);
        cluster.pass(30);
        let view = cluster.view(1);
        assert_eq!(view.replicas().next().unwrap().1.stop_timeout().as_secs(), expected, "row {row}");
    }
}

#[test]
fn drained_hosts_keep_their_images_from_level_6_on_and_are_limited_after_they_resume() {
    for level in [5, 6] {
        let mut cluster = Cluster::empty(Level(level), 20);
        cluster.apply(WorkloadAction::Put { name: api(), spec: Box::new(spec(THREE, &[])), changed: None }).unwrap();
        cluster.reach(Done, 100);
        let mut drained = Vec::new();
        for _ in 0..10 {
            let node = NodeId(cluster.places()[0]);
            cluster.apply(WorkloadAction::Drain { node, is_drained: true }).unwrap();
            cluster.pass(60);
            drained.push(node);
        }
        let keeping = drained.iter().filter(|node| cluster.view(node.0).preparations.contains_key(&api()));
        assert_eq!(keeping.count(), if level == 6 { 10 } else { 0 });

        for node in drained {
            cluster.apply(WorkloadAction::Drain { node, is_drained: false }).unwrap();
        }
        cluster.apply(WorkloadAction::Drain { node: NodeId(cluster.places()[0]), is_drained: true }).unwrap();
        assert_eq!(cluster.record().drained_hosts.len(), if level == 6 { 8 } else { 0 });
    }
}
