//! Measures the memory that slow clients use, and the throughput of a concurrent fast client.

use std::{
    io::{self, Read as _, Write as _},
    net::TcpStream,
    sync::atomic::{AtomicBool, Ordering},
    thread::{self, sleep},
    time::{Duration, Instant},
};

use postroad_cluster::limits::FLOW_BUDGET_BYTES;
use postroad_test_support::{
    bench::{
        cost::own_bytes,
        figures::median,
        report::{Report, Table},
    },
    hosts::WAIT_TIMEOUT,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;

use crate::tools::{ComparedSite, FAR, LARGE_BYTES, NGINX, Tool};

/// For each crowd: the number of clients, the MB that all nodes together may use above their idle memory, and the
/// options for nginx's listeners. With the usual 4 MB per socket, the larger crowd would exhaust the kernel's TCP
/// memory.
const CROWDS: [(usize, f64, &str); 2] =
    [(200, 64.0, ""), (2_000, FLOW_BUDGET_BYTES as f64 / 1e6, "sndbuf=64k backlog=4096")];

/// Each client reads this much per interval, which is 20 kB/s.
const READ_BYTES: usize = 5_000;
const READ_INTERVAL: Duration = Duration::from_millis(250);

/// How long the memory is watched.
const DURATION: Duration = Duration::from_secs(20);

/// The number of downloads by the fast client.
const DOWNLOADS: usize = 9;

fn request(tool: &Tool) -> io::Result<TcpStream> {
    let mut tcp = TcpStream::connect(("127.0.0.1", tool.ports.plain))?;
    tcp.set_read_timeout(Some(WAIT_TIMEOUT))?;
    tcp.write_all(format!("GET {}/large HTTP/1.1\r\nHost: localhost\r\n\r\n", tool.path).as_bytes())?;
    Ok(tcp)
}

/// The throughput in MB/s of a client that reads as fast as possible.
fn fast_rate(tool: &Tool) -> io::Result<f64> {
    let mut buffer = vec![0; LARGE_BYTES];
    let mut rates = Vec::new();
    for _ in 0..DOWNLOADS {
        let began = Instant::now();
        request(tool)?.read_exact(&mut buffer)?;
        rates.push(LARGE_BYTES as f64 / 1e6 / began.elapsed().as_secs_f64());
    }
    Ok(median(&rates))
}

/// Fails if a client is rejected or disconnected.
fn read_slowly(tool: &Tool, count: usize, is_over: &AtomicBool) -> io::Result<()> {
    let mut clients = (0..count).map(|_| request(tool)).collect::<io::Result<Vec<_>>>()?;
    while !is_over.load(Ordering::Relaxed) {
        let began = Instant::now();
        for client in &mut clients {
            client.read_exact(&mut [0; READ_BYTES])?;
        }
        sleep(READ_INTERVAL.saturating_sub(began.elapsed()));
    }
    Ok(())
}

/// The tool's peak memory while it serves a crowd of slow clients, and the throughput of a fast client at that time.
fn beside_crowd(tool: &Tool, count: usize) -> io::Result<(u64, f64)> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let crowd = scope.spawn(|| read_slowly(tool, count, &is_over));
        let began = Instant::now();
        let mut peak_bytes = 0;
        while began.elapsed() < DURATION {
            sleep(READ_INTERVAL);
            peak_bytes = peak_bytes.max(own_bytes(&tool.pids));
        }
        let rate = fast_rate(tool);
        is_over.store(true, Ordering::Relaxed);
        crowd.join().expect("the client thread panicked")?;
        Ok((peak_bytes, rate?))
    })
}

pub(crate) fn measure(report: &mut Report) -> Result<(), String> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).map_err(|error| error.to_string())?;
    for (count, goal_mb, options) in CROWDS {
        // Start new processes, because memory freed by an earlier load would hide the memory of the clients.
        let site = ComparedSite::listening_with(options)?;
        let mut table = Table::new(["", "peak MB above idle", "fast client, MB/s", "fast client alone, MB/s"]);
        let mut figures = Vec::new();
        let mut own_mb = 0.0;
        for tool in site.tools.iter().filter(|tool| [NGINX, FAR].contains(&tool.name)) {
            let failed = |error| format!("{count} clients of {}: {error}", tool.name);
            let at_rest = own_bytes(&tool.pids);
            let (peak_bytes, beside) = beside_crowd(tool, count).map_err(failed)?;
            sleep(Duration::from_secs(2));
            let alone = fast_rate(tool).map_err(failed)?;
            let mb = peak_bytes.saturating_sub(at_rest) as f64 / 1e6;
            table.row([tool.name.to_owned(), format!("{mb:.0}"), format!("{beside:.0}"), format!("{alone:.0}")]);
            figures.push(json!({ "tool": tool.name, "mb": mb, "beside_mb_s": beside, "alone_mb_s": alone }));
            if tool.name == FAR {
                own_mb = mb;
            }
        }
        report.part(&format!("slow_{count}"), &format!("{count} clients at 20 kB/s"), &table, json!(figures));
        report.goal(&format!("{count} slow clients: total memory of all nodes"), own_mb, goal_mb, " MB");
    }
    Ok(())
}
