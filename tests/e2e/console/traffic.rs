//! Tests the Links and Balancers pages with a link under load, a link whose target fails, and a database balancer.

use std::{fs, io::Read as _, net::TcpStream};

use postroad_test_support::{
    browser::{Browser, Mode},
    console::{json, open_page, request},
    demo::DemoFleet,
    mysql_node::{CUSTOM, MysqlNode},
    ports,
    wait::{WAIT_TIMEOUT, eventually},
};
use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};

use super::{check_pages, terminal::Pane};

/// Markup that a database reports as its role, and that the balancer displays.
const MARKUP: &str = "<img src=x id=made>";

/// The links and the balancer of these tests. The databases stop when this is dropped.
pub(super) struct Traffic {
    /// The listen address of the link whose target fails.
    broken: String,
    target: String,
    _databases: [MysqlNode; 3],
}

/// Returns the row with this name from a page's list.
fn row(console: &str, list: &str, name: &str) -> Value {
    let page = json(console, &format!("/{list}"));
    page["data"][list].as_array().unwrap().iter().find(|row| row["name"] == name).cloned().unwrap_or_default()
}

#[track_caller]
fn row_until(console: &str, list: &str, name: &str, mut holds: impl FnMut(&Value) -> bool) -> Value {
    let mut found = Value::Null;
    eventually(&format!("{name} is as expected on {console}/{list}"), || {
        let now = row(console, list, name);
        if now["why"] != found["why"] {
            println!("{now}");
        }
        found = now;
        holds(&found)
    });
    found
}

impl Traffic {
    pub(super) fn add(fleet: &DemoFleet) -> Self {
        let (_, _, empty) = request(&fleet.console, "GET", "/balancers", "");
        assert!(empty.contains("No balancers yet") && empty.contains("postroad balancer add"), "{empty}");
        let [rw, ro, admin, broken, target] = [(); 5].map(|()| ports::free_address().to_string());
        let file = format!(
            "[proxy]\nrw = \"{rw}\"\nro = \"{ro}\"\nadmin = \"{admin}\"\nengine = \"custom\"\n\
             [monitor]\nuser = \"monitor\"\npassword = \"watching\"\ntls = \"disabled\"\nperiod_ms = 300\n\
             [routing]\nproxy_protocol = true\nmax_lag_seconds = 0\n{CUSTOM}"
        );
        fs::write(fleet.directory.join("orders.toml"), file).unwrap();
        let config = fleet.directory.join("ams.toml");
        fs::write(&config, fs::read_to_string(&config).unwrap() + "\n[balancers]\norders = \"orders.toml\"\n").unwrap();
        // The demo restarts the node, which then reads its new configuration.
        kill_process(fleet.pid_of("ams"), Signal::KILL).unwrap();
        let databases = [("n1", "PRIMARY", "n2"), ("n2", "SECONDARY", ""), ("n3", MARKUP, "")]
            .map(|(id, role, replicas)| MysqlNode::start(id, role, replicas));
        let [one, two, three] = databases.each_ref().map(|node| node.address);
        for line in [
            format!("balancer add orders --to n1={one} --to n2={two} --to n3={three} --on ams"),
            format!("link add broken --from web={broken} --to db={target}"),
            format!("link add site --from web=http://a.test/<b> --to db={target}"),
        ] {
            let output = fleet.run("control-2", &line.split(' ').collect::<Vec<_>>());
            assert!(output["error"].is_null(), "{output}");
        }
        Self { broken, target, _databases: databases }
    }

    /// A target only counts as failing for a limited time after a failed connection.
    fn fail_again(&self) {
        if let Ok(mut stream) = TcpStream::connect(&self.broken) {
            stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
            let _ = stream.read(&mut [0]);
        }
    }

    /// A control node and a relay that is not an end of any link show the same view of the cluster.
    pub(super) fn for_scripts(&self, fleet: &DemoFleet) {
        for console in [fleet.console.clone(), fleet.console_of("par")] {
            let files = row_until(&console, "links", "files", |link| {
                let moves = |way: &str| link["rate"][way].as_u64() > Some(0);
                let is_busy = link["connections"].as_u64() >= Some(8) && moves("to_target") && moves("from_target");
                link["state"] == "ok" && is_busy && link["relays"][0].is_string()
            });
            assert_eq!((&files["from"][0]["node"], &files["to"]["node"]), (&json!("web"), &json!("db")));
            let broken = row_until(&console, "links", "broken", |link| {
                self.fail_again();
                link["why"]
                    .as_str()
                    .is_some_and(|why| why.starts_with("db cannot reach the target: ") && why.contains(&self.target))
            });
            assert_eq!((&broken["state"], &broken["from"][0]["address"]), (&json!("failing"), &json!(self.broken)));
            row_until(&console, "addresses", "site", |row| {
                row["state"] == "failing" && row["url"] == "http://a.test/<b>"
            });
            let expected = json!([["n3", null, "failing"], ["n1", "primary", "ok"], ["n2", "secondary", "ok"]]);
            let orders = row_until(&console, "balancers", "orders", |row| {
                let quotes = row["backends"][0]["why"].as_str().is_some_and(|why| why.contains(MARKUP));
                let backends = row["backends"].as_array().into_iter().flatten();
                let backends: Value =
                    backends.map(|backend| json!([backend["name"], backend["role"], backend["state"]])).collect();
                row["writes_to"] == "n1" && row["reads_to"] == json!(["n2"]) && quotes && backends == expected
            });
            assert_eq!((&orders["node"], &orders["state"]), (&json!("ams"), &json!("degraded")), "{orders}");
        }
        // A node that is not a control node states that its own view is limited.
        eventually("web shows its end of the link", || {
            let (status, _, body) = request(&fleet.console, "GET", "/links?node=web&q=files", "");
            status == 200 && body.contains("only the links of web") && body.contains("no recent report from db")
        });
    }

    pub(super) fn in_browser(&self, browser: &mut Browser, console: &str) {
        let rows = |browser: &mut Browser| {
            browser.text("return [...document.querySelectorAll('tr[data-row]')].map(it => it.dataset.row).join()")
        };
        check_pages(browser, console, &[("links", "/links"), ("addresses", "/addresses"), ("balancers", "/balancers")]);
        browser.mode(Mode { dark: false, width: 1_400, height: 900 });
        open_page(browser, console, "/");
        browser.keys("gi");
        eventually("the worst link is listed first", || {
            self.fail_again();
            rows(browser).starts_with("link broken,link site,link files")
        });
        browser.keys("/files");
        eventually("the filter leaves one link", || {
            rows(browser) == "link files" && browser.text("return location.search") == "?q=files"
        });
        browser.run("document.activeElement.blur()");
        browser.keys("j\n");
        eventually("selecting a link opens its explanation", || {
            browser.text("return location.pathname + location.search") == "/explain?link=files"
        });
        browser.keys("gb");
        eventually("markup from the database is shown as text", || {
            browser.text("return document.querySelector('main').innerText").contains(MARKUP)
        });
        assert_eq!(browser.run("return document.getElementById('made')"), Value::Null);
        open_page(browser, console, "/links?q=%22%3E%3Cimg%20src=x%20id=made%3E");
        assert_eq!(browser.text("return document.querySelector('input[name=q]').value"), format!("\">{MARKUP}"));
        assert_eq!(browser.run("return document.getElementById('made')"), Value::Null);
    }

    pub(super) fn in_terminal(&self, fleet: &DemoFleet) {
        let pane = Pane::open(fleet, "web");
        pane.shows("control-2");
        pane.keys(&["i"]);
        pane.until("the failing target and a rate", |screen| {
            self.fail_again();
            let has_rate = screen.lines().any(|line| line.starts_with(" files ") && line.contains("B/s"));
            has_rate && screen.contains("broken: db cannot reach the target: ")
        });
        pane.keys(&["/", "files", "Enter"]);
        pane.until("one link", |screen| screen.contains("filter: files") && screen.contains("showing 1–1 of 1"));
        pane.keys(&["Enter"]);
        pane.shows("if it fails");
        pane.keys(&["b"]);
        pane.shows("writes to n1, reads to n2");
        pane.shows("secondary");
    }
}
