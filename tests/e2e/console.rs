//! Read-only use of a running cluster's console: in a real browser (light and dark, wide and narrow), in a terminal,
//! and from scripts. Actions are tested in `console_acting.rs` and `console_operating.rs`.

mod terminal;
mod traces;
mod traffic;

use std::time::{Duration, Instant};

use postroad_test_support::{
    browser::{Browser, Mode},
    console::{all_are_heard, json, keyboard::save_screenshot, open_page, origin_and_token, request},
    demo::DemoFleet,
    programs::there,
    wait::eventually,
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;

/// The URL of every page, including the page of a trace.
const PAGES: [(&str, &str); 16] = [
    ("overview", "/"),
    ("host", "/hosts/web"),
    ("workload", "/workloads/shop-api"),
    ("topology", "/topology"),
    ("control", "/control"),
    ("health", "/health"),
    ("workloads", "/workloads"),
    ("media", "/media"),
    ("updates", "/updates"),
    ("explain", "/explain"),
    ("explain-relay", "/explain?relay=fra"),
    ("tree", "/tree?node=fra"),
    ("actors", "/actors?node=web&sort=rate"),
    ("actor", "/actor/node/sessions/relay-1?node=web"),
    ("act", "/act"),
    ("nothing", "/actor/node/nobody"),
];

/// The pages to check while one relay is draining and another is unresponsive.
const DEGRADED_PAGES: [(&str, &str); 7] = [
    ("hurt-overview", "/"),
    ("hurt-host", "/hosts/par"),
    ("hurt-topology", "/topology"),
    ("hurt-control", "/control"),
    ("hurt-explain", "/explain"),
    ("hurt-tree", "/tree?node=par"),
    ("hurt-actors", "/actors?node=par"),
];

/// A script that lists the buttons that are only visible after scrolling their table horizontally.
const BUTTONS_OFF_SCREEN: &str = "return [...document.querySelectorAll('a[href^=\"/do/\"]')]\
    .filter(button => button.checkVisibility() && button.getBoundingClientRect().right > innerWidth)\
    .map(button => button.getAttribute('href')).join()";

#[test]
fn the_console_shows_a_running_cluster_to_browsers_terminals_and_scripts() {
    let fleet = DemoFleet::start(1);
    let console = fleet.console.clone();
    all_are_heard(&console);
    scripts(&fleet, &console);
    assert_foreign_requests_rejected(&console);
    let trace = traces::followed(&fleet, &console);
    alerts_of_others(&fleet, &console);
    traces::replayed(&fleet, &console);
    let mut browser = there("chromedriver").then(Browser::start);
    if let Some(browser) = &mut browser {
        let trace_path = format!("/trace/{trace}");
        check_pages(browser, &console, &[&PAGES[..], &[("trace", trace_path.as_str())]].concat());
        keys(browser, &console);
        traces::time_travel(browser, &console);
        traces::timeline(browser, &console, &trace);
        without_scripts(&console);
        silence(browser, &fleet, &console, &trace);
    }
    if there("tmux") {
        terminal::reads(&fleet);
        terminal::ends_with_its_terminal(&fleet);
    }
    let traffic = traffic::Traffic::add(&fleet);
    traffic.for_scripts(&fleet);
    if let Some(browser) = &mut browser {
        traffic.in_browser(browser, &console);
    }
    if there("tmux") {
        traffic.in_terminal(&fleet);
    }
}

/// Pages, the API and commands return the same JSON, and metrics are in the Prometheus format.
fn scripts(fleet: &DemoFleet, console: &str) {
    for path in [
        "/",
        "/tree?node=db",
        "/actors",
        "/topology",
        "/control",
        "/health",
        "/explain",
        "/actor/node/control?node=web",
    ] {
        let page = json(console, path);
        assert_eq!((&page["version"], page["data"].is_object()), (&Value::from(1), true), "{path}: {page}");
    }
    let host = json(console, "/hosts/web")["data"]["host"].take();
    assert!(host["heard"]["stats"]["capacity"]["total"]["memory_bytes"].as_u64() > Some(0), "{host}");
    assert_eq!(request(console, "GET", "/hosts/nobody", "").0, 404);
    let paths = |value: &Value| {
        value["data"]["rows"].as_array().unwrap().iter().map(|row| row["path"].clone()).collect::<Vec<_>>()
    };
    // Circuit actors may start or stop between the two requests.
    eventually("the command and the page list the same actors", || {
        let top = fleet.run("control-1", &["top", "--on", "web", "--sort", "path"]);
        let page = json(console, "/actors?node=web&sort=path&limit=20&window=20");
        !paths(&page).is_empty() && paths(&top) == paths(&page)
    });
    // Every part of each actor's state is shown.
    for node in ["control-1", "fra", "web", "db"] {
        let actors = json(console, &format!("/actors?node={node}&limit=1000"));
        for path in paths(&actors) {
            let address = format!("/actor/{}?node={node}", path.as_str().unwrap());
            let (_, _, body) = request(console, "GET", &address, "Accept: application/json\r\n");
            let page: Value = serde_json::from_str(&body).unwrap();
            let is_listed = || paths(&json(console, &format!("/actors?node={node}&limit=1000"))).contains(&path);
            if page["data"].is_null() && !is_listed() {
                continue;
            }
            assert!(page["data"]["raw"].is_object(), "{path} of {node}: {page}");
            assert!(page["data"]["messages"].as_array().unwrap().iter().all(|message| message["kind"].is_string()));
        }
    }
    // A plain node also shows the whole cluster, by querying a control node.
    let overview = fleet.run("web", &["diagnose"]);
    assert_eq!(overview["data"]["overview"]["cards"].as_array().unwrap().len(), 8, "{overview}");
    let actor = fleet.run("web", &["actor", "node/relay", "--on", "fra"]);
    assert_eq!(actor["data"]["actor"]["kind"], "relay", "{actor}");
    let why = fleet.run("db", &["explain", "files"]);
    let circuits = why["data"]["circuits"].as_array().unwrap();
    let chooses = circuits.iter().find(|circuit| circuit["chooses"] == true).unwrap();
    let carries = chooses["choices"].as_array().unwrap().iter().find(|choice| choice["carries"] == true).unwrap();
    assert_eq!(carries["on_loss"]["outcome"], "moves", "{why}");
    // For a given relay, the page shows the link's circuits on that relay or reports where they are instead. A circuit
    // may move in the meantime.
    let relays = why["data"]["relays"].as_array().unwrap().iter().map(|relay| relay.as_str().unwrap());
    let mut here = 0;
    let mut elsewhere = 0;
    for relay in relays {
        let explanation = fleet.run("web", &["explain", "files", relay]);
        assert!(!explanation["data"]["circuits"].as_array().unwrap().is_empty(), "{explanation}");
        let about = explanation["data"]["about"].as_str().unwrap();
        here += usize::from(about == format!("link files on relay {relay}"));
        elsewhere +=
            usize::from(about == format!("link files does not use relay {relay}; showing its actual circuits"));
    }
    assert!(here > 0 && elsewhere > 0, "{here} relays carry the link and {elsewhere} do not: {why}");
    assert_eq!(fleet.run("db", &["explain", "files", "nobody"])["error"]["code"], "RELAY_UNKNOWN");
    assert_eq!(fleet.run("db", &["explain", "nobody"])["error"]["code"], "NAME_UNKNOWN");
    // The relays always have flows and traffic, because the demo's flows never pause.
    eventually("relays have flows and load", || {
        let page = json(console, "/")["data"].take();
        let relays = page["relays"]["list"].as_array().unwrap();
        let flows: u64 = relays.iter().filter_map(|relay| relay["flows"].as_u64()).sum();
        flows >= 8 && page["cards"].as_array().unwrap().iter().any(|card| card["heard"]["forwards"].as_u64() > Some(0))
    });
    assert_eq!(fleet.run("db", &["top", "--on", "nobody"])["error"]["code"], "NODE_UNKNOWN");
    // The demo has just killed a relay, and the resulting problems clear within seconds.
    eventually("the node is healthy", || {
        request(console, "GET", "/metrics", "").2.contains("postroad_severity{severity=\"ok\"} 1\n")
    });
    let (status, _, text) = request(console, "GET", "/metrics", "");
    assert_eq!(status, 200);
    assert!(text.lines().any(|line| line.starts_with("postroad_actor_turns_total{behavior=\"relay\"} ")), "{text}");
    assert!(text.lines().any(|line| line == "# TYPE postroad_flow_stall_seconds histogram"), "{text}");
}

/// A problem that only one node can detect appears as an alert on the pages of other nodes.
fn alerts_of_others(fleet: &DemoFleet, console: &str) {
    // A floating address is accepted although neither host has it yet.
    let line = "link add blocked --from web=192.0.2.1:5432 --from ams=192.0.2.1:5432 --to db=127.0.0.1:9";
    let output = fleet.run("control-2", &line.split(' ').collect::<Vec<_>>());
    assert!(output["error"].is_null(), "{output}");
    let alert = |page: &Value| {
        let all = page["data"]["problems"].as_array().unwrap().clone();
        all.into_iter().find(|problem| problem["subject"] == "link blocked on web")
    };
    let mut page = Value::Null;
    eventually("the alert from web is shown", || {
        page = json(console, "/");
        alert(&page).is_some()
    });
    let problem = alert(&page).unwrap();
    assert_eq!(problem["code"], "LINK_LISTEN_FAILED", "{problem}");
    assert_eq!(page["data"]["severity"], "degraded", "{}", page["data"]["sentence"]);
    let removed = fleet.run("control-2", &["link", "remove", "blocked"]);
    assert!(removed["error"].is_null(), "{removed}");
    eventually("the alert is resolved", || alert(&json(console, "/")).is_none());
}

/// Requests that are addressed to another host, or that would change something, are rejected.
fn assert_foreign_requests_rejected(console: &str) {
    let (status, _, body) = request(console, "GET", "/", "Host: evil.example\r\n");
    assert_eq!((status, body.contains("HOST_FOREIGN")), (403, true));
    for method in ["POST", "DELETE", "PUT"] {
        assert_eq!(request(console, method, "/api/leave", "Content-Length: 0\r\n").0, 405, "{method}");
    }
    assert_eq!(request(console, "GET", "/api/settings", "Accept: application/json\r\n").0, 404);
    let (_, head, _) = request(console, "GET", "/", "");
    assert!(head.contains("content-security-policy: default-src 'none'"), "{head}");
}

/// Checks that every page is readable, fits its width and causes no browser errors, in light and dark mode and in wide
/// and narrow windows.
fn check_pages(browser: &mut Browser, console: &str, pages: &[(&str, &str)]) {
    for (name, path) in pages {
        for dark in [false, true] {
            for width in [1_400, 390] {
                let mode = Mode { dark, width, height: 900 };
                browser.mode(mode);
                open_page(browser, console, path);
                eventually(&format!("{path} is shown"), || {
                    browser.number("return document.querySelector('main').innerText.length") > 20.0
                });
                let over = browser
                    .number("return document.documentElement.scrollWidth - document.documentElement.clientWidth");
                assert!(over <= 0.0, "{path} is {over} pixels wider than {width}");
                if width == 390 {
                    assert_eq!(browser.text(BUTTONS_OFF_SCREEN), "", "{path}");
                }
                let failed = browser.number("return document.querySelectorAll('.failure').length");
                assert_eq!(failed > 0.0, *name == "nothing", "{path}");
                let background = browser.text("return getComputedStyle(document.body).backgroundColor");
                let light =
                    background.trim_start_matches("rgb(").split(',').next().unwrap().parse::<u32>().unwrap() > 128;
                assert_eq!(light, !dark, "{path} has the wrong background color: {background}");
                save_screenshot(browser, name, mode);
            }
        }
    }
    // Only the page that does not exist may cause an error.
    let browser_errors: Vec<String> =
        browser.take_errors().into_iter().filter(|text| !text.contains("nobody")).collect();
    assert_eq!(browser_errors, [""; 0]);
}

/// Every page can be reached with the keyboard, and filters are kept in the URL.
fn keys(browser: &mut Browser, console: &str) {
    browser.mode(Mode { dark: false, width: 1_400, height: 900 });
    open_page(browser, console, "/");
    browser.run("window.here = 1");
    browser.keys("j");
    let marked = browser.text("return document.querySelector('tr.at').dataset.row");
    assert_eq!(marked, "workload shop-api", "keyboard navigation should also work on the first page");
    browser.keys("\n");
    eventually("Enter opens the selected row", || browser.text("return location.pathname") == "/workloads/shop-api");
    browser.keys("gt");
    eventually("g t opens the tree", || browser.text("return location.pathname") == "/tree");
    browser.keys("n");
    eventually("n opens the next node", || browser.text("return location.search").contains("node="));
    browser.keys("/");
    browser.keys("relay");
    eventually("the search is in the URL", || browser.text("return location.search").contains("q=relay"));
    eventually("the search shows matches", || {
        browser.number("return document.querySelectorAll('tr.found').length") > 0.0
    });
    assert!(
        browser.text("return document.activeElement.name") == "q",
        "the search box should keep focus during updates"
    );
    browser.run("document.activeElement.blur()");
    browser.keys("jj");
    assert!(browser.number("return document.querySelectorAll('tr.at').length") > 0.0);
    browser.keys("\n");
    eventually("Enter opens the row", || browser.text("return location.pathname").starts_with("/actor/"));
    assert!(browser.number("return window.here || 0") > 0.0, "the page should not have reloaded");
}

/// Pages work without JavaScript, using links and forms. The token is the browser's password.
fn without_scripts(console: &str) {
    let (origin, token) = origin_and_token(console);
    let mut browser = Browser::start();
    browser.mode(Mode { dark: false, width: 1_400, height: 900 });
    browser.scripts(false);
    browser.open(&format!("{}/sign-in", origin.replace("://", &format!("://reader:{token}@"))));
    for path in
        ["/", "/actors?node=web", "/tree?node=fra", "/actor/node/control?node=web", "/topology", "/explain", "/act"]
    {
        let (status, _, body) = request(console, "GET", path, "");
        assert_eq!(status, 200, "{path}");
        let follows = body.contains("<noscript><meta http-equiv=\"refresh\"");
        assert!(follows == (path != "/act") && body.contains("<main"), "{path}");
        browser.open(&format!("{origin}{path}"));
        assert_eq!(browser.run("return document.querySelector('.public')"), Value::Null, "{path}");
        let write_screenshot = browser.screenshot_png();
        assert!(
            write_screenshot.len() > 20_000,
            "{path} should render without JavaScript: {} bytes",
            write_screenshot.len()
        );
    }
}

/// An unresponsive node is greyed out and shown with the age of its data. Its last pages are still available, and no
/// page waits for it.
fn silence(browser: &mut Browser, fleet: &DemoFleet, console: &str, trace: &str) {
    let supervisor = fleet.pid_of("par");
    let worker = postroad::demo::child::worker_of(supervisor.as_raw_nonzero().get().cast_unsigned()).unwrap();
    let stopped = [supervisor, rustix::process::Pid::from_raw(worker.cast_signed()).unwrap()];
    for page in ["/tree?node=par", "/actors?node=par"] {
        json(console, page);
    }
    open_page(browser, console, "/");
    for process in stopped {
        kill_process(process, Signal::STOP).unwrap();
    }
    eventually("the map shows the host as unreachable in its zone", || {
        browser.number("return document.querySelectorAll('#site-south #host-par.silent').length") > 0.0
    });
    eventually("the unreachable node is grey", || {
        browser
            .text("return [...document.querySelectorAll('tr.silent')].map(it => it.innerText).join()")
            .contains("par")
    });
    let began = Instant::now();
    let (status, _, body) = request(console, "GET", "/tree?node=par", "");
    let took = began.elapsed();
    assert_eq!(status, 200);
    assert!(body.contains("par is unreachable; showing its page from"), "{body}");
    // Allow for the node's one-second timeout and for delays on a busy machine.
    assert!(took < Duration::from_secs(8), "{took:?}");
    // The pages of a cluster with problems are as readable as those of a healthy one.
    let drained = fleet.run("control-2", &["relay", "drain", "fra"]);
    assert!(drained["error"].is_null(), "{drained}");
    eventually("the relay drains", || {
        let page = json(console, "/");
        let relays = page["data"]["relays"]["list"].as_array().unwrap().clone();
        relays.iter().any(|relay| relay["name"] == "fra" && relay["state"] == "draining")
    });
    check_pages(browser, console, &DEGRADED_PAGES);
    browser.mode(Mode { dark: false, width: 1_400, height: 900 });
    open_page(browser, console, "/");
    browser.run("window.here = 1");
    // The node's steps are missing from the request's timeline, but the timeline is still shown.
    let page = json(console, &format!("/trace/{trace}"));
    let silent = page["data"]["silent"].as_array().unwrap();
    assert!(silent.iter().any(|silent| silent["node"] == "par"), "{page}");
    assert!(page["data"]["steps"].as_array().unwrap().len() > 5, "{page}");
    let (_, _, body) = request(console, "GET", &format!("/trace/{trace}"), "");
    assert!(body.contains("no response: its steps are unknown"), "{body}");
    for process in stopped {
        kill_process(process, Signal::CONT).unwrap();
    }
    eventually("the host is reachable again", || {
        !browser
            .text("return [...document.querySelectorAll('tr.silent')].map(it => it.innerText).join()")
            .contains("par")
    });
    // The demo restarts the node after two seconds, and on a busy machine the browser may not refresh the page in that
    // time. The demo is therefore paused until the page shows the failure.
    let killed = fleet.pid_of("ams");
    kill_process(fleet.pid(), Signal::STOP).unwrap();
    kill_process(killed, Signal::KILL).unwrap();
    eventually("the killed node is reported", || {
        browser.number("return document.querySelectorAll('tr.silent[data-row=\"node ams\"]').length") > 0.0
    });
    kill_process(fleet.pid(), Signal::CONT).unwrap();
    eventually("the node is back after its restart", || {
        let overview = json(console, "/");
        let cards = overview["data"]["cards"].as_array().unwrap().clone();
        cards.iter().all(|card| card["heard"]["silence"].is_null())
    });
    assert!(browser.number("return window.here || 0") > 0.0, "the page should update without reloading");
}
