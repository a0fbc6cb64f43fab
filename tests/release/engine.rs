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
    EngineEnv,
    engine::{Cgroups, Product, Setup, compose_tool},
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
fn host(setup: Setup) -> Option<EngineEnv> {
    let mut env = EngineEnv::with(&[setup])?;
    env.load(&Image::web("web:1", "one").script(COUNTING));
    env.start_fleet();
    Some(env)
}

#[track_caller]
fn add_web(env: &EngineEnv) {
    env.hosts.cli(0, &format!("workload add web --image web:1 {HERE} {PORT}")).done();
}

/// The containers with a workload's label, in any state.
fn containers_of(env: &EngineEnv, workload: &str) -> Vec<Value> {
    let is_of = |container: &Value| container["Labels"]["postroad.workload"] == workload;
    env.engine(0).containers().into_iter().filter(is_of).collect()
}

/// Waits until a workload has exactly one container, which runs under a later epoch than `after`.
#[track_caller]
fn only_container(env: &EngineEnv, workload: &str, after: u64) -> (u64, Value) {
    let mut found = None;
    env.eventually(&format!("{workload} has one container, of an epoch after {after}"), || {
        let [only] = &containers_of(env, workload)[..] else { return false };
        let epoch: u64 = only["Labels"]["postroad.epoch"].as_str().unwrap().parse().unwrap();
        let inspected = env.engine(0).inspect(only["Id"].as_str().unwrap());
        found = (epoch > after && inspected["State"]["Running"] == true).then_some((epoch, inspected));
        found.is_some()
    });
    found.unwrap()
}

#[track_caller]
fn serves(env: &EngineEnv, epoch: u64) {
    let page = || env.engine(0).try_run("timeout 20 busybox wget -q -O - http://127.0.0.1:9000/epoch");
    env.eventually(&format!("epoch {epoch} responds"), || page().is_ok_and(|page| page == epoch.to_string()));
}

#[track_caller]
fn shows(env: &EngineEnv, line: &str, words: &str) {
    env.hosts.until(0, line, |shown| shown.to_string().contains(words));
}

fn kill(container: &Value) {
    let pid = container["State"]["Pid"].as_i64().unwrap();
    kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), Signal::KILL).unwrap();
}

/// Waits for a line after `after`, checks that no line is duplicated, and returns the number of the last line.
#[track_caller]
fn logged(env: &EngineEnv, epoch: u64, after: u64) -> u64 {
    let numbers = |logs: &Value| -> Vec<u64> {
        let number = |rest: &str| rest.split('"').next().unwrap().parse().unwrap();
        logs.to_string().split(&format!("\"line {epoch} ")).skip(1).map(number).collect()
    };
    let numbers = numbers(&env.hosts.until(0, "workload logs web", |logs| numbers(logs).last() > Some(&after)));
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
    let Some(mut env) = EngineEnv::new(1) else { return };
    let socket = env.hosts.path("lossy.sock");
    let losses = Arc::new(Mutex::new(Vec::new()));
    lose_answers(&socket, env.engine(0).socket(), &losses);
    env.hosts.configure(0, &format!("[workload]\nrun = \"on\"\nengine = \"unix://{}\"\n", socket.display()));
    env.load(&Image::web("web:1", "one"));
    env.start_fleet();
    add_web(&env);
    let (first, container) = only_container(&env, "web", 0);
    serves(&env, first);

    let starts = || env.hosts.log(0).matches("starting replica").count();

    // The next replica first finds no socket, and then loses the responses to its create and start requests.
    let away = socket.with_extension("away");
    fs::rename(&socket, &away).unwrap();
    kill(&container);
    shows(&env, "workload show web", "lossy.sock does not exist");
    losses.lock().unwrap().extend([["POST", "/containers/create"], ["POST", "/start "]]);
    fs::rename(&away, &socket).unwrap();
    let (second, container) = only_container(&env, "web", first);
    serves(&env, second);
    assert_eq!((starts(), losses.lock().unwrap().len()), (2, 0), "{}", env.logs());

    env.engine(0).hang();
    serves(&env, second);
    kill(&container);
    shows(&env, "workload show web", "lossy.sock did not respond within");
    env.engine(0).resume();
    let (third, _) = only_container(&env, "web", second);
    serves(&env, third);
    assert_eq!(starts(), 3, "{}", env.logs());
}

#[test]
fn replica_survives_live_restore_and_node_restart_and_stale_health_is_detected() {
    let Some(mut env) = host(Setup { arguments: vec!["--live-restore".to_owned()], ..Setup::default() }) else {
        return;
    };
    let check = json!({ "Test": ["CMD", "true"], "Interval": 1_000_000_000_u64, "Timeout": 3_000_000_000_u64 });
    env.load(&Image::web("checked:1", "one").set("Healthcheck", check));
    add_web(&env);
    env.hosts.cli(0, &format!("workload add checked --image checked:1 {HERE} --health-interval 1")).done();
    let (epoch, before) = only_container(&env, "web", 0);
    let (_, checked) = only_container(&env, "checked", 0);
    let mut line = logged(&env, epoch, 0);

    env.engine(0).stop();
    serves(&env, epoch);
    env.engine(0).start();
    let last_check = |env: &EngineEnv| {
        let log = env.engine(0).inspect(checked["Id"].as_str().unwrap())["State"]["Health"]["Log"].clone();
        log.as_array().and_then(|log| log.last().cloned())
    };
    let after_restart = last_check(&env);
    line = logged(&env, epoch, line + 10);
    // Docker 20.10 stops running health checks after a live restore, while later releases resume them.
    env.eventually("the engine checks again, or its result is stale", || {
        let is_checked = last_check(&env).is_some_and(|last| Some(last) != after_restart);
        is_checked || env.hosts.cli(0, "workload show checked").json.to_string().contains(" s old")
    });

    env.hosts.signal(0, Signal::TERM);
    env.hosts.start(0);
    serves(&env, epoch);
    logged(&env, epoch, logged(&env, epoch, line) + 5);
    let (same, after) = only_container(&env, "web", 0);
    assert_eq!((same, &after["State"]["Pid"]), (epoch, &before["State"]["Pid"]));
}

#[test]
fn restart_or_reboot_removes_only_our_stopped_containers() {
    let Some(mut env) = host(Setup::default()) else { return };
    let labels = "--label postroad.workload=old --label postroad.epoch=1 --label postroad.owner=another";
    env.engine(0).run(&format!(
        "docker create --pull never --name web web:1; docker create --pull never --name old-1 {labels} web:1"
    ));
    add_web(&env);
    let (first, _) = only_container(&env, "web", 0);

    env.engine(0).stop();
    shows(&env, "workload show web", "while the container engine was down");
    env.engine(0).start();
    let (second, container) = only_container(&env, "web", first);
    serves(&env, second);

    env.power_off(0);
    env.power_on(0);
    let id = container["Id"].as_str().unwrap();
    assert_eq!(env.engine(0).running(), Vec::<String>::new());
    let (status, response) = env.engine(0).api("POST", &format!("/containers/{id}/start"), &Value::Null);
    assert!(status >= 400, "a container started without its gate: {status} {response}");
    env.hosts.start(0);
    serves(&env, only_container(&env, "web", second).0);
    for stranger in ["web", "old-1"] {
        assert_eq!(env.engine(0).inspect(stranger)["State"]["Status"], "created", "{stranger}");
    }
}

#[test]
fn container_supports_secrets_limits_exec_and_failure_reports() {
    let Some(env) = host(Setup { cgroups: Cgroups::Machine, ..Setup::default() }) else { return };
    let exec = |timeout: &str, script: &str| {
        let line = ["--json", "workload", "exec", "web", "--timeout", timeout, "--", "sh", "-c", script];
        let output = env.hosts.command(0, &line).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    env.engine(0).run("printf hunter2 | postroad secret set db");
    let settings = "--user nobody --memory 64M --secret-env PASSWORD=db --secret-file db=key";
    let script = "trap 'exit 0' TERM; until [ -e /tmp/fail ]; do sleep 0.1; done; echo last words >&2; exit 7";
    env.load(&Image::busybox("job:1").script(script));
    env.hosts.cli(0, &format!("workload add web --image job:1 {HERE} {settings}")).done();
    let (first, container) = only_container(&env, "web", 0);
    assert_eq!(container["HostConfig"]["Memory"], 64 << 20);
    let usage = |shown: &Value| shown["status"]["copies"][0]["usage"]["cpu_ms"].as_u64();
    env.hosts.until(0, "workload show web", |shown| usage(shown) > Some(0));

    let printed = exec("30", "echo $(id -un) $PASSWORD $(cat /run/postroad/secrets/key); echo oh >&2");
    let printed: Value = serde_json::from_str(&printed).unwrap();
    let stdout = &printed["data"]["stdout"];
    let stderr = &printed["data"]["stderr"];
    assert_eq!((stdout, stderr), (&json!("nobody hunter2 hunter2\n"), &json!("oh\n")), "{printed}");
    exec("2", "sleep 1234 & sleep 1234");
    env.eventually("the command is killed at its timeout", || {
        let processes = exec("30", "ps");
        processes.contains("PID") && !processes.contains("sleep 1234")
    });

    exec("30", "touch /tmp/fail");
    // If the engine is slow to report the exit, the node uses the keeper's report, which has different wording.
    let reports = ["its container stopped with exit status 7", "its program exited with status 7"];
    env.hosts.until(0, "workload show web", |shown| reports.iter().any(|report| shown.to_string().contains(report)));
    shows(&env, "workload logs web", "last words");
    only_container(&env, "web", first);

    env.load(&Image::busybox("broken:1").set("Cmd", json!(["/no/such/program"])));
    env.hosts.cli(0, &format!("workload add broken --image broken:1 {HERE} --detach")).done();
    shows(&env, "workload show broken", "/no/such/program");
}

#[test]
fn container_that_replaces_original_is_stopped_but_not_removed() {
    let Some(env) = host(Setup::default()) else { return };
    let run = "docker run --detach --pull never --name web --restart always web:1";
    let original = env.engine(0).run(run);
    env.hosts.cli(0, &format!("workload adopt web {HERE} {PORT} --yes")).done();
    assert_eq!(env.engine(0).inspect(&original)["HostConfig"]["RestartPolicy"]["Name"], "no");

    let newcomer = env.engine(0).run(&format!("docker rm --force web >/dev/null; {run}"));
    shows(&env, "workload show web", "docker rm web");
    assert_eq!(env.engine(0).inspect(&newcomer)["State"]["Status"], "exited");
    serves(&env, only_container(&env, "web", 0).0);
    env.engine(0).run("docker rm web");
    env.hosts.until(0, "workload show web", |shown| !shown.to_string().contains("docker rm web"));
}

#[test]
fn podman_runs_and_replaces_a_container() {
    let Some(env) = host(Setup { product: Product::Podman, ..Setup::default() }) else { return };
    add_web(&env);
    let (first, container) = only_container(&env, "web", 0);
    serves(&env, first);
    logged(&env, first, 0);
    assert_eq!(env.hosts.cli(0, "workload exec web -- cat /www/index.html").done()["stdout"], "one");

    kill(&container);
    serves(&env, only_container(&env, "web", first).0);
    env.hosts.cli(0, "workload stop web").done();
    env.eventually("its container is removed", || containers_of(&env, "web").is_empty());
}

#[test]
fn podman_runs_one_off_commands_for_containers_and_projects() {
    let Some(_) = compose_tool() else { return };
    let Some(env) = host(Setup { product: Product::Podman, ..Setup::default() }) else { return };
    add_web(&env);
    let file = env.hosts.path("compose.yaml");
    fs::write(&file, "services: { web: { image: 'web:1' } }").unwrap();
    env.hosts.cli(0, &format!("workload add shop --compose {} --service web {HERE}", file.display())).done();
    for workload in ["web", "shop"] {
        let result = env.hosts.cli(0, &format!("workload run {workload} -- cat /www/index.html")).done();
        assert_eq!(result["stdout"], "one", "{workload}");
    }
}
