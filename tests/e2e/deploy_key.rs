//! Tests which requests a connection with a deploy key may make. The release tests use such a key to deploy through
//! sshd to Docker.

mod install;

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    process::Stdio,
};

use postroad_test_support::hosts::Hosts;
use serde_json::Value;

#[test]
fn deploy_key_cannot_access_other_routes_or_workloads() {
    let mut hosts = Hosts::new(1);
    hosts.configure(0, "[workload]\nrun = \"on\"\n");
    hosts.init_cluster();
    for name in ["shop", "vault"] {
        hosts.cli(0, &format!("workload add {name} --run /bin/true --on ams-1 --detach")).done();
    }
    let mut command = hosts.command(0, &["connect", "--key", "ci", "--workload", "shop"]);
    let mut bridge = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut input = bridge.stdin.take().unwrap();
    let mut output = BufReader::new(bridge.stdout.take().unwrap());
    let greeting = output.by_ref().lines().nth(1).unwrap().unwrap();
    assert!(greeting.contains("\"data\""), "{greeting}");
    let mut ask = |method: &str, path: &str, body: &str| -> Value {
        write!(input, "{method} /api/{path} HTTP/1.1\r\nhost: a\r\ncontent-length: {}\r\n\r\n{body}", body.len())
            .unwrap();
        let head: Vec<String> =
            output.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
        let mut response = vec![0; length.parse().unwrap()];
        output.read_exact(&mut response).unwrap();
        serde_json::from_slice(&response).unwrap()
    };

    let mut open = Vec::new();
    for (method, pattern) in postroad::api::routes() {
        let path = |name: &str| match pattern.split_once('{') {
            Some((before, rest)) => format!("{before}{name}{}", rest.split_once('}').unwrap().1),
            None => pattern.to_owned(),
        };
        let [own, other] =
            ["shop", "vault"].map(|name| ask(method, &path(name), "{}")["error"]["code"] != "NOT_ALLOWED");
        match (own, other) {
            (true, true) => open.push(format!("{method} {pattern}")),
            (true, false) => open.push(format!("{method} {}", path("shop"))),
            (false, _) => assert!(!other, "{method} {pattern}"),
        }
    }
    open.sort();
    // The listed routes that take a body count as open because they rejected the empty body instead of the key.
    let expected = "GET console/rollouts/shop, GET console/rollouts/shop/output, GET console/workloads/shop, \
        GET console/workloads/shop/last-output, GET console/workloads/shop/output, GET engines, GET hosts, POST jobs, \
        POST jobs/{id}, POST workloads/shop, \
        POST workloads/shop/compare, POST workloads/shop/images, POST workloads/shop/rollback";
    assert_eq!(open.join(", "), expected);

    let wider = ask("POST", "connection/limit", r#"{"name":"ci","workloads":["vault"]}"#);
    assert_eq!(wider["error"]["code"], "NOT_ALLOWED");
    let shown = &ask("GET", "console/workloads/shop", "")["data"];
    let same = serde_json::json!({ "spec": shown["spec"], "changed": shown["changed"] }).to_string();
    let refused = ask("POST", "workloads/shop", &same);
    assert!(refused["error"]["message"].as_str().unwrap().ends_with("it runs directly on the host"), "{refused}");
    let mut spec = shown["spec"].clone();
    spec["data"] = serde_json::json!({ "directories": ["/srv/vault"] });
    let with_data = serde_json::json!({ "spec": spec, "changed": shown["changed"] }).to_string();
    let refused = ask("POST", "workloads/shop", &with_data);
    assert!(refused["error"]["message"].as_str().unwrap().ends_with("but this request changes data"), "{refused}");
    drop(input);
    assert!(bridge.wait().unwrap().success());
}
