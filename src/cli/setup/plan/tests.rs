//! Tests the plans that are computed from the facts of various kinds of host.

use data_encoding::HEXLOWER;
use serde_json::json;

use super::*;
use crate::cli::setup::{facts::Facts, program::Program};

const EMPTY: &str = "system Linux;machine x86_64;glibc glibc 2.36;systemd;authorities;address 192.0.2.7;docker-socket;\
                     compose 2.26.1;restic restic 0.14.0;kernel 6.1.0-18-amd64;cgroup2";

const PROGRAM: &str = "program /usr/local/bin/postroad;digest 0123 -";

pub(in super::super) fn desired() -> DesiredCluster {
    let program =
        Program { digest: "0123".to_owned(), machine: Some("x86_64"), glibc: Some((2, 34)), ..Program::default() };
    DesiredCluster {
        cluster: "harbour".parse().unwrap(),
        program,
        sites: Vec::new(),
        names: Vec::new(),
        addresses: Vec::new(),
        has_ipv6_name: false,
        replaces: Vec::new(),
        release_key: None,
        installs_docker: true,
        installs_restic: true,
    }
}

/// An empty host with additional facts. If a fact is repeated, the last value wins.
pub(in super::super) fn host(name: &str, more: &str) -> InspectedHost {
    let facts =
        Facts::parse(&format!("Welcome!;hostname {name}.example.org;{EMPTY};{more}").replace(';', "\n@postroad "));
    InspectedHost { target: format!("root@{name}").parse().unwrap(), dialled: name.to_owned(), is_named: true, facts }
}

pub(in super::super) fn configured(text: &str) -> String {
    format!("configuration {}", HEXLOWER.encode(text.as_bytes()))
}

/// The facts of a host that an earlier run has made a control node.
fn member(name: &str, id: u64, fingerprint: &str, is_running: bool) -> String {
    let member = json!({
        "cluster": "harbour", "fingerprint": fingerprint, "id": id, "name": name, "roles": ["control"],
        "is_running": is_running,
    });
    let inspection = HEXLOWER.encode(json!({ "data": { "member": member } }).to_string().as_bytes());
    let service = if is_running { "active;enabled;tcp 0050;tcp 24E3" } else { "pending" };
    format!("{PROGRAM};{};inspection {inspection};{service}", written(name))
}

/// The configuration that setup writes on an empty host.
fn written(name: &str) -> String {
    let plan = plan(&desired(), &[host(name, "")], None).unwrap();
    let Step::Configure(edits) = &plan.hosts[0].steps[1] else { panic!("{plan:?}") };
    configured(&Configuration::parse(b"").unwrap().with(edits))
}

fn roster(nodes: &[(&str, bool)]) -> Roster {
    let enrolled = |(name, is_promoted): &(&str, bool)| EnrolledNode {
        id: None,
        name: (*name).to_owned(),
        role: Role::Control,
        address: Some(format!("{name}:9443")),
        site: None,
        machine: None,
        is_alive: true,
        is_promoted: *is_promoted,
    };
    Roster { fingerprint: "ff".to_owned(), nodes: nodes.iter().map(enrolled).collect() }
}

fn summary(plan: &Plan) -> String {
    let step = |step: &Step| match step {
        Step::Configure(_) => "Configure".to_owned(),
        Step::Join { resumes } => if *resumes { "Resume" } else { "Join" }.to_owned(),
        step => format!("{step:?}"),
    };
    let host = |host: &Host| {
        [host.name.to_string(), host.role.as_str().to_owned()]
            .into_iter()
            .chain(host.steps.iter().map(step))
            .collect::<Vec<_>>()
            .join(" ")
    };
    plan.hosts.iter().map(host).collect::<Vec<_>>().join("; ")
}

#[test]
fn each_host_gets_binary_for_its_architecture() {
    let mut desired = desired();
    let arm = Program { digest: "4567".to_owned(), machine: Some("aarch64"), ..Program::default() };
    desired.program.others.push(Program { is_debian_package: true, ..arm });
    let mixed = plan(&desired, &[host("a", "apt"), host("b", "apt;machine aarch64")], None).unwrap();
    let programs: Vec<&str> = mixed.hosts.iter().map(|host| host.program.as_str()).collect();
    assert_eq!(programs, ["/usr/local/bin/postroad", "/usr/bin/postroad"]);
    for (facts, says) in [("machine aarch64", "cannot install a Debian package"), ("machine riscv64", "is riscv64")] {
        let failure = plan(&desired, &[host("a", facts)], None).unwrap_err();
        assert!(failure.message.contains(says), "{failure:?}");
    }
}

#[test]
fn nodes_listen_on_ipv6_if_a_host_or_its_name_has_no_ipv4() {
    let only_ipv6 = "address 2001:db8::7;lacks-ipv4-route";
    for (facts, has_ipv6_name, expected) in [
        ("", false, false),
        ("lacks-ipv4-route", false, false),
        ("address 2001:db8::7", false, false),
        ("address 2001:db8::7", true, true),
        (only_ipv6, false, true),
    ] {
        let plan =
            plan(&DesiredCluster { has_ipv6_name, ..desired() }, &[host("a", ""), host("b", facts)], None).unwrap();
        for host in &plan.hosts {
            let edits: Vec<String> = host.edits().iter().map(ToString::to_string).collect();
            for edit in ["listen.relay = [::]:9443", "listen.outbound = [::]:0"] {
                assert_eq!(edits.iter().any(|found| found == edit), expected, "{facts}: {edits:?}");
            }
        }
    }
    let member = InspectedHost { is_named: false, ..host("a", &format!("{};{only_ipv6}", member("a", 1, "ff", true))) };
    let added = plan(&desired(), &[host("b", "address 2001:db8::8"), member], Some(&roster(&[("a", true)]))).unwrap();
    assert!(added.hosts[0].edits().iter().any(|edit| edit.key == "listen.outbound"), "{added:?}");
}

#[test]
fn replacement_host_gets_its_own_address() {
    let joined = format!("{};{}", member("b", 4, "ff", false), configured(""));
    let hosts = [host("other", &joined), InspectedHost { is_named: false, ..host("a", &member("a", 1, "ff", true)) }];
    let plan = plan(&desired(), &hosts, Some(&roster(&[("a", true), ("b", false), ("c", true)]))).unwrap();
    let is_address = |edit: &Edit| edit.key == "relay.advertised" && edit.value == "other:9443";
    assert!(plan.hosts[0].edits().iter().any(is_address), "{plan:?}");
}

#[test]
fn former_host_of_a_node_is_rejected() {
    let mut roster = roster(&[("a", true), ("b", false)]);
    roster.nodes[1].id = Some(NodeId(5));
    let plan_for = |id: u64| plan(&desired(), &[host("b", &member("b", id, "ff", false))], Some(&roster));
    assert!(plan_for(5).is_ok());
    let failure = plan_for(2).unwrap_err();
    assert!(failure.code == "HOST_OF_OTHER_CLUSTER" && failure.message.contains("has removed it"), "{failure:?}");
}

#[test]
fn member_keeps_manually_configured_address() {
    let by_hand =
        |name: &str, id: u64| format!("{};{};address 10.0.0.7", member(name, id, "ff", false), configured(""));
    let written = |plan: &Plan| {
        plan.hosts[0].edits().iter().find(|edit| edit.key == "relay.advertised").map(|edit| edit.value.clone())
    };
    // After a restore, no control node is running that could report the address.
    let restored = [host("a", &by_hand("a", 4))];
    let mut kept = plan(&desired(), &restored, None).unwrap();
    assert_eq!(written(&kept), None);
    kept.learn_addresses(&roster(&[("a", true)]));
    assert_eq!(kept.hosts[0].address.as_deref(), Some("a:9443"));
    let moved = DesiredCluster { addresses: vec![("a".to_owned(), "10.0.0.8".to_owned())], ..desired() };
    assert_eq!(written(&plan(&moved, &restored, None).unwrap()).as_deref(), Some("10.0.0.8:9443"));

    let mut running = roster(&[("a", true), ("b", false)]);
    running.nodes[1].address = Some("10.0.0.7:9443".to_owned());
    let reenrolled = plan(&desired(), &[host("b", &by_hand("b", 5))], Some(&running)).unwrap();
    assert_eq!(written(&reenrolled).as_deref(), Some("10.0.0.7:9443"));
}

#[test]
fn rejects_same_machine_as_two_nodes_but_allows_clones() {
    let renamed = DesiredCluster { names: vec![("b".to_owned(), "other".parse().unwrap())], ..desired() };
    let first = "boot 1;processes pid:[1]";
    for (second, is_refused) in [
        (first, true),
        // A clone of the disk, a container on the same kernel, and a clone of the running machine.
        ("boot 2;processes pid:[1]", false),
        ("boot 1;processes pid:[2]", false),
        ("boot 1;processes pid:[1];address 192.0.2.8", false),
    ] {
        let hosts = [host("a", first), host("b", &format!("hostname a;{second}"))];
        let failure = plan(&renamed, &hosts, None).err();
        assert_eq!(failure.is_some(), is_refused, "{second}: {failure:?}");
        assert!(failure.is_none_or(|failure| failure.code == "HOST_NAME_TAKEN"));
    }
}

#[test]
fn rejects_copy_of_a_running_node_but_allows_a_moved_disk() {
    for (saved_boot, saved_id, is_saved_running, is_copy_running, is_refused) in [
        (1, 4, true, true, true),
        (1, 4, true, false, true),
        // A moved disk, another target for the same machine, and a node that was replaced under the same name.
        (1, 4, false, true, false),
        (2, 4, true, true, false),
        (1, 3, true, true, false),
    ] {
        let saved = host("a", &format!("{};boot {saved_boot}", member("a", saved_id, "ff", is_saved_running)));
        let copy = host("copy", &format!("{};boot 2", member("a", 4, "ff", is_copy_running)));
        let hosts = [copy, InspectedHost { is_named: false, ..saved }];
        let result = fitness::check_not_cloned(&desired().cluster, &hosts);
        assert_eq!(result.is_err(), is_refused, "{saved_boot} {saved_id} {is_saved_running}: {result:?}");
    }
}

#[test]
fn plan_includes_only_missing_steps() {
    let empty = |name| host(name, "");
    let running = |name, id| host(name, &member(name, id, "ff", true));
    let peer = |name, id| InspectedHost { is_named: false, ..running(name, id) };
    let three = [("a", true), ("b", true), ("c", true)];
    let new = "Program Configure Join Start";
    for (hosts, nodes, expected) in [
        (vec![empty("a")], &[][..], "a control Program Configure CreateCluster Start".to_owned()),
        (
            vec![empty("a"), empty("b")],
            &[],
            format!("a control Program Configure CreateCluster Start; b control {new}"),
        ),
        (
            ["a", "b", "c", "d"].map(empty).into(),
            &[],
            format!(
                "a control Program Configure CreateCluster Start; b control {new} Vote; c control {new} Vote; \
                 d node {new}"
            ),
        ),
        // Interrupted after installing the binary, configuring, founding the cluster, an admission, and a promotion.
        (vec![host("a", PROGRAM)], &[], "a control Configure CreateCluster Start".to_owned()),
        (vec![host("a", &format!("{PROGRAM};{}", written("a")))], &[], "a control CreateCluster Start".to_owned()),
        (vec![host("a", &member("a", 1, "ff", false)), empty("b")], &[], format!("a control Start; b control {new}")),
        (
            vec![running("a", 1), host("b", &format!("{PROGRAM};{};token", written("b")))],
            &[("a", true), ("b", false)],
            "a control; b control Resume Start".to_owned(),
        ),
        (
            vec![running("a", 1), running("b", 2), running("c", 3)],
            &[("a", true), ("b", true), ("c", false)],
            "a control; b control; c control Vote".to_owned(),
        ),
        (vec![running("a", 1), running("b", 2), running("c", 3)], &three, "a control; b control; c control".to_owned()),
        // The cluster grows.
        (
            vec![empty("c"), peer("a", 1), peer("b", 2)],
            &[("a", true), ("b", false)],
            format!("c control {new} Vote; a control; b control Vote"),
        ),
        (vec![empty("c"), peer("a", 1)], &[("a", true), ("b", false)], format!("c control {new}; a control")),
        (vec![empty("d"), peer("a", 1)], &three, format!("d node {new}; a control")),
    ] {
        let roster = (!nodes.is_empty()).then(|| roster(nodes));
        assert_eq!(summary(&plan(&desired(), &hosts, roster.as_ref()).unwrap()), expected);
    }
}

#[test]
fn rejects_unsuitable_host_with_reason() {
    for (name, facts, code, words) in [
        ("b", "machine aarch64".to_owned(), "HOST_UNFIT", "is aarch64"),
        ("b", "glibc glibc 2.31".to_owned(), "HOST_UNFIT", "has glibc 2.31"),
        ("b", "glibc".to_owned(), "HOST_UNFIT", "has no glibc"),
        ("b", "hostname under_score".to_owned(), "HOST_UNFIT", "host name"),
        ("b", "data".to_owned(), "HOST_UNFIT", "may already belong to a cluster"),
        ("b", "unit /bin/postroad --data /srv node".to_owned(), "HOST_UNFIT", "has a unit"),
        ("b", configured("[workload]\nrnu = 1"), "HOST_UNFIT", "invalid configuration"),
        (
            "b",
            "udp 24E3;holder udp 9443 portainer".to_owned(),
            "HOST_PORT_BUSY",
            "UDP port 9443 on root@b, but portainer",
        ),
        ("b", member("b", 1, "ee", false), "HOST_OF_OTHER_CLUSTER", "also named harbour"),
        ("b", member("b", 2, "ff", false), "HOST_OF_OTHER_CLUSTER", "has removed it"),
        ("a", String::new(), "HOST_NAME_TAKEN", "already has a node named a"),
    ] {
        let failure = plan(&desired(), &[host(name, &facts)], Some(&roster(&[("a", true)]))).unwrap_err();
        assert!(failure.code == code && failure.message.contains(words) && failure.hint.is_some(), "{failure:?}");
        let hint = failure.hint.unwrap();
        assert_eq!(hint.contains("mv /var/lib/postroad"), hint.contains("/var/lib/postroad/mounts"), "{hint}");
    }
    let twins = [host("a", ""), host("b", "hostname a")];
    assert_eq!(plan(&desired(), &twins, None).unwrap_err().code, "HOST_NAME_TAKEN");
    let misspelled = DesiredCluster { sites: vec![("z".to_owned(), "ams".parse().unwrap())], ..desired() };
    assert!(plan(&misspelled, &twins[..1], None).unwrap_err().message.contains("\"z\""));
}

#[test]
fn only_flags_override_existing_settings() {
    let own = configured("[domain]\npower = \"feed-a\"\n[workload]\nrun = \"off\"\n[http]\nlisten = \"0.0.0.0:8080\"");
    let edits = |desired: &DesiredCluster, facts: &str| {
        let plan = plan(desired, &[host("a", facts)], None).unwrap();
        let Step::Configure(edits) = &plan.hosts[0].steps[1] else { panic!("{plan:?}") };
        (edits.iter().map(Edit::to_string).collect::<Vec<_>>().join("; "), plan.hosts[0].notes.concat())
    };
    assert_eq!(
        edits(&desired(), &own).0,
        "node.name = a; domain.host = a; domain.network = a; relay.advertised = a:9443"
    );
    let flags = DesiredCluster {
        sites: vec![("a".to_owned(), "ams".parse().unwrap())],
        addresses: vec![("root@a".to_owned(), "[2001:db8::1]:7000".to_owned())],
        ..desired()
    };
    let (set, _) = edits(&flags, &own);
    assert!(set.contains("domain.power = ams (was feed-a)") && set.contains("listen.relay = [::]:7000"), "{set}");
    let (set, notes) = edits(&desired(), "tcp 01BB;holder tcp 443 nginx");
    assert!(!set.contains("http.") && notes.contains("nginx is using port 443"), "{set}, {notes}");
}

#[test]
fn context_host_is_not_promoted_based_on_self_reported_role() {
    let peer = |name, id| InspectedHost { is_named: false, ..host(name, &member(name, id, "ff", true)) };
    let hosts = [host("c", ""), peer("a", 1), peer("plain", 2), peer("removed", 3)];
    let mut roster = roster(&[("a", true), ("plain", false)]);
    roster.nodes[1].role = Role::Node;
    let plan = plan(&desired(), &hosts, Some(&roster)).unwrap();
    assert_eq!(summary(&plan), "c control Program Configure Join Start; a control; plain node");
}

#[test]
fn missing_restic_is_installed_or_noted() {
    let facts = format!(";hostname a;distribution debian;release 12;{}", EMPTY.replace(";restic restic 0.14.0", ""));
    let hosts = [InspectedHost { facts: Facts::parse(&facts.replace(';', "\n@postroad ")), ..host("a", "") }];
    assert_eq!(
        summary(&plan(&desired(), &hosts, None).unwrap()),
        "a control Program Restic Configure CreateCluster Start"
    );
    let declined = plan(&DesiredCluster { installs_restic: false, ..desired() }, &hosts, None).unwrap();
    assert_eq!(summary(&declined), "a control Program Configure CreateCluster Start");
    assert!(declined.hosts[0].notes.concat().contains("backups are unavailable"), "{declined:?}");
}

#[test]
fn engine_is_not_enabled_by_default_on_host_that_restricts_users() {
    let plan = plan(&desired(), &[host("a", &configured("[workload]\nusers = \"nobody\""))], None).unwrap();
    let host = &plan.hosts[0];
    assert!(!host.has_engine && host.edits().iter().all(|edit| edit.key != "workload.engine"), "{plan:?}");
    assert!(host.notes.concat().contains("containers are disabled"), "{plan:?}");
}

#[test]
fn host_that_cannot_run_containers_is_noted_in_the_plan() {
    let podman = configured("[workload]\nengine = \"/run/podman/podman.sock\"");
    for (facts, note) in [
        ("docker-snap".to_owned(), Some("snap")),
        ("kernel 5.4.0-216-generic".to_owned(), Some("5.4.0-216-generic")),
        (format!("kernel 5.10.0;{podman}"), Some("5.10.0")),
        (format!("docker-snap;{podman}"), None),
        ("kernel 5.14.0-427.el9.x86_64".to_owned(), None),
    ] {
        let plan = plan(&desired(), &[host("a", &facts)], None).unwrap();
        let host = &plan.hosts[0];
        assert_eq!(host.has_engine, note.is_none(), "{facts}");
        assert!(note.is_none_or(|note| host.notes.concat().contains(note)), "{facts}: {:?}", host.notes);
        assert!(host.has_engine || host.edits().iter().all(|edit| edit.key != "workload.engine"), "{facts}");
    }
}

#[test]
fn running_member_gets_the_needrestart_exemption_without_a_restart() {
    let hosts = [host("a", &format!("{};lacks-exemption", member("a", 1, "ff", true)))];
    assert_eq!(summary(&plan(&desired(), &hosts, Some(&roster(&[("a", true)]))).unwrap()), "a control Exempt");
}
