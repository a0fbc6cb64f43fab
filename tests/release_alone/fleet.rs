//! A fleet that runs an earlier release, with a link, a workload, a health server and a database balancer in use.

use std::{fs, net::SocketAddr, os::unix::fs::PermissionsExt as _};

use postroad_test_support::{
    clients::{Flow, database_at, echo_server, eventually, number_at, until_closed},
    hosts::Hosts,
    mysql_node::{CUSTOM, MysqlNode},
    ports::free_address,
    releases::{NO_CONSOLE, Release, hosts_of},
};

pub(crate) const NAMES: [&str; 5] = ["ams-1", "ams-2", "ams-3", "web-1", "db-1"];
pub(crate) const CONTROLS: [usize; 3] = [0, 1, 2];
pub(crate) const WEB: usize = 3;
pub(crate) const DB: usize = 4;

/// A web server that responds with its `ROUND` variable.
const SERVER: &str = "#!/usr/bin/python3
import http.server, os
class Round(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header('Content-Length', len(os.environ['ROUND']))
        self.end_headers()
        self.wfile.write(os.environ['ROUND'].encode())
http.server.ThreadingHTTPServer(('127.0.0.1', int(os.environ['PORT'])), Round).serve_forever()
";

pub(crate) struct UpgradedFleet {
    pub(crate) hosts: Hosts,
    /// Where `web-1` listens for the link `sql`.
    pub(crate) link: SocketAddr,
    echo: SocketAddr,
    /// A port of `ams-1` and the HTTP ingress of `ams-2`, which both route to the workload.
    workload: [SocketAddr; 2],
    /// The write ports on `web-1` and `db-1`.
    balancers: [SocketAddr; 2],
    databases: [MysqlNode; 2],
    /// How many rounds of changes were made.
    round: usize,
    /// The listeners of the last round's link.
    listeners: Vec<SocketAddr>,
}

impl UpgradedFleet {
    pub(crate) fn of(release: Release) -> Self {
        let mut fleet = Self {
            hosts: hosts_of(release, NAMES.len()),
            link: free_address(),
            echo: echo_server(),
            workload: [free_address(), free_address()],
            balancers: [free_address(), free_address()],
            databases: [MysqlNode::start("n0", "PRIMARY", "n1"), MysqlNode::start("n1", "SECONDARY", "")],
            round: 0,
            listeners: Vec::new(),
        };
        fleet.configure();
        fleet.hosts.init_cluster();
        for host in [1, 2] {
            fleet.hosts.join_control(host, NAMES[host]);
            fleet.hosts.promote(host, NAMES[host]).done();
        }
        for host in [WEB, DB] {
            fleet.hosts.join_as(host, NAMES[host], "node");
        }
        let Self { link, echo, workload: [from, _], databases: [n0, n1], .. } = &fleet;
        let program = fleet.hosts.path("api");
        let port = free_address().port();
        // From format level 2 on, an update waits until its revision is proven.
        let proof = if release == Release::Second { "" } else { "--prove-after 1" };
        for line in [
            format!("link add sql --from web-1={link} --to db-1={echo}"),
            format!("health server add shop --address {echo} --on db-1 --route shop"),
            format!("balancer add orders --to n0={} --to n1={} --on web-1 --on db-1", n0.address, n1.address),
            format!(
                "workload add api --run {} --on web-1 --on db-1 --failover normal --env ROUND=0 --env PORT={port} \
                 --port {port} {proof} --health /up --from ams-1={from} --from ams-2=http://*",
                program.display()
            ),
        ] {
            fleet.hosts.until(0, &line, |_| true);
        }
        fleet.assert_serves();
        fleet
    }

    fn configure(&self) {
        let write = |name: &str, text: &str| {
            fs::write(self.hosts.path(name), text).unwrap();
            fs::set_permissions(self.hosts.path(name), fs::Permissions::from_mode(0o700)).unwrap();
        };
        write("api", SERVER);
        self.hosts.configure(1, &format!("{NO_CONSOLE}[http]\nlisten = \"{}\"\n", self.workload[1]));
        for (host, rw) in [WEB, DB].into_iter().zip(self.balancers) {
            let file = format!("orders-{host}.toml");
            let ro = free_address();
            let admin = free_address();
            let balancer = format!(
                "[proxy]\nrw = \"{rw}\"\nro = \"{ro}\"\nadmin = \"{admin}\"\nengine = \"custom\"\n\
                 [monitor]\nuser = \"monitor\"\npassword = \"watching\"\ntls = \"disabled\"\nperiod_ms = 500\n\
                 [routing]\nproxy_protocol = true\nmax_lag_seconds = 0\n{CUSTOM}"
            );
            write(&file, &balancer);
            let node = format!("{NO_CONSOLE}[workload]\nrun = \"on\"\n[balancers]\norders = \"{file}\"\n");
            self.hosts.configure(host, &node);
        }
    }

    /// Asserts that the link, the workload, the health server and the balancers work as the last round configured them.
    pub(crate) fn assert_serves(&self) {
        Flow::open(self.link);
        for address in self.workload {
            let what = format!("the workload of round {} answers at {address}", self.round);
            eventually(&what, || number_at(address).filter(|round| *round == self.round as u64));
        }
        let primary = format!("n{}", self.round % 2);
        for address in self.balancers {
            eventually(&format!("{address} routes to {primary}"), || database_at(address).filter(|id| *id == primary));
        }
        let route = if self.round == 0 { "shop".to_owned() } else { format!("round-{}", self.round) };
        for host in 0..NAMES.len() {
            self.hosts
                .until(host, &format!("health route show {route}"), |route| route["servers"][0]["name"] == "shop");
        }
    }

    /// Changes each capability through a control node, and checks that the changes reach every node.
    pub(crate) fn change_everything(&mut self, control: usize) {
        self.round += 1;
        let round = self.round;
        println!("round {round} of changes, on {}", NAMES[control]);
        let change = |line: String| self.hosts.until(control, &line, |_| true);

        let listeners: Vec<_> = (0..DB).map(|_| free_address()).collect();
        let from: Vec<_> = NAMES.iter().zip(&listeners).map(|(name, at)| format!("--from {name}={at}")).collect();
        change(format!("link add round-{round} {} --to db-1={}", from.join(" "), self.echo));
        if round > 1 {
            change(format!("link remove round-{}", round - 1));
        }
        change(format!("health server set shop --route round-{round}"));
        change(format!("workload set api --env ROUND={round}"));
        // The balancers share the new primary's epoch through the log.
        for (index, database) in self.databases.iter().enumerate() {
            let mut state = database.says.lock().unwrap();
            let role = if index == round % 2 { "PRIMARY" } else { "SECONDARY" };
            role.clone_into(&mut state.role);
            state.epoch = round as u64 + 1;
        }

        for listener in &listeners {
            Flow::open(*listener);
        }
        std::mem::replace(&mut self.listeners, listeners).into_iter().for_each(until_closed);
        self.assert_serves();
    }

    /// Makes `ams-1` or `ams-2` the leader. A leader that steps down prefers the first of the other nodes.
    pub(crate) fn elect(&self, control: usize) {
        eventually(&format!("{} leads", NAMES[control]), || {
            let leader = self.hosts.until(control, "control list", |list| list["leader"].is_u64())["leader"].clone();
            if leader == control + 1 {
                return Some(());
            }
            self.hosts.cli(control, "control step-down");
            None
        });
    }

    /// Stops the workload, whose replica would outlive its node for some seconds.
    pub(crate) fn stop(self) {
        self.hosts.until(0, "workload stop api", |_| true);
    }
}
