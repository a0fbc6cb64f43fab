//! Benchmarks idle CPU usage, `plan`, `apply` and failover with 100 small sites. Each of the three nodes is both a
//! control node and a relay. The goals are ratios, so each result is compared with a small fleet.

mod bed;
mod processes;

use std::{thread::sleep, time::Duration};

use postroad_test_support::{
    bench::{
        figures::median,
        report::{Report, Table},
    },
    ports::free_ports,
    workloads::NAMES,
};
use serde_json::json;

use self::bed::SiteEnv;

const SITES: usize = 100;

/// The default of `--prove-after`. Until then a replica is checked every second, so it is not idle.
const TRIAL: Duration = Duration::from_mins(1);

pub(crate) fn run() {
    let mut report = Report::default();
    // The small fleet has its own cluster, so that the large one starts with an empty log.
    let mut env = SiteEnv::start();
    let ports = free_ports(SITES / 10);
    let single_applies = [0, 1, 2].map(|site| env.apply(&env.write_sites(site..=site, &ports)));
    let one_failover = env.fail_over(&ports[..3]);
    let files = env.write_sites(0..ports.len(), &ports);
    env.apply(&files);
    let plan_of_few = env.plan(&files, 0);
    drop(env);

    let mut env = SiteEnv::start();
    let without_sites = env.cpu_at_rest();
    // These files are never applied, so their ports need not be free. A cluster may have 200 workloads with a lease.
    let ports: Vec<u16> = (20_000..20_500).collect();
    let seconds = [20, 200].map(|count| env.plan(&env.write_sites(0..count, &ports), count));
    compare(&mut report, "plan of new workloads", [20, 200], seconds, 10.0);
    let seconds = [50, 500].map(|count| env.plan(&env.write_links(&ports[..count]), count));
    compare(&mut report, "plan of new links", [50, 500], seconds, 10.0);

    let ports = free_ports(SITES);
    let files = env.write_sites(0..SITES, &ports);
    let seconds = [median(&single_applies), env.apply(&files)];
    compare(&mut report, "apply of new workloads", [1, SITES], seconds, 10.0);

    sleep(TRIAL);
    env.await_all(|site| site["state"] == "running" && site["rollout"]["state"] == "done");
    report_rest(&mut report, &without_sites, &env.cpu_at_rest());
    let seconds = [plan_of_few, env.plan(&files, 0)];
    compare(&mut report, "plan of applied workloads", [SITES / 10, SITES], seconds, 10.0);

    let seconds = [one_failover, env.fail_over(&ports)];
    compare(&mut report, "failover of a dead host's workloads", [1, SITES.div_ceil(3)], seconds, 2.0);
    report.finish();
}

/// Prints the times for the small and the large count, and compares their ratio with the goal.
fn compare(report: &mut Report, what: &str, counts: [usize; 2], seconds: [f64; 2], ratio_max: f64) {
    let mut table = Table::new(["count", "seconds"]);
    for (count, seconds) in counts.iter().zip(seconds) {
        table.row([count.to_string(), format!("{seconds:.3}")]);
    }
    report.part(what, &format!("\n{what}"), &table, json!({ "counts": counts, "seconds": seconds }));
    report.goal(
        &format!("{what}, time for {} relative to {}", counts[1], counts[0]),
        seconds[1] / seconds[0],
        ratio_max,
        " ×",
    );
}

fn report_rest(report: &mut Report, without_sites: &[f64; 6], with_sites: &[f64; 6]) {
    let mut table = Table::new(["% of a core", "no sites", &format!("{SITES} sites"), "ratio"]);
    let mut worst = 0.0_f64;
    for (host, name) in NAMES.iter().enumerate() {
        let before = without_sites[host];
        let node = with_sites[host];
        let keepers = with_sites[NAMES.len() + host];
        let ratio = node / before;
        worst = worst.max(ratio);
        table.row([(*name).to_owned(), format!("{before:.2}"), format!("{node:.2}"), format!("{ratio:.1}")]);
        table.row(["  its keepers".to_owned(), "-".to_owned(), format!("{keepers:.2}"), String::new()]);
    }
    report.part("rest", "\nIdle CPU time", &table, json!({ "before": without_sites, "after": with_sites }));
    report.goal(&format!("CPU time of the worst node with {SITES} idle sites, relative to no sites"), worst, 5.0, " ×");
}
