//! Tests of container links: which nodes become consumers, what is rejected, and which nodes may request images.

use super::*;
use crate::{
    snapshot::NodeSnapshot,
    workload::{
        container::{ContainerSpec, ONLY_SERVICE, PinnedImage},
        limits::LINKS_OF_ONE_MAX,
        links::address,
    },
};

/// A container with port 80, whose image was pinned on node 2.
fn container(on: &[u64], links: &[(&str, Option<u16>)]) -> Box<WorkloadSpec> {
    let image = PinnedImage {
        reference: "web:1".to_owned(),
        digest: format!("sha256:{}", "a".repeat(64)),
        platform: "linux/amd64".to_owned(),
        ..PinnedImage::default()
    };
    let images = [(ONLY_SERVICE.to_owned(), image)].into();
    let mut spec = workload(80, on, &[]);
    spec.program.containers = Some(ContainerSpec { images, pinned_on: Some(NodeId(2)), ..ContainerSpec::default() });
    spec.links = links.iter().map(|(link, port)| (name(link), *port)).collect();
    spec
}

fn nodes(numbers: &[u64]) -> BTreeSet<NodeId> {
    numbers.iter().copied().map(NodeId).collect()
}

fn remove(text: &str) -> Action {
    Action::Capability(WorkloadAction::Remove { name: name(text), is_vouched: true }.into())
}

impl Fleet {
    /// A fleet with the link `db` from node 1 to node 4, and the process `api` on node 6 or 1.
    fn with_targets() -> Self {
        let mut fleet = Self::with_workloads();
        fleet.done(link("db", spec(&[(1, "127.0.0.1:15432")], 4)));
        fleet.done(workload_add("api", workload(8080, &[6, 1], &[])));
        fleet
    }

    fn put(&self, text: &str, spec: Box<WorkloadSpec>) -> Action {
        let changed = Some(self.state.workloads.workloads[&name(text)].changed);
        Action::Capability(WorkloadAction::Put { name: name(text), spec, changed }.into())
    }

    fn seen_by(&self, node: u64) -> NodeSnapshot {
        self.state.snapshot_for(NodeId(node), &mut unsigned(&mut Vec::new())).unwrap()
    }

    fn consumers(&self, link: LinkId) -> BTreeSet<NodeId> {
        self.state.policy(FIRST).routes.get(&link).map_or_default(|route| route.consumers.clone())
    }

    fn added(&self, workload: &str) -> Version {
        self.state.workloads.workloads[&name(workload)].added
    }
}

// AV-46, AV-47, with `av17_containers_reach_links_by_name_on_every_host_and_keep_their_network` and
// `connections_go_only_to_healthy_replicas`.
#[test]
fn workload_hosts_consume_its_links_without_listening() {
    let mut fleet = Fleet::with_targets();
    fleet.done(workload_add("web", container(&[3, 4], &[("db", None), ("api", Some(81))])));
    let [to_api, own] = [6, 3].map(|node| LinkId::to_replica(fleet.added("api"), NodeId(node)));
    assert_eq!((fleet.consumers(LinkId(1)), fleet.consumers(to_api)), (nodes(&[1, 3]), nodes(&[3, 4])));
    let seen = fleet.seen_by(3);
    for (link, grants) in [(LinkId(1), 1), (to_api, 1), (own, 0)] {
        assert_eq!((&seen.links[&link].listen, seen.links[&link].grants.len()), (&None, grants), "{link}");
    }
    let workloads = &seen.workloads.workloads;
    let replica = workloads[&name("web")].replica.clone().unwrap();
    assert_eq!(replica.links, [(name("api"), 81), (name("db"), 5432)].into());
    assert!(workloads.contains_key(&name("api")), "the node needs api's placement");
    assert_eq!(fleet.seen_by(1).links[&LinkId(1)].listen.as_deref(), Some("127.0.0.1:15432"));
    assert!(!fleet.seen_by(2).links.contains_key(&LinkId(1)), "a node that cannot run web gets no link");

    fleet.done(Action::LinkRetarget { link: LinkId(1), target_address: "127.0.0.1:6000".to_owned() });
    fleet.done(fleet.put("web", container(&[3, 4], &[("db", None)])));
    let after = fleet.seen_by(3).workloads.workloads[&name("web")].replica.clone().unwrap();
    assert_eq!(after.links, [(name("db"), 5432)].into(), "the port should not follow the target's port");
    assert_eq!(after.version, replica.version, "the replica must not restart");
    assert_eq!(fleet.consumers(to_api), nodes(&[]));

    fleet.done(Action::Capability(WorkloadAction::Drain { node: NodeId(3), is_drained: true }.into()));
    let web = fleet.state.workloads.workloads.get_mut(&name("web")).unwrap();
    web.lease.candidates = vec![NodeId(4)];
    assert_eq!(fleet.consumers(LinkId(1)), nodes(&[1, 3]), "a replica that is stopping still has its links");
    fleet.done(remove("web"));
    assert_eq!(fleet.consumers(LinkId(1)), nodes(&[1]));
}

#[test]
fn container_link_must_resolve_to_one_target_with_a_port() {
    let mut fleet = Fleet::with_targets();
    fleet.done(workload_add("worker", Box::new(WorkloadSpec { port: None, ..*workload(1, &[6], &[]) })));
    fleet.done(workload_add("both", workload(8081, &[6], &[])));
    for (text, port) in [("both", 1), ("aoya", 2), ("localhost", 3), ("127", 4)] {
        fleet.done(link(text, spec(&[(1, &format!("127.0.0.1:{port}"))], 4)));
    }
    let many: Vec<String> = (0..=LINKS_OF_ONE_MAX).map(|number| format!("link-{number}")).collect();
    let many: Vec<(&str, Option<u16>)> = many.iter().map(|link| (link.as_str(), None)).collect();
    let process = Box::new(WorkloadSpec { links: [(name("db"), None)].into(), ..*workload(80, &[3], &[]) });
    let with = |links: &[(&str, Option<u16>)]| container(&[3], links);
    for (spec, expected, words) in [
        (with(&[("cache", None)]), code::LINK_UNKNOWN, "no link or workload named cache"),
        (with(&[("worker", Some(1))]), code::WORKLOAD_INVALID, "worker, because it has no port"),
        (with(&[("both", None)]), code::WORKLOAD_INVALID, "both a link and a workload"),
        (with(&[("db", Some(0))]), code::WORKLOAD_INVALID, "cannot use port 0"),
        (with(&[("db", Some(80))]), code::WORKLOAD_INVALID, "--link db:81"),
        (with(&[("web", None)]), code::WORKLOAD_INVALID, "--link web:81"),
        (with(&[("db", None), ("aoya", None)]), code::WORKLOAD_INVALID, "the same address"),
        (with(&[("localhost", None)]), code::WORKLOAD_INVALID, "treat it as an address"),
        (with(&[("127", None)]), code::WORKLOAD_INVALID, "treat it as an address"),
        (with(&many), code::WORKLOAD_INVALID, "33 links"),
        (process, code::WORKLOAD_INVALID, "uses the host network"),
    ] {
        let outcome = fleet.apply(FIRST, workload_add("web", spec));
        let refusal = outcome.refusal().unwrap_or_else(|| panic!("not rejected: {words}"));
        assert!(refusal.code == expected && format!("{refusal:?}").contains(words), "{words}: {refusal:?}");
    }

    let web = || with(&[("db", None), ("api", None), ("web", Some(81))]);
    let done = fleet.done(workload_add("web", web()));
    assert_eq!(fleet.done(workload_add("web", web())), done, "a retry gets the same response");
    let without_port = Box::new(WorkloadSpec { port: None, ..*workload(1, &[6], &[]) });
    for (action, expected) in [
        (Action::LinkRemove { link: LinkId(1) }, code::LINK_IN_USE),
        (remove("api"), code::LINK_IN_USE),
        (fleet.put("api", without_port), code::LINK_IN_USE),
        (link("api", spec(&[(1, "127.0.0.1:9")], 4)), code::NAME_TAKEN),
        (workload_add("db", workload(9, &[6], &[])), code::NAME_TAKEN),
    ] {
        assert_eq!(fleet.code(action.clone()), expected, "{action:?}");
    }
    for action in [remove("web"), remove("api"), Action::LinkRemove { link: LinkId(1) }] {
        fleet.done(action);
    }
}

#[test]
fn link_aliases_must_be_valid_and_unique_within_a_workload() {
    let mut fleet = Fleet::with_targets();
    let with = |aliases: &[(&str, &str)]| {
        let mut spec = container(&[3, 4], &[("db", None), ("api", None)]);
        spec.aliases = aliases.iter().map(|(link, alias)| (name(link), (*alias).to_owned())).collect();
        spec
    };
    for (alias, words) in [
        ("DB", "would both have the name"),
        ("aoya", "the same address"),
        ("10.0.0.1", "treat it as an address"),
        ("LocalHost", "treat it as an address"),
        ("a\nb", "is not a valid service name"),
    ] {
        let outcome = fleet.apply(FIRST, workload_add("web", with(&[("api", alias)])));
        assert!(outcome.refusal().is_some_and(|refusal| refusal.message.contains(words)), "{alias}: {outcome:?}");
    }
    fleet.done(workload_add("web", with(&[("db", "plausible_db"), ("api", "api"), ("absent", "x")])));
    fleet.done(workload_add("blog", with(&[("api", "plausible_db")])));
    for (workload, link) in [("web", "db"), ("blog", "api")] {
        let replica = fleet.seen_by(3).workloads.workloads[&name(workload)].replica.clone().unwrap();
        assert_eq!(replica.aliases, [(name(link), "plausible_db".to_owned())].into());
    }
}

#[test]
fn total_number_of_container_links_is_limited() {
    let mut fleet = Fleet::with_workloads();
    let replicated = |replicas, links: &[(&str, Option<u16>)]| {
        let mut spec = container(&[], links);
        spec.policy.replicas = replicas;
        spec
    };
    fleet.done(workload_add("api", replicated(200, &[])));
    assert_eq!(fleet.code(workload_add("web", replicated(200, &[("api", Some(81))]))), code::TOO_MANY);
    fleet.done(workload_add("web", replicated(100, &[("api", Some(81))])));
    assert_eq!(fleet.code(fleet.put("api", replicated(201, &[]))), code::TOO_MANY);
}

#[test]
fn only_the_hosts_of_a_workload_have_links_to_its_images() {
    let mut fleet = Fleet::with_targets();
    fleet.done(workload_add("web", container(&[3, 4], &[])));
    let image_consumers = |workload, node| fleet.consumers(LinkId::to_images(fleet.added(workload), NodeId(node)));
    assert_eq!(
        [1, 2, 3, 4].map(|node| image_consumers("web", node)),
        [nodes(&[]), nodes(&[3, 4]), nodes(&[4]), nodes(&[3])]
    );
    assert_eq!(image_consumers("api", 6), nodes(&[]), "a process has no images");
    assert!(fleet.seen_by(6).links.is_empty());
    assert!(fleet.seen_by(2).links.keys().all(|link| link.carries_images()));
    assert!(!LinkId::to_replica(fleet.added("web"), NodeId(3)).carries_images());
}

// Running containers have these addresses in their `/etc/hosts`.
#[test]
fn the_address_of_a_link_never_changes() {
    let addresses = ["db", "cache", "api"].map(|link| address(&name(link)).to_string());
    assert_eq!(addresses, ["127.77.202.153", "127.77.3.89", "127.77.151.167"]);
}
