//! Tests that a host that fails its clients is removed from the DNS records that the operator's command sets, even if
//! it was the leader, and that a firewall on all hosts is reported.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use postroad_actors::{
    control::status::leader_facts,
    ports::dns::{DnsFuture, DnsHost},
    problem::{Problem, ProblemAges},
    status::status,
};
use postroad_cluster::{
    command::{Action, LinkSpec},
    id::{NodeId, Role},
    workload::{
        WorkloadAction,
        record::{ProgramSpec, WorkloadSpec},
    },
};
use postroad_simulations::{
    network::PathCondition,
    replicas::SimProgram,
    world::{HostPlan, World},
};
use tokio::task::JoinHandle;

use crate::support::{listen, run, seconds, until, until_slowly};

#[derive(Debug, Default)]
struct Provider {
    records: BTreeSet<IpAddr>,
    is_down: bool,
}

#[derive(Debug)]
struct Host {
    ip: IpAddr,
    provider: Option<Arc<Mutex<Provider>>>,
    /// Whether clients are connecting.
    has_clients: Arc<AtomicBool>,
}

impl DnsHost for Host {
    fn has_ingress(&self) -> bool {
        true
    }

    fn has_command(&self) -> bool {
        self.provider.is_some()
    }

    fn has_responder(&self) -> bool {
        false
    }

    fn plain_port(&self) -> Option<u16> {
        Some(80)
    }

    fn find_addresses(&self) -> DnsFuture<BTreeSet<SocketAddr>> {
        Box::pin(ready(BTreeSet::from([SocketAddr::new(self.ip, 443)])))
    }

    fn watch_for_client(&self, is_watching: bool) -> bool {
        is_watching && self.has_clients.load(Relaxed)
    }

    fn run_command(&self, name: &str, addresses: &BTreeSet<IpAddr>) -> DnsFuture<Result<(), String>> {
        assert!(name == "shop.test" && !addresses.is_empty());
        let provider = self.provider.clone().unwrap();
        let addresses = addresses.clone();
        Box::pin(async move {
            let mut provider = provider.lock().unwrap();
            if provider.is_down {
                return Err("refused".to_owned());
            }
            provider.records = addresses;
            Ok(())
        })
    }
}

fn serve(world: &World, index: usize) {
    serve_port(world, index, 80);
    serve_port(world, index, 443);
}

fn serve_port(world: &World, index: usize, port: u16) -> JoinHandle<()> {
    let listener = listen(world, index, port);
    tokio::spawn(async move { while listener.accept().await.is_ok() {} })
}

/// Three control nodes that serve one name. The first `with_command` of them have the command.
async fn fleet(provider: &Arc<Mutex<Provider>>, with_command: usize) -> World {
    let world = cluster(provider, with_command, &Arc::default()).await;
    for index in 0..3 {
        serve(&world, index);
    }
    let target = world.hosts[3].id.unwrap();
    let link =
        LinkSpec { consumers: consumers(&world), target, target_address: "127.0.0.1:3000".to_owned(), spread: 1 };
    world.propose(Action::LinkAdd { name: "shop".parse().unwrap(), link }).await.unwrap();
    tokio::time::sleep(seconds(40)).await;
    world
}

fn consumers(world: &World) -> BTreeMap<NodeId, String> {
    world.hosts[..3].iter().map(|host| (host.id.unwrap(), "http://shop.test".to_owned())).collect()
}

/// Three control nodes with an ingress, and the node `web`. Only the first node gets clients.
async fn cluster(provider: &Arc<Mutex<Provider>>, with_command: usize, has_clients: &Arc<AtomicBool>) -> World {
    let mut world = World::new(67, PathCondition::default(), None);
    for name in ["ams", "ber", "cph"] {
        let index = world.add(HostPlan { name, role: Role::Control });
        let provider = (index < with_command).then(|| Arc::clone(provider));
        let ip = world.hosts[index].host.ip();
        let has_clients = if index == 0 { Arc::clone(has_clients) } else { Arc::default() };
        world.configure_dns(index, Arc::new(Host { ip, provider, has_clients }));
    }
    let web = world.add(HostPlan { name: "web", role: Role::Node });
    world.init_cluster(0).await.unwrap();
    for index in [1, 2, web] {
        world.join(index).await.unwrap();
    }
    for index in [1, 2] {
        world.promote(index).await.unwrap();
    }
    world
}

fn problem(world: &World, seen: &ProblemAges, code: &str) -> Option<Problem> {
    let node = world.hosts[world.leader()?].node.as_ref()?;
    let problems = status(node.components(), leader_facts(node.control(), seen), &[], seen).problems;
    problems.into_iter().find(|problem| problem.code == code)
}

#[test]
fn dead_leader_is_removed_from_dns_and_next_leader_retries_failed_command() {
    run(|| async {
        let provider = Arc::new(Mutex::new(Provider::default()));
        let mut world = fleet(&provider, 3).await;
        let ips: Vec<IpAddr> = world.hosts.iter().map(|host| host.host.ip()).collect();
        let lacks_only = |absent: Option<usize>| {
            let provider = provider.lock().unwrap();
            (0..3).all(|index| provider.records.contains(&ips[index]) == (absent != Some(index)))
        };
        assert!(lacks_only(None), "{provider:?}");

        let dead = world.leader().unwrap();
        world.crash(dead);
        until("the dead leader is gone", seconds(45), || lacks_only(Some(dead))).await;
        world.start(dead).await.unwrap();
        serve(&world, dead);
        until("the host is back in DNS", seconds(60), || lacks_only(None)).await;

        provider.lock().unwrap().is_down = true;
        let leader = world.leader().unwrap();
        let drain = WorkloadAction::Drain { node: world.hosts[leader].id.unwrap(), is_drained: true };
        world.propose(Action::Capability(drain.into())).await.unwrap();
        let seen = ProblemAges::default();
        until_slowly("the status reports the failure", seconds(30), || {
            problem(&world, &seen, "DNS_COMMAND_FAILED").is_some()
        })
        .await;
        world.crash(leader);
        provider.lock().unwrap().is_down = false;
        until("the next leader has succeeded", seconds(45), || lacks_only(Some(leader))).await;
    });
}

#[test]
fn without_dns_command_dead_host_problem_lists_its_record() {
    run(|| async {
        let mut world = fleet(&Arc::default(), 1).await;
        let seen = ProblemAges::default();
        let message = problem(&world, &seen, "DNS_INCOMPLETE").unwrap().message;
        assert!(message.contains("health.dns_command is set on other nodes but not on"), "{message}");
        world.crash(0);
        until_slowly("the lost node is reported", seconds(45), || problem(&world, &seen, "CONTROL_SILENT").is_some())
            .await;
        let hint = problem(&world, &seen, "CONTROL_SILENT").unwrap().hint;
        let record = format!("remove the records for shop.test that point to {}.", world.hosts[0].host.ip());
        assert!(hint.contains(&record), "{hint}");
    });
}

#[test]
fn http_name_is_judged_by_its_plain_port() {
    run(|| async {
        let provider = Arc::new(Mutex::new(Provider::default()));
        let mut world = fleet(&provider, 3).await;
        let ips: Vec<IpAddr> = world.hosts.iter().map(|host| host.host.ip()).collect();
        for (index, open_port) in [(1, 443), (2, 80)] {
            world.crash(index);
            world.start(index).await.unwrap();
            serve_port(&world, index, open_port);
        }
        tokio::time::sleep(seconds(90)).await;
        assert_eq!(provider.lock().unwrap().records, [ips[0], ips[2]].into());
    });
}

#[test]
fn ingress_is_removed_from_dns_once_it_has_lost_its_peers_too() {
    run(|| async {
        const CPH: usize = 2;
        const WEB: usize = 3;
        let provider = Arc::new(Mutex::new(Provider::default()));
        let mut world = fleet(&provider, 3).await;
        // The address of `web` stands in for the public interface of `cph`, which stays reachable throughout.
        let public = world.hosts[WEB].host.ip();
        serve(&world, WEB);
        let host = Host { ip: public, provider: Some(Arc::clone(&provider)), has_clients: Arc::default() };
        world.configure_dns(CPH, Arc::new(host));
        world.crash(CPH);
        world.start(CPH).await.unwrap();
        let is_listed = || provider.lock().unwrap().records.contains(&public);
        until_slowly("the public address is listed", seconds(90), is_listed).await;
        let cut_from = |other: usize| {
            let cut = PathCondition { cut: true, ..PathCondition::default() };
            world.fabric.set(world.hosts[CPH].host, world.hosts[other].host, cut);
            world.fabric.set(world.hosts[other].host, world.hosts[CPH].host, cut);
        };

        cut_from(0);
        cut_from(1);
        for _ in 0..90 {
            tokio::time::sleep(seconds(1)).await;
            assert!(is_listed(), "cph still reaches the target through its own relay");
        }
        cut_from(WEB);
        let took = until_slowly("the isolated node is removed", seconds(45), || !is_listed()).await;
        println!("removed after {took:?}");
        assert_eq!(provider.lock().unwrap().records.len(), 2);
        world.fabric.heal();
        until_slowly("the node is back in DNS", seconds(60), is_listed).await;
    });
}

#[test]
fn firewall_on_every_ingress_is_an_outage_until_a_client_connects() {
    run(|| async {
        let provider = Arc::new(Mutex::new(Provider::default()));
        let has_clients = Arc::new(AtomicBool::new(false));
        let mut world = cluster(&provider, 3, &has_clients).await;
        world.run_workloads(3);
        world.crash(3);
        world.start(3).await.unwrap();
        let program =
            ProgramSpec { command: SimProgram::good("first", Some(8_080)).command(), ..ProgramSpec::default() };
        let on = vec![world.hosts[3].id.unwrap()];
        let spec =
            WorkloadSpec { program, port: Some(8_080), on, consumers: consumers(&world), ..WorkloadSpec::default() };
        let put = WorkloadAction::Put { name: "shop".parse().unwrap(), spec: Box::new(spec), changed: None };
        world.propose(Action::Capability(put.into())).await.unwrap();
        let seen = ProblemAges::default();
        let reported =
            |world: &World| ["SERVER_UNREACHABLE", "ADDRESS_FAILING"].map(|code| problem(world, &seen, code).is_some());
        let stays_quiet = async |world: &World, why: &str| {
            for _ in 0..24 {
                tokio::time::sleep(seconds(5)).await;
                assert_eq!(reported(world), [false; 2], "{why}");
            }
        };
        stays_quiet(&world, "probers have never reached an ingress").await;

        let ports: Vec<_> = (0..3).flat_map(|index| [80, 443].map(|port| serve_port(&world, index, port))).collect();
        stays_quiet(&world, "the ports are open").await;
        for port in ports {
            port.abort();
        }
        let took = until_slowly("the outage is reported", seconds(80), || reported(&world) == [true; 2]).await;
        println!("reported after {took:?}");
        let outage = problem(&world, &seen, "ADDRESS_FAILING").unwrap();
        assert!(outage.message.starts_with("workload shop is down at http://shop.test"), "{outage:?}");
        assert!(outage.hint.ends_with("clears when a client connects"), "{outage:?}");
        assert_eq!(provider.lock().unwrap().records.len(), 3);

        has_clients.store(true, Relaxed);
        until_slowly("a client clears the problems", seconds(20), || reported(&world) == [false; 2]).await;
        has_clients.store(false, Relaxed);
        let leader = world.leader().unwrap();
        world.crash(leader);
        world.start(leader).await.unwrap();
        stays_quiet(&world, "the firewalls are known to admit clients").await;
        assert_eq!(provider.lock().unwrap().records.len(), 3);
    });
}
