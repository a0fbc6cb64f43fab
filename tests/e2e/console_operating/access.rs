//! What the local ports show without a credential, and what happens to the streams of a revoked token.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    os::unix::process::CommandExt as _,
    process::Command,
    sync::mpsc::channel,
    thread,
};

use postroad_admin::console::{html::PAGES, operate::operation_paths};
use postroad_test_support::{
    balancer::Balancer,
    browser::{Browser, Mode},
    console::{
        keyboard::{Operator, PHONE, WIDE, save_screenshot},
        operator::{Caller, USER, operator_url},
        request,
    },
    ports::free_address,
    programs::there,
    skip::skip,
    streams::Processes,
    wait::eventually,
};
use serde_json::Value;

use super::{cluster, token};

/// Every value that must not be public starts with this.
const SECRET: &str = "hunter2";

const NOBODY: u32 = 65_534;

/// Adds the workload `shop`, with secrets in its environment, in a command, and in the output of a failed deploy.
fn add_secrets(cluster: &Processes) {
    let hosts = &cluster.0;
    let script = hosts.path("shop.sh");
    fs::write(&script, format!("[ -z \"$FAIL\" ] || {{ echo {SECRET}-output; exit 1; }}\nexec sleep 600\n")).unwrap();
    let flags = format!("--on ams-1 --mode available --drain 0 --env PASSWORD={SECRET}-variable");
    cluster.add("shop", &format!("/bin/sh {}", script.display()), &flags);
    hosts.cli(0, "workload wait shop").done();
    let exec =
        hosts.command(0, &["workload", "exec", "shop", "--", "/bin/echo", &format!("{SECRET}-command")]).output();
    assert!(exec.unwrap().status.success());
    let failed = hosts.cli(0, "workload set shop --env FAIL=1 --prove-after 600");
    assert_ne!(failed.exit, 0, "{}", failed.text);
}

/// The path of every page, form and GET route, for the workload `shop`.
fn all_paths() -> Vec<String> {
    let pages = PAGES.iter().map(|page| page.path.replace("NAME", "shop").replace("PATH", "node/self"));
    let forms = operation_paths().into_iter().map(|path| format!("{path}?of=shop"));
    let routes = postroad_admin::api::routes().filter(|(method, _)| *method == "GET");
    let routes =
        routes.map(|(_, path)| format!("/api/{}", path.replace("{name}", "shop").replace("{*path}", "node/self")));
    let routes = routes.map(|path| path.replace(['{', '}', '*'], ""));
    pages.chain(forms).chain(routes).chain(["/recording/node/self", "/metrics"].map(str::to_owned)).collect()
}

#[test]
fn without_a_token_the_console_shows_only_names_and_states() {
    let cluster = cluster(1, "--on ams-1");
    add_secrets(&cluster);
    let operator = Caller::at(&operator_url(&cluster.0, 0));
    let stranger = operator.with_key("");
    let console = operator.console.as_str();

    let mut leaks = Vec::new();
    for path in all_paths() {
        for accept in ["text/html", "application/json"] {
            let (_, head, body) = request(console, "GET", &path, &format!("Accept: {accept}\r\n"));
            assert!(!head.contains("set-cookie"), "{path}: {head}");
            if body.contains(SECRET) {
                leaks.push(format!("{path} as {accept}"));
            }
        }
    }
    assert_eq!(leaks, [""; 0]);
    stranger.post("/do/workload/availability?of=shop", "step=show").refused(403, "TOKEN_MISSING");
    stranger.get("/live/api/console/workloads/shop").refused(403, "TOKEN_MISSING");
    stranger.get("/live/rollouts/shop").await_text("not signed in");

    let page = stranger.get("/workloads/shop").text();
    for shown in ["ams-1", "shop", "running"] {
        assert!(page.contains(shown), "{shown} is not in {page}");
    }
    let summary: Value = serde_json::from_str(&stranger.get("/api/console/overview").text()).unwrap();
    assert_eq!(summary["data"]["cards"][0]["name"], "ams-1", "{summary}");
    // These two ignore the credential, so a scraper with an outdated token keeps working.
    for caller in [&stranger, &operator.with_key("outdated")] {
        assert!(caller.get("/metrics").text().contains("postroad_severity"));
        assert!(caller.get("/api/health/routes").text().contains("routes"));
    }

    let reader = operator.with_key(&token(&cluster.0, "bob", "read"));
    for (path, kind) in [("/api/console/workloads/shop", "variable"), ("/act", "command"), ("/rollouts/shop", "output")]
    {
        eventually(&format!("a token shows the {kind}"), || {
            reader.get(path).text().contains(&format!("{SECRET}-{kind}"))
        });
    }
}

#[test]
fn streams_end_when_their_token_is_revoked() {
    let cluster = cluster(1, "--on ams-1");
    let hosts = &cluster.0;
    cluster.add("clock", "/bin/sh -c 'while echo tick; do sleep 0.2; done'", "--on ams-1 --mode available --drain 0");
    let ann = Caller::at(&operator_url(hosts, 0));
    let [bob, eve, kim] = ["bob", "eve", "kim"].map(|name| ann.with_key(&token(hosts, name, "operate")));
    let mut kept = kim.get("/live/workloads");
    let assert_revokes = |caller: &Caller, revoke: &dyn Fn()| {
        let mut log = caller.post("/logs/clock", "");
        let mut page = caller.get("/live/workloads");
        log.await_text("tick");
        page.await_text("clock");
        revoke();
        log.await_end();
        page.await_end();
        caller.get("/workloads").refused(403, "TOKEN_WRONG");
    };

    assert_revokes(&eve, &|| {
        let file = hosts.path("data-0/console.tokens");
        // In place, so that the other tokens are never missing. The role is no longer valid.
        let position = fs::read_to_string(&file).unwrap().find("eve operate").unwrap();
        let file = fs::OpenOptions::new().write(true).open(file).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, b"eve revoked", position as u64).unwrap();
    });
    assert_revokes(&bob, &|| assert_eq!(hosts.cli(0, "console --revoke-token bob").done()["tokens"], 1));
    assert_revokes(&ann, &|| assert_eq!(hosts.cli(0, &format!("console --revoke-token {USER}")).done()["keys"], 1));
    hosts.cli(0, "console --revoke-token bob").failed(3, "TOKEN_UNKNOWN");

    // The stream of another token still delivers changes.
    cluster.add("later", "/bin/sleep 600", "--on ams-1 --mode available --drain 0");
    kept.await_text("workload later");
}

#[test]
fn a_browser_shows_pages_only_while_it_has_a_key_and_keeps_the_key_from_other_ports() {
    if !there("chromedriver") {
        return;
    }
    let cluster = cluster(1, "--on ams-1");
    let hosts = &cluster.0;
    let url = operator_url(hosts, 0);
    let (console, key) = url.split_once("/#key=").unwrap();
    let mut operator = Operator::open(&url, WIDE);

    // A page load carries no key, so the script has to replace the summary.
    operator.browser.open(&format!("{console}/do/workload/availability?of=api"));
    operator.await_text("main form.operation", "Equivalent command");
    operator.until("document.body.dataset.still !== undefined");
    operator.browser.open(&format!("{console}/actor/node/control"));
    operator.await_text("a[download]", "Save as simulation");
    operator
        .browser
        .run("const create = URL.createObjectURL; URL.createObjectURL = (blob) => create(window.saved = blob)");
    operator.browser.run("HTMLAnchorElement.prototype.click = function () { window.savedAs = this.download }");
    operator.keys_at("a[download]", "\n");
    operator.until("window.saved?.size > 0 && window.savedAs === 'control.recording.json'");
    assert_eq!(operator.browser.take_errors(), [""; 0]);

    let head = request_to_another_port(&mut operator.browser);
    assert!(!head.contains(key) && !head.contains("cookie") && !head.contains("authorization"), "{head}");

    operator.browser.open(&format!("{console}/workloads/api"));
    operator.await_text(".log pre", "<script>");
    save_screenshot(&mut operator.browser, "signed-in", WIDE);
    hosts.cli(0, &format!("console --revoke-token {USER}")).done();
    operator.await_text(".public", "not signed in");
    operator.await_text("header .operator", "not signed in");
    assert_eq!(operator.browser.run("return document.querySelectorAll('.log').length + localStorage.length"), 0);
    for mode in [WIDE, Mode { dark: true, ..PHONE }] {
        operator.browser.mode(mode);
        save_screenshot(&mut operator.browser, "signed-out", mode);
    }

    // A password is also limited to the console's port.
    let password = token(hosts, "bob", "read");
    operator.browser.open(&format!("{}/sign-in", console.replace("://", &format!("://bob:{password}@"))));
    operator.browser.open(&format!("{console}/workloads"));
    operator.await_text("header .operator", "read-only");
    operator.await_text("main a[href='/workloads/api']", "api");
    let head = request_to_another_port(&mut operator.browser);
    assert!(!head.contains("authorization"), "{head}");
}

/// Opens a page on another loopback port, and returns the head of the browser's request in lowercase.
fn request_to_another_port(browser: &mut Browser) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, heads) = channel();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let sender = sender.clone();
            // A browser also opens connections on which it sends nothing.
            thread::spawn(move || {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
                let head = lines.collect::<Vec<_>>().join("\n").to_lowercase();
                let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok");
                let _ = sender.send(head);
            });
        }
    });
    browser.open(&format!("http://{address}/"));
    heads.iter().find(|head| head.starts_with("get / ")).unwrap()
}

#[test]
fn a_balancer_shows_error_messages_only_to_root_and_its_own_user() {
    if !rustix::process::geteuid().is_root() || !there("curl") {
        skip("running curl as another user requires root");
        return;
    }
    let balancer =
        Balancer::start("engine = \"postgres\"", &format!("db-1 = \"{}\"", free_address()), "user = \"probe\"", "");
    eventually("the probe fails", || balancer.node("db-1")["probe_error"].is_string());
    let node_for = |user: u32, host: &str| {
        let mut curl = Command::new("curl");
        curl.uid(user).env_clear().args(["-q", "-sf", "-H", &format!("Host: {host}")]);
        let output = curl.arg(format!("http://127.0.0.1:{}/status", balancer.admin)).output().unwrap();
        serde_json::from_slice::<Value>(&output.stdout).unwrap()["data"]["nodes"][0].take()
    };
    assert_ne!(node_for(0, "localhost")["probe_error"], "(hidden)");
    for node in [node_for(NOBODY, "localhost"), node_for(0, "another-site.example")] {
        assert!(node["node"] == "db-1" && node["healthy"] == false && node["probe_error"] == "(hidden)", "{node}");
    }
}
