//! Runs one round: the load directly against a relay, and then through the balancer, whose relay is finally killed.

use std::{array, fs, path::Path, process::Command, time::Duration};

use postroad::demo::media::{certificate, client, cluster::table};
use postroad_cluster::media::table::RelaySpec;
use postroad_test_support::{
    bench::{
        cost::{exact_cpu_seconds, resident_bytes},
        figures::median,
    },
    paths,
    process::{Process, ports},
};
use serde::Serialize;

use crate::audience::{Audience, Load};

const START_WITHIN: Duration = Duration::from_secs(30);

/// The resources that the load used in one process. A byte is counted once, when it reaches a viewer.
#[derive(Clone, Copy, Serialize)]
pub(crate) struct Cost {
    pub(crate) cpu_seconds_per_gb: f64,
    pub(crate) cpu_ms_per_subscription_second: f64,
    pub(crate) cpu_ms_per_join: f64,
    pub(crate) kib_per_subscription: f64,
}

impl Cost {
    pub(crate) fn median(all: &[Self]) -> Self {
        let median_for = |field: fn(&Self) -> f64| median(&all.iter().map(field).collect::<Vec<_>>());
        Self {
            cpu_seconds_per_gb: median_for(|round| round.cpu_seconds_per_gb),
            cpu_ms_per_subscription_second: median_for(|round| round.cpu_ms_per_subscription_second),
            cpu_ms_per_join: median_for(|round| round.cpu_ms_per_join),
            kib_per_subscription: median_for(|round| round.kib_per_subscription),
        }
    }
}

pub(crate) struct Round {
    pub(crate) relay_alone: Cost,
    pub(crate) relay_behind: Cost,
    pub(crate) balancer: Cost,
    /// Each viewer's stall in seconds, or the reason why not all viewers resumed. The costs are valid in either case.
    pub(crate) silences: Result<Vec<f64>, String>,
}

pub(crate) fn run(python: &Path, load: Load) -> Result<Round, String> {
    let temporary = tempfile::tempdir().map_err(|error| error.to_string())?;
    let directory = temporary.path();
    let fingerprint = certificate::create(&certificate::files(directory)).map_err(|failure| failure.message)?;
    let [alone, first, second, listen, admin] = ports(5)?[..] else { unreachable!("five ports were requested") };

    let (_, [relay_alone]) = costs(&client::server(alone, &fingerprint), load, [&relay(python, directory, alone)?])
        .map_err(|reason| format!("at the relay alone: {reason}"))?;

    let mut in_use = relay(python, directory, first)?;
    let _spare = relay(python, directory, second)?;
    let process = balancer(directory, &table(&[("first", first), ("second", second)], &fingerprint), listen, admin)?;
    let failed = |when: &str, reason| format!("{when}: {reason}\n{}", process.printed());
    let measured = costs(&client::server(listen, &fingerprint), load, [&in_use, &process]);
    let (mut audience, [relay_behind, balancer]) = measured.map_err(|reason| failed("through the balancer", reason))?;
    // If the relay was wrongly considered lost, its viewers have already moved and would not notice the kill.
    if process.printed().contains("WARN") {
        eprintln!("the balancer logged a warning before the kill, so this round is unreliable:\n{}", process.printed());
    }
    let silences = audience.silences(|| in_use.kill()).map_err(|reason| failed("after the kill", reason));
    Ok(Round { relay_alone, relay_behind, balancer, silences })
}

/// Plays the load against a server, and measures these processes in the meantime.
fn costs<const N: usize>(
    server: &RelaySpec,
    load: Load,
    processes: [&Process; N],
) -> Result<(Audience, [Cost; N]), String> {
    let cpu = || processes.map(|process| exact_cpu_seconds(&[process.pid()]));
    let memory = || processes.map(|process| resident_bytes(&[process.pid()]) as f64);
    let idle = cpu();
    let empty = memory();
    let mut audience = Audience::join(server, load)?;
    // The balancer opens its standby sessions during this time, which counts towards the cost of joining.
    std::thread::sleep(Duration::from_secs(3));
    let joined = cpu();
    audience.play()?;
    let played = cpu();
    let full = memory();
    let viewers = load.viewers as f64;
    let costs = array::from_fn(|at| {
        let per_viewer = (played[at] - joined[at]) / viewers;
        Cost {
            cpu_seconds_per_gb: per_viewer * 1e9 / load.bytes_per_viewer() as f64,
            cpu_ms_per_subscription_second: per_viewer * 1e3 / load.seconds as f64,
            cpu_ms_per_join: (joined[at] - idle[at]) * 1e3 / viewers,
            kib_per_subscription: (full[at] - empty[at]) / 1024.0 / viewers,
        }
    });
    Ok((audience, costs))
}

fn relay(python: &Path, directory: &Path, port: u16) -> Result<Process, String> {
    let mut command = Command::new(python);
    let files = certificate::files(directory);
    command.args([concat!(env!("CARGO_MANIFEST_DIR"), "/tests/media/moq_net.py"), "relay", &port.to_string()]);
    command.args([files.certificate, files.key]);
    let mut process = Process::start("the relay", &mut command, &directory.join(format!("relay-{port}.log")))?;
    process.await_output(START_WITHIN, |output| output.lines().any(|line| line == "ready").then_some(()))?;
    Ok(process)
}

fn balancer(directory: &Path, table: &str, listen: u16, admin: u16) -> Result<Process, String> {
    let file = directory.join("table.toml");
    let files = certificate::files(directory);
    fs::write(&file, table).map_err(|error| error.to_string())?;
    let mut command = Command::new(paths::program());
    command.args(["balancer", "media", "--table"]).arg(file);
    command.args(["--listen", &format!("127.0.0.1:{listen}"), "--admin", &format!("127.0.0.1:{admin}")]);
    command.arg("--certificate").arg(files.certificate).arg("--key").arg(files.key);
    let mut process = Process::start("the balancer", &mut command, &directory.join("balancer.log"))?;
    process.listens(([127, 0, 0, 1], admin).into(), START_WITHIN)?;
    Ok(process)
}
