//! Commands wait for a replica to start for as long as its node does.

use std::{thread::sleep, time::Duration};

use postroad_test_support::paths;

use super::Server;

/// Longer than the 30 s after which commands give up if no replica is starting.
const SLOW_START: Duration = Duration::from_secs(40);

#[test]
fn commands_wait_for_the_start_period_unless_they_have_a_timeout() {
    let server = Server::start("");
    let hosts = &server.hosts;
    let postroad = paths::program();
    let serve = format!("exec '{postroad}' demo --web-server {}", server.port);
    server.write("app.sh", &format!("echo recovering\nuntil rm ready 2>/dev/null; do sleep 0.2; done\n{serve}\n"));
    server.write("ready", "");
    server.add("/bin/sh app.sh", &["--drain", "0"]).unwrap();
    hosts.cli(0, "workload wait app").done();
    hosts.cli(0, "workload stop app").done();

    let start = hosts.begin(0, "workload start app");
    hosts.until(0, "workload show app", |app| app["status"]["copies"][0]["failed_check"].is_string());
    let wait = hosts.begin(0, "workload wait app");
    let impatient = hosts.begin(0, "workload set app --on any --timeout 2");
    sleep(SLOW_START);
    server.write("ready", "");
    let ends = [start.end(), wait.end()];
    let impatient = impatient.end();
    hosts.cli(0, "workload stop app").done();
    for end in ends {
        end.done();
    }
    assert!(impatient.exit == 5 && impatient.json["data"]["output"] == "recovering", "{}", impatient.text);
}
