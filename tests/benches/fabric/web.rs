//! Measures the overhead of responses with sizes typical of web traffic, served by nginx.

use std::{
    fs, io,
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use postroad_test_support::{
    bench::{
        figures::median,
        report::{Report, Table},
    },
    process::{Process, ports, program},
};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    runtime::Runtime,
    task::JoinSet,
};

use crate::{
    cluster::{GrowingCluster, Node, until},
    load,
    rounds::{self, Case, Series, Work, in_turn, ratios},
    ssh,
    steps::{AT_A_TIME, REST, Size, goal_between_relays},
    tools::{self, START_WITHIN, loopback, write},
};

/// A file that is requested repeatedly.
#[derive(Clone, Copy)]
struct Requests {
    name: &'static str,
    bytes: usize,
    keeps_connections: bool,
}

const LOADS: [Requests; 3] = [
    Requests { name: "1 MB on a new connection", bytes: 1 << 20, keeps_connections: false },
    Requests { name: "100 kB on a new connection", bytes: 100 << 10, keeps_connections: false },
    Requests { name: "100 kB on a keep-alive connection", bytes: 100 << 10, keeps_connections: true },
];

/// `echo` is the target of the other steps. A new fleet uses it to verify its first link.
pub(crate) fn measure(runtime: &Runtime, echo: SocketAddr, size: Size, report: &mut Report) -> Result<(), String> {
    let directory = tempfile::tempdir().map_err(|error| format!("cannot create a temporary directory: {error}"))?;
    let Some((_nginx, target)) = nginx(directory.path())? else { return Ok(()) };
    let Some(ssh) = ssh::forward(directory.path(), target)? else { return Ok(()) };
    let mut cluster = GrowingCluster::found(None)?;
    let relays = [Node::LEADER, cluster.add_relay()?, cluster.add_relay()?].map(|relay| cluster.pid(relay));
    let consumer = cluster.add_node()?;
    let server = cluster.add_node()?;
    let parts = vec![
        ("consumer", vec![cluster.pid(consumer)]),
        ("relay", relays.into()),
        ("target", vec![cluster.pid(server)]),
    ];
    let link = tools::link(cluster.link(consumer, server, target)?, parts);
    let mut between_relays = runtime.block_on(tools::between_relays(echo))?;
    runtime.block_on(between_relays.link_to(target))?;
    let compared = [&between_relays, &ssh, &link];
    for tool in compared {
        let warm_up = || runtime.block_on(LOADS[0].send(tool.address, Duration::from_millis(200)));
        until("the tool forwards requests", || warm_up().map_err(|error| error.to_string()))?;
    }
    std::thread::sleep(REST);

    let mut table = Table::new(["from nginx, 8 at a time", "", "requests/s", "CPU µs", "of which"]);
    let mut json = Vec::new();
    let mut goals = Vec::new();
    for requests in LOADS {
        let cases = compared.map(|tool| {
            let load = move || {
                let began = Instant::now();
                let count = runtime.block_on(requests.send(tool.address, size.duration))? as f64;
                Ok(Work { units: count / 1e6, figures: vec![count / began.elapsed().as_secs_f64()] })
            };
            Case { name: tool.name.to_owned(), tool, load: Box::new(load) }
        });
        let all = in_turn(&cases, size.rounds.max(3))?;
        for series in &all {
            let rate = series.figure(0);
            let cpu = series.cpu();
            let parts = series.cpu_by_part();
            let load = requests.name.to_owned();
            let tool = series.name.clone();
            json.push(json!({ "load": load, "tool": tool, "per_second": rate, "cpu_us": cpu, "parts": parts.json() }));
            table.row([load, tool, format!("{rate:.0}"), format!("{:.0}", median(&cpu)), parts.text(0)]);
        }
        let to_ssh = |series: &Series| ratios(&series.cpu(), &all[1].cpu());
        goals.push((requests.name, to_ssh(&all[2]), to_ssh(&all[0])));
    }
    report.part("web", "Web server responses", &table, json!(json));
    for (name, through_third_host, between_ends) in goals {
        rounds::goal(report, &format!("CPU for {name}, relative to ssh -L"), &through_third_host, 1.0);
        goal_between_relays(report, &format!("CPU for {name}"), &between_ends);
    }
    runtime.block_on(between_relays.stop());
    println!();
    Ok(())
}

/// Starts nginx with one file of each size, named after its byte count. Returns `None` if nginx is not installed.
fn nginx(directory: &Path) -> Result<Option<(Process, SocketAddr)>, String> {
    let Some(found) = program("nginx")? else { return Ok(None) };
    // The nginx worker runs as another user.
    fs::set_permissions(directory, fs::Permissions::from_mode(0o755)).map_err(|error| error.to_string())?;
    for Requests { bytes, .. } in LOADS {
        write(&directory.join(bytes.to_string()), &"x".repeat(bytes))?;
    }
    let address = loopback(ports(1)?[0]);
    let root = directory.display();
    let config = directory.join("nginx.conf");
    let text = format!(
        "daemon off; pid {root}/nginx.pid; events {{ }}\nhttp {{ access_log off; sendfile on; tcp_nopush on;\n\
         server {{ listen {address}; root {root}; }} }}\n"
    );
    write(&config, &text)?;
    let mut command = Command::new(found);
    let mut server = Process::start("nginx", command.args(["-e", "stderr", "-c"]).arg(config), &directory.join("log"))?;
    server.listens(address, START_WITHIN)?;
    Ok(Some((server, address)))
}

impl Requests {
    /// Sends requests for `duration`, and returns their number.
    async fn send(self, to: SocketAddr, duration: Duration) -> io::Result<u64> {
        let client = || async move {
            let began = Instant::now();
            let mut count = 0;
            let mut kept = None;
            let mut buffer = vec![0; 4 * load::BLOCK_BYTES];
            while began.elapsed() < duration {
                let mut stream = match kept.take() {
                    Some(stream) => stream,
                    None => TcpStream::connect(to).await?,
                };
                kept = self.get(&mut stream, &mut buffer).await?.then_some(stream);
                count += 1;
            }
            Ok(count)
        };
        (0..AT_A_TIME).map(|_| client()).collect::<JoinSet<io::Result<u64>>>().join_all().await.into_iter().sum()
    }

    /// Fetches one response, and returns whether the connection can take another request.
    async fn get(self, stream: &mut TcpStream, buffer: &mut [u8]) -> io::Result<bool> {
        let connection = if self.keeps_connections { "keep-alive" } else { "close" };
        let request = format!("GET /{} HTTP/1.1\r\nHost: localhost\r\nConnection: {connection}\r\n\r\n", self.bytes);
        stream.write_all(request.as_bytes()).await?;
        let mut filled = 0;
        loop {
            match stream.read(&mut buffer[filled..]).await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => filled += count,
            }
            let mut headers = [httparse::EMPTY_HEADER; 16];
            let mut response = httparse::Response::new(&mut headers);
            if let httparse::Status::Complete(length) = response.parse(&buffer[..filled]).map_err(io::Error::other)? {
                if response.code != Some(200) {
                    return Err(io::Error::other(format!("nginx responded with {:?}", response.code)));
                }
                let is_kept = response.headers.iter().any(|header| header.value == b"keep-alive");
                load::receive(stream, (length + self.bytes - filled) as u64, buffer).await?;
                return Ok(is_kept);
            }
        }
    }
}
