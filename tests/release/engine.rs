//! Tests a node with a real engine that is missing, loses responses, restarts, or is Podman.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::Shutdown,
    os::unix::net::{UnixListener, UnixStream},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    thread,
};

use postroad_test_support::engines::{
    EngineBed,
    engine::{Cgroups, Product, Setup},
    image::Image,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

/// Without a lease, one host is enough, and a busy machine cannot cause a replica to restart with a new epoch.
const HERE: &str = "--on ams-1 --mode available --prove-after 1";

const PORT: &str = "--port 80 --from ams-1=127.0.0.1:9000";

/// A web server that also prints numbered lines, so that duplicated log lines can be detected.
const COUNTING: &str = "trap 'exit 0' TERM; echo \"$POSTROAD_EPOCH\" >/www/epoch; httpd -p 80 -h /www; \
                        while :; do n=$((n + 1)); echo \"line $POSTROAD_EPOCH $n\"; sleep 0.2; done";

/// One host with a node, and with the image `web:1`.
fn host(setup: Setup) -> Option<EngineBed> {
    let mut bed = EngineBed::with(&[setup])?;
    bed.load(&Image::web("web:1", "one").script(COUNTING));
    bed.start_fleet();
    Some(bed)
}

#[track_caller]
fn add_web(bed: &EngineBed) {
    bed.hosts.say(0, &format!("workload add web --image web:1 {HERE} {PORT}")).done();
}

/// The containers with a workload's label, in any state.
fn containers_of(bed: &EngineBed, workload: &str) -> Vec<Value> {
    let is_of = |container: &Value| container["Labels"]["postroad.workload"] == workload;
    bed.engine(0).containers().into_iter().filter(is_of).collect()
}

/// Waits until a workload has exactly one container, which runs under a later epoch than `after`.
#[track_caller]
fn only_container(bed: &EngineBed, workload: &str, after: u64) -> (u64, Value) {
    let mut found = None;
    bed.eventually(&format!("{workload} has one container, of an epoch after {after}"), || {
        let [only] = &containers_of(bed, workload)[..] else { return false };
        let epoch: u64 = only["Labels"]["postroad.epoch"].as_str().unwrap().parse().unwrap();
        let inspected = bed.engine(0).inspect(only["Id"].as_str().unwrap());
        found = (epoch > after && inspected["State"]["Running"] == true).then_some((epoch, inspected));
        found.is_some()
    });
    found.unwrap()
}

#[track_caller]
fn serves(bed: &EngineBed, epoch: u64) {
    let page = || bed.engine(0).try_run("timeout 20 busybox wget -q -O - http://127.0.0.1:9000/epoch");
    bed.eventually(&format!("epoch {epoch} answers"), || page().is_ok_and(|page| page == epoch.to_string()));
}

#[track_caller]
fn shows(bed: &EngineBed, line: &str, words: &str) {
    bed.hosts.until(0, line, |shown| shown.to_string().contains(words));
}

fn kill(container: &Value) {
    let pid = container["State"]["Pid"].as_i64().unwrap();
    kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), Signal::KILL).unwrap();
}

/// Waits for a line after `after`, checks that no line is duplicated, and returns the number of the last line.
#[track_caller]
fn logged(bed: &EngineBed, epoch: u64, after: u64) -> u64 {
    let numbers = |logs: &Value| -> Vec<u64> {
        let number = |rest: &str| rest.split('"').next().unwrap().parse().unwrap();
        logs.to_string().split(&format!("\"line {epoch} ")).skip(1).map(number).collect()
    };
    let numbers = numbers(&bed.hosts.until(0, "workload logs web", |logs| numbers(logs).last() > Some(&after)));
    assert!(numbers.is_sorted_by(|one, next| one < next), "{numbers:?}");
    numbers[numbers.len() - 1]
}

/// A proxy between a node and its engine. For each of `losses`, the first request that contains all of its words is
/// executed, but the response is dropped.
fn lose_answers(socket: &Path, engine: PathBuf, losses: &Arc<Mutex<Vec<[&'static str; 2]>>>) {
    let listener = UnixListener::bind(socket).unwrap();
    let losses = Arc::clone(losses);
    let pass = move |mut node: UnixStream| -> io::Result<()> {
        let mut engine = UnixStream::connect(&engine)?;
        let mut head = [0; 512];
        let length = node.read(&mut head)?;
        engine.write_all(&head[..length])?;
        let request = String::from_utf8_lossy(&head[..length]).lines().next().unwrap_or_default().to_owned();
        let mut from = node.try_clone()?;
        let mut to = engine.try_clone()?;
        thread::spawn(move || io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Both)));
        let mut losses = losses.lock().unwrap();
        let lost = losses.iter().position(|words| words.iter().all(|word| request.contains(word)));
        let is_lost = lost.map(|at| losses.remove(at)).is_some();
        drop(losses);
        if is_lost {
            engine.read_exact(&mut [0])?;
        } else {
            io::copy(&mut engine, &mut node)?;
        }
        node.shutdown(Shutdown::Both)
    };
    thread::spawn(move || {
        for node in listener.incoming().map_while(Result::ok) {
            let pass = pass.clone();
            thread::spawn(move || pass(node));
        }
    });
}

#[test]
fn missing_or_hung_engine_and_lost_responses_only_delay_start() {
    let Some(mut bed) = EngineBed::new(1) else { return };
    let socket = bed.hosts.path("lossy.sock");
    let losses = Arc::new(Mutex::new(Vec::new()));
    lose_answers(&socket, bed.engine(0).socket(), &losses);
    bed.hosts.configure(0, &format!("[workload]\nrun = \"on\"\nengine = \"unix://{}\"\n", socket.display()));
    bed.load(&Image::web("web:1", "one"));
    bed.start_fleet();
    add_web(&bed);
    let (first, container) = only_container(&bed, "web", 0);
    serves(&bed, first);

    let starts = || bed.hosts.log(0).matches("starting replica").count();

    // The next replica first finds no socket, and then loses the responses to its create and start requests.
    let away = socket.with_extension("away");
    fs::rename(&socket, &away).unwrap();
    kill(&container);
    shows(&bed, "workload show web", "lossy.sock does not exist");
    losses.lock().unwrap().extend([["POST", "/containers/create"], ["POST", "/start "]]);
    fs::rename(&away, &socket).unwrap();
    let (second, container) = only_container(&bed, "web", first);
    serves(&bed, second);
    assert_eq!((starts(), losses.lock().unwrap().len()), (2, 0), "{}", bed.logs());

    bed.engine(0).hang();
    serves(&bed, second);
    kill(&container);
    shows(&bed, "workload show web", "lossy.sock did not respond within");
    bed.engine(0).resume();
    let (third, _) = only_container(&bed, "web", second);
    serves(&bed, third);
    assert_eq!(starts(), 3, "{}", bed.logs());
}

#[test]
fn replica_survives_live_restore_and_node_restart_and_stale_health_is_detected() {
    let Some(mut bed) = host(Setup { arguments: vec!["--live-restore".to_owned()], ..Setup::default() }) else {
        return;
    };
    let check = json!({ "Test": ["CMD", "true"], "Interval": 1_000_000_000_u64, "Timeout": 3_000_000_000_u64 });
    bed.load(&Image::web("checked:1", "one").set("Healthcheck", check));
    add_web(&bed);
    bed.hosts.say(0, &format!("workload add checked --image checked:1 {HERE} --health-interval 1")).done();
    let (epoch, before) = only_container(&bed, "web", 0);
    let (_, checked) = only_container(&bed, "checked", 0);
    let mut line = logged(&bed, epoch, 0);

    bed.engine(0).stop();
    serves(&bed, epoch);
    bed.engine(0).start();
    let last_check = |bed: &EngineBed| {
        let log = bed.engine(0).inspect(checked["Id"].as_str().unwrap())["State"]["Health"]["Log"].clone();
        log.as_array().and_then(|log| log.last().cloned())
    };
    let after_restart = last_check(&bed);
    line = logged(&bed, epoch, line + 10);
    // Docker 20.10 stops running health checks after a live restore, while later releases resume them.
    bed.eventually("the engine checks again, or its verdict is too old", || {
        let is_checked = last_check(&bed).is_some_and(|last| Some(last) != after_restart);
        is_checked || bed.hosts.say(0, "workload show checked").json.to_string().contains(" s old")
    });

    bed.hosts.signal(0, Signal::TERM);
    bed.hosts.start(0);
    serves(&bed, epoch);
    logged(&bed, epoch, logged(&bed, epoch, line) + 5);
    let (same, after) = only_container(&bed, "web", 0);
    assert_eq!((same, &after["State"]["Pid"]), (epoch, &before["State"]["Pid"]));
}

#[test]
fn restart_or_reboot_removes_only_our_stopped_containers() {
    let Some(mut bed) = host(Setup::default()) else { return };
    let labels = "--label postroad.workload=old --label postroad.epoch=1 --label postroad.owner=another";
    bed.engine(0).run(&format!(
        "docker create --pull never --name web web:1; docker create --pull never --name old-1 {labels} web:1"
    ));
    add_web(&bed);
    let (first, _) = only_container(&bed, "web", 0);

    bed.engine(0).stop();
    shows(&bed, "workload show web", "while the container engine was down");
    bed.engine(0).start();
    let (second, container) = only_container(&bed, "web", first);
    serves(&bed, second);

    bed.power_off(0);
    bed.power_on(0);
    let id = container["Id"].as_str().unwrap();
    assert_eq!(bed.engine(0).running(), Vec::<String>::new());
    let (status, answer) = bed.engine(0).api("POST", &format!("/containers/{id}/start"), &Value::Null);
    assert!(status >= 400, "a container started without its gate: {status} {answer}");
    bed.hosts.start(0);
    serves(&bed, only_container(&bed, "web", second).0);
    for stranger in ["web", "old-1"] {
        assert_eq!(bed.engine(0).inspect(stranger)["State"]["Status"], "created", "{stranger}");
    }
}

#[test]
fn container_supports_secrets_limits_exec_and_failure_reports() {
    let Some(bed) = host(Setup { cgroups: Cgroups::Machine, ..Setup::default() }) else { return };
    let exec = |timeout: &str, script: &str| {
        let line = ["--json", "workload", "exec", "web", "--timeout", timeout, "--", "sh", "-c", script];
        let output = bed.hosts.command(0, &line).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    bed.engine(0).run("printf hunter2 | postroad secret set db");
    let settings = "--user nobody --memory 64M --secret-env PASSWORD=db --secret-file db=key";
    let script = "trap 'exit 0' TERM; until [ -e /tmp/fail ]; do sleep 0.1; done; echo last words >&2; exit 7";
    bed.load(&Image::busybox("job:1").script(script));
    bed.hosts.say(0, &format!("workload add web --image job:1 {HERE} {settings}")).done();
    let (first, container) = only_container(&bed, "web", 0);
    assert_eq!(container["HostConfig"]["Memory"], 64 << 20);
    let usage = |shown: &Value| shown["status"]["copies"][0]["usage"]["cpu_ms"].as_u64();
    bed.hosts.until(0, "workload show web", |shown| usage(shown) > Some(0));

    let said = exec("30", "echo $(id -un) $PASSWORD $(cat /run/postroad/secrets/key); echo oh >&2");
    let said: Value = serde_json::from_str(&said).unwrap();
    let stdout = &said["data"]["stdout"];
    let stderr = &said["data"]["stderr"];
    assert_eq!((stdout, stderr), (&json!("nobody hunter2 hunter2\n"), &json!("oh\n")), "{said}");
    exec("2", "sleep 1234 & sleep 1234");
    bed.eventually("the command is killed at its timeout", || {
        let processes = exec("30", "ps");
        processes.contains("PID") && !processes.contains("sleep 1234")
    });

    exec("30", "touch /tmp/fail");
    shows(&bed, "workload show web", "stopped with exit status 7");
    shows(&bed, "workload logs web", "last words");
    only_container(&bed, "web", first);

    bed.load(&Image::busybox("broken:1").set("Cmd", json!(["/no/such/program"])));
    bed.hosts.say(0, &format!("workload add broken --image broken:1 {HERE} --detach")).done();
    shows(&bed, "workload show broken", "/no/such/program");
}

#[test]
fn container_that_replaces_original_is_stopped_but_not_removed() {
    let Some(bed) = host(Setup::default()) else { return };
    let run = "docker run --detach --pull never --name web --restart always web:1";
    let original = bed.engine(0).run(run);
    bed.hosts.say(0, &format!("workload adopt web {HERE} {PORT} --yes")).done();
    assert_eq!(bed.engine(0).inspect(&original)["HostConfig"]["RestartPolicy"]["Name"], "no");

    let newcomer = bed.engine(0).run(&format!("docker rm --force web >/dev/null; {run}"));
    shows(&bed, "workload show web", "docker rm web");
    assert_eq!(bed.engine(0).inspect(&newcomer)["State"]["Status"], "exited");
    serves(&bed, only_container(&bed, "web", 0).0);
    bed.engine(0).run("docker rm web");
    bed.hosts.until(0, "workload show web", |shown| !shown.to_string().contains("docker rm web"));
}

#[test]
fn podman_runs_and_replaces_a_container() {
    let Some(bed) = host(Setup { product: Product::Podman, ..Setup::default() }) else { return };
    add_web(&bed);
    let (first, container) = only_container(&bed, "web", 0);
    serves(&bed, first);
    logged(&bed, first, 0);
    assert_eq!(bed.hosts.say(0, "workload exec web -- cat /www/index.html").done()["stdout"], "one");

    kill(&container);
    serves(&bed, only_container(&bed, "web", first).0);
    bed.hosts.say(0, "workload stop web").done();
    bed.eventually("its container is removed", || containers_of(&bed, "web").is_empty());
}
