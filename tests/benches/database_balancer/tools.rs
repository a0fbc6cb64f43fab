//! Starts the tools under comparison: HAProxy, nginx and the balancer. Each has one port for the fake node and one for
//! a real PostgreSQL, and all have the same number of threads.

use std::{fs, net::SocketAddr, path::Path, process::Command, time::Duration};

use postroad_test_support::{
    balancer::Balancer,
    process::{Process, ports, program},
    servers::MONITOR_PASSWORD,
};

use crate::node::{self, Node};

/// The thread count for each tool. It matches the balancer, which uses one per core and at least two.
pub(crate) fn threads() -> usize {
    std::thread::available_parallelism().map_or(2, usize::from).max(2)
}

/// One tool.
pub(crate) struct Tool {
    pub(crate) name: &'static str,
    /// The address that forwards to the fake node.
    pub(crate) plain: SocketAddr,
    /// The address that forwards to PostgreSQL.
    pub(crate) postgres: Option<SocketAddr>,
    /// The processes for the plain connections, and those for PostgreSQL.
    pub(crate) pids: [u32; 2],
    _backing: Backing,
}

enum Backing {
    Process { _process: Process },
    Balancers { _balancers: Vec<Balancer> },
}

fn loopback(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
}

/// Starts HAProxy in TCP mode, or returns `None` if it is not installed.
pub(crate) fn haproxy(
    directory: &Path,
    node: SocketAddr,
    postgres: Option<SocketAddr>,
    connections: usize,
) -> Result<Option<Tool>, String> {
    let Some(found) = program("haproxy")? else { return Ok(None) };
    let ports = ports(2)?;
    let mut text = format!(
        "global\n  nbthread {}\n  maxconn {}\ndefaults\n  mode tcp\n  timeout connect 5s\n  timeout client 1h\n  \
         timeout server 1h\n",
        threads(),
        connections + 100
    );
    for (port, to) in ports.iter().zip([Some(node), postgres]) {
        if let Some(to) = to {
            text.extend(["listen p", &port.to_string(), "\n  bind 127.0.0.1:", &port.to_string()]);
            text.extend(["\n  server node ", &to.to_string(), "\n"]);
        }
    }
    let file = directory.join("haproxy.cfg");
    write(&file, &text)?;
    let mut command = Command::new(found);
    started("haproxy", command.arg("-f").arg(file), directory, &ports, postgres).map(Some)
}

/// Where Debian and other distributions install the nginx stream module.
const STREAM_MODULE: &str = "/usr/lib/nginx/modules/ngx_stream_module.so";

/// Starts nginx with its stream module, or returns `None` if it is not installed.
pub(crate) fn nginx(
    directory: &Path,
    node: SocketAddr,
    postgres: Option<SocketAddr>,
    connections: usize,
) -> Result<Option<Tool>, String> {
    let Some(found) = program("nginx")? else { return Ok(None) };
    let ports = ports(2)?;
    let place = directory.display();
    let module =
        if Path::new(STREAM_MODULE).exists() { format!("load_module {STREAM_MODULE};\n") } else { String::new() };
    let mut text = format!(
        "{module}worker_processes {};\ndaemon off;\npid {place}/nginx.pid;\nerror_log {place}/nginx.error;\n\
         events {{ worker_connections {}; }}\nstream {{\n",
        threads(),
        2 * connections + 100
    );
    for (port, to) in ports.iter().zip([Some(node), postgres]) {
        if let Some(to) = to {
            text.extend(["server { listen 127.0.0.1:", &port.to_string(), "; proxy_pass ", &to.to_string()]);
            // Without half-close, nginx would close both sides at the first end of file, and do less work than the
            // others.
            text.push_str("; proxy_timeout 1h; proxy_half_close on; }\n");
        }
    }
    let file = directory.join("nginx.conf");
    write(&file, &(text + "}\n"))?;
    let mut command = Command::new(found);
    started("nginx", command.arg("-c").arg(file), directory, &ports, postgres).map(Some)
}

fn started(
    name: &'static str,
    command: &mut Command,
    directory: &Path,
    ports: &[u16],
    postgres: Option<SocketAddr>,
) -> Result<Tool, String> {
    let mut process = Process::start(name, command, &directory.join(format!("{name}.log")))?;
    process.listens(loopback(ports[0]), Duration::from_secs(10))?;
    let postgres = postgres.map(|_| loopback(ports[1]));
    let pids = [process.pid(); 2];
    Ok(Tool { name, plain: loopback(ports[0]), postgres, pids, _backing: Backing::Process { _process: process } })
}

/// The probe settings for the fake nodes.
pub(crate) fn monitor(period_ms: u64) -> String {
    format!("user = \"monitor\"\ntls = \"disabled\"\nperiod_ms = {period_ms}\ntimeout_ms = 500\nunhealthy_after = 3")
}

/// Starts a balancer for these fake nodes.
pub(crate) fn balance(nodes: &[&Node], period_ms: u64) -> Balancer {
    let lines: String = nodes.iter().map(|node| node.line()).collect();
    let routing = format!("max_lag_bytes = 0\nmax_lag_seconds = 0\n{}", node::CUSTOM);
    Balancer::start("engine = \"custom\"", &lines, &monitor(period_ms), &routing)
}

/// Runs the balancer as an operator would, with one instance for the fake node and one for PostgreSQL.
pub(crate) fn postroad(node: &Node, postgres: Option<SocketAddr>) -> Tool {
    let plain = balance(&[node], 1_000);
    let mut pids = [plain.pid(); 2];
    let address = loopback(plain.rw);
    let mut balancers = vec![plain];
    let postgres = postgres.map(|postgres| {
        let monitor = format!("user = \"monitor\"\npassword = \"{MONITOR_PASSWORD}\"");
        let balancer = Balancer::start("engine = \"postgres\"", &format!("db-1 = \"{postgres}\"\n"), &monitor, "");
        pids[1] = balancer.pid();
        let address = loopback(balancer.rw);
        balancers.push(balancer);
        address
    });
    Tool { name: "postroad", plain: address, postgres, pids, _backing: Backing::Balancers { _balancers: balancers } }
}
