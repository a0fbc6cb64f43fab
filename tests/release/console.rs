//! Runs a typical operator session in the console, using Chromium and hosts with real engines. It saves screenshots of
//! the pages to `tmp/console` in the build directory.

use std::{
    fs, io,
    net::{Shutdown, TcpListener, TcpStream},
    thread,
};

use postroad_test_support::{
    console::{
        keyboard::{Operator, WIDE},
        operator::operator_url,
    },
    engines::{
        EngineEnv,
        engine::{Product, Setup, compose_tool},
        image::Image,
        node_name,
    },
    networks::Networks,
    programs::there,
    workloads::node_of,
};
use serde_json::{Value, json};

const HOME: usize = 1;
const AWAY: usize = 2;
const NEW_RELAY: usize = 3;

/// The control node's default console address, in its own network.
const CONSOLE: &str = "127.0.0.1:9440";

const PROJECT: &str = "services:\n  web: { image: 'web:1', restart: always }\n";

/// With `BROKEN` the server keeps serving, so that no automatic rollback happens before the operator's.
const SERVER: &str = r#"echo "serving as epoch $POSTROAD_EPOCH"
[ -z "$BROKEN" ] || printf 'Traceback (most recent call last):\n  File "shop.py", line 7, in <module>\nKeyError: price\n' >&2
trap 'exit 0' TERM; httpd -f -p 80 -h /www & wait $!"#;

/// Three nodes with engines, and a host that has not joined. fra-1 runs the project `shop`.
fn new_env() -> Option<EngineEnv> {
    compose_tool()?;
    let mut setups = vec![Setup::default(); NEW_RELAY];
    setups.push(Setup { product: Product::None, ..Setup::default() });
    let mut env = EngineEnv::with(&setups)?;
    env.hosts.init_cluster();
    for host in [HOME, AWAY] {
        env.hosts.join_as(host, &node_name(host), "relay");
    }
    let home = env.engine(HOME);
    home.load(&Image::web("web:1", "one").script(SERVER));
    fs::create_dir(home.path("shop")).unwrap();
    fs::write(home.path("shop/compose.yaml"), PROJECT).unwrap();
    home.run("cd shop; docker-compose up --detach --pull never");
    env.hosts.until(0, "workload check shop", |_| true);
    Some(env)
}

/// Forwards a port of this machine to the console, and returns its address. A browser in the host's own network would
/// drop its requests whenever the engine adds an interface there.
fn forward_console(networks: Networks) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for browser in listener.incoming().map_while(Result::ok) {
            let Ok(console) = networks.on(0, || TcpStream::connect(CONSOLE)) else { continue };
            pass_on(browser.try_clone().unwrap(), console.try_clone().unwrap());
            pass_on(console, browser);
        }
    });
    address
}

fn pass_on(mut from: TcpStream, mut to: TcpStream) {
    thread::spawn(move || {
        // Either side may have closed its connection.
        let _ = io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Both);
    });
}

fn shop(env: &EngineEnv) -> Value {
    env.hosts.until(0, "workload show shop", |_| true)
}

#[track_caller]
fn await_running_on(env: &EngineEnv, node: &str) {
    env.eventually(&format!("the shop runs on {node}"), || {
        let shop = shop(env);
        node_of(&shop) == node && shop["status"]["state"] == "running"
    });
}

/// Waits until the overview shows the shop in this node's row.
#[track_caller]
fn await_shown_on(operator: &mut Operator, node: &str) {
    operator.until(&format!(
        "[...document.querySelectorAll('main tr')].map(row => row.innerText.trim())\
         .some(text => text.startsWith('{node}') && text.includes('shop'))"
    ));
}

#[test]
fn console_adopts_project_shows_failover_and_rolls_back() {
    if !there("chromedriver") {
        return;
    }
    let Some(mut env) = new_env() else { return };
    let url = operator_url(&env.hosts, 0).replace(CONSOLE, &forward_console(env.hosts.networks()));
    let mut operator = Operator::open(&url, WIDE);
    operator.browser.run("window.here = 1");
    adopt(&mut operator, &env);
    add_second_node(&mut operator, &env);
    watch_failover(&mut operator, &mut env);
    find_traceback_and_roll_back(&mut operator, &env);

    operator.navigate("/");
    operator.add_relay(&mut env.hosts, NEW_RELAY, &node_name(NEW_RELAY));
    operator.take_screenshots("fleet");

    disable(&mut operator, &env);
    assert_eq!(operator.browser.run("return window.here"), 1, "the page should not have reloaded");
    assert_eq!(operator.browser.take_errors(), [""; 0]);
}

fn adopt(operator: &mut Operator, env: &EngineEnv) {
    let started = || env.engine(HOME).inspect("shop-web-1")["State"]["StartedAt"].clone();
    let before = started();
    operator.navigate("/workloads");
    operator.await_text("main", "shop");
    operator.take_screenshots("adoptable");
    operator.open_form("workload/adopt", "shop");
    operator.fill("service", "web");
    operator.fill("port", "80");
    operator.press("check");
    let checked = operator.succeeded();
    assert!(checked.contains("--project shop --service web --port 80"), "{checked}");
    // No host in this environment is an ingress.
    let refused = env.hosts.cli(0, "workload check shop --service web --port 80 --url http://shop.test");
    assert_eq!(
        (refused.exit, &refused.json["data"]["found"][0]["code"]),
        (1, &json!("NO_INGRESS")),
        "{}",
        refused.text
    );
    operator.press("run");
    let question = operator.question();
    assert!(question.contains("will become workload shop without a restart"), "{question}");
    operator.take_screenshots("adopt-question");
    operator.press("confirm");
    operator.finish();
    await_running_on(env, "fra-1");
    assert_eq!(started(), before);
}

fn add_second_node(operator: &mut Operator, env: &EngineEnv) {
    operator.navigate("/workloads/shop");
    operator.open_form("workload/availability", "shop");
    operator.tick("par-1");
    operator.fill("prove-after", "1");
    operator.press("check");
    operator.succeeded();
    operator.await_text("dialog[open] .same", "--on fra-1 --on par-1 --prove-after 1");
    operator.take_screenshots("availability");
    operator.press("run");
    operator.finish();
    assert_eq!(shop(env)["spec"]["on"], json!(["fra-1", "par-1"]));
    // A rollback requires a proven revision.
    env.hosts.cli(0, "workload wait shop").done();
    env.eventually("par-1 is prepared", || {
        let status = shop(env)["status"].clone();
        status["next"] == "par-1" && status["candidates"][1]["obstacle"].is_null()
    });
}

fn watch_failover(operator: &mut Operator, env: &mut EngineEnv) {
    operator.navigate("/");
    await_shown_on(operator, "fra-1");
    env.power_off(HOME);
    await_running_on(env, "par-1");
    await_shown_on(operator, "par-1");
    operator.await_text("tr.silent", "fra-1");
    operator.take_screenshots("fleet-after-failover");
    env.power_on(HOME);
    env.hosts.start(HOME);
    operator.until("!document.querySelector('tr.silent')");
}

fn find_traceback_and_roll_back(operator: &mut Operator, env: &EngineEnv) {
    env.hosts.cli(0, "workload set shop --env BROKEN=1").done();
    assert_eq!(shop(env)["status"]["revision"], 2);
    operator.navigate("/workloads");
    operator.navigate("/workloads/shop");
    let line = operator.find_in_log("Traceback");
    assert!(line.contains("most recent call last"), "{line}");
    operator.await_text(".log pre", "line 7, in <module>");
    operator.take_screenshots("project");
    operator.roll_back("shop");
    assert_eq!(shop(env)["status"]["revision"], 1);
}

fn disable(operator: &mut Operator, env: &EngineEnv) {
    operator.navigate("/workloads");
    operator.navigate("/workloads/shop");
    operator.open_form("workload/disable", "shop");
    operator.until("document.querySelector('dialog[open] [name=on]').required");
    operator.fill("on", "par-1");
    operator.press("run");
    let question = operator.question();
    assert!(question.contains("will run only on par-1") && question.contains("Type shop"), "{question}");
    operator.keys_at("dialog[open] .question input", "sho\n");
    operator.await_text("dialog[open] .outcome", "The confirmation text does not match");
    assert_eq!(shop(env)["spec"]["on"], json!(["fra-1", "par-1"]));
    operator.browser.keys("p\n");
    operator.finish();
    assert_eq!(shop(env)["spec"]["on"], json!(["par-1"]));
    await_running_on(env, "par-1");
}
