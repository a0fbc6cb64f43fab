//! Interrupts `uninstall` in each of its steps, and checks that it hands a project and its data over to plain Compose
//! on one server.

use postroad_test_support::datacenter::{Datacenter, LAPTOP, shop::UNATTENDED};

/// The seed job has finished, and neither service has a restart policy.
const PROJECT: &str = r#"cd shop; mkdir files; echo kept >files/index.html
cat >compose.yaml <<'END'
services:
  web:
    build: .
    image: shop/web
    ports: ["8080:80"]
    volumes: ["./files:/www"]
  seed:
    image: shop/web
    command: ["sh", "-c", "echo seeded >>/www/index.html"]
    volumes: ["./files:/www"]
END
echo hush | postroad secret set token
postroad workload add shop --compose compose.yaml --service web --port 80 --build --on ams-1 --on fra-1 \
    --secret-file token --publish web:8080=public --yes"#;

/// A server's root is an overlay, which the copier does not support. Docker's directory is on a real disk.
const DATA_DISK: &str = "mkdir -m 700 /var/lib/docker/postroad /var/lib/postroad
mount --bind /var/lib/docker/postroad /var/lib/postroad";

const STEPS: [&str; 4] = ["shop: stopping", ": stopping the node", ": starting under Compose", ": removing Postroad"];

#[test]
fn uninstall_leaves_project_running_under_compose_only_on_its_owner() {
    let Some(datacenter) = Datacenter::start(3) else { return };
    for server in datacenter.servers() {
        datacenter.run(server, DATA_DISK);
    }
    datacenter.run(LAPTOP, &format!("postroad setup harbour root@ams-1 admin@fra-1 root@par-1 {UNATTENDED}"));
    datacenter.run(LAPTOP, PROJECT);
    datacenter.until_json(LAPTOP, "workload show shop", |shown| {
        let status = &shown["status"];
        status["data"]["copy"].is_object() && status["copies"][0]["services"].to_string().contains("has finished")
    });
    assert_eq!(datacenter.server_of("shop"), "ams-1");
    let page = datacenter.run("ams-1", "cat /var/lib/postroad/mounts/shop/project/files/index.html");

    datacenter.control(&["off", "par-1"]);
    let refused = datacenter.attempt(LAPTOP, "postroad uninstall harbour --yes");
    assert!(
        refused.exit == Some(4) && refused.printed().contains("could end up running twice"),
        "{}",
        refused.printed()
    );
    datacenter.control(&["boot", "par-1"]);
    datacenter.until_complete(LAPTOP, datacenter.servers());
    assert_eq!(datacenter.server_of("shop"), "ams-1");

    for step in STEPS {
        let mut terminal = datacenter.terminal("postroad uninstall harbour");
        let reached = terminal.watch(|text| text.contains(step).then_some(()));
        terminal.press("\x03");
        let screen = terminal.finish().output;
        println!("{screen}");
        assert!(reached.is_some(), "{}", datacenter.logs());
    }
    // The last step may have finished before it was interrupted.
    datacenter.run(LAPTOP, "[ ! -e .config/postroad/contexts/harbour.toml ] || postroad uninstall harbour --yes");

    datacenter.run("ams-1", "sync");
    datacenter.control(&["off", "ams-1"]);
    datacenter.control(&["boot", "ams-1"]);
    let request = "curl --silent --max-time 5 ams-1:8080";
    datacenter.until(LAPTOP, request, |response| response == page);
    let compose = "cd /var/lib/postroad/exported/shop; docker compose";
    assert_eq!(datacenter.run("ams-1", &format!("{compose} exec -T web cat /run/postroad/secrets/token")), "hush");
    assert_eq!(datacenter.run("ams-1", &format!("{compose} stop; docker compose ps --quiet; docker ps --quiet")), "");
    datacenter.run("ams-1", &format!("{compose} up --detach web"));
    datacenter.until(LAPTOP, request, |response| response == page);

    for server in datacenter.servers() {
        let left = "find /etc/systemd/system /usr/local/bin -name '*postroad*'; ls /etc/postroad";
        assert_eq!(datacenter.run(server, left), "postroad.toml", "{server}");
    }
    assert_eq!(datacenter.run("fra-1", "docker ps --quiet"), "");
    assert!(datacenter.run("fra-1", "cat /var/lib/postroad/mounts/shop/project/files/index.html").starts_with("kept"));
}

#[test]
fn outdated_context_learns_the_replaced_host_and_no_hint_removes_its_node() {
    let Some(datacenter) = Datacenter::start(4) else { return };
    datacenter.run(LAPTOP, &format!("postroad setup harbour root@ams-1 admin@fra-1 root@par-1 {UNATTENDED}"));
    let contexts = ".config/postroad/contexts";
    datacenter.run(LAPTOP, &format!("cp {contexts}/harbour.toml outdated.toml"));
    let forget =
        || datacenter.run(LAPTOP, &format!("cp outdated.toml {contexts}/harbour.toml; rm -f {contexts}/*.checked"));
    datacenter.control(&["off", "fra-1"]);
    datacenter.until(LAPTOP, &format!("postroad recover harbour --off fra-1=root@lon-1 {UNATTENDED}"), |_| true);
    datacenter.until_complete(LAPTOP, &["ams-1", "fra-1", "par-1"]);

    // The new host does not accept this operator's key.
    forget();
    let lock_out = "for home in /root /home/admin; do mv $home/.ssh $home/.ssh-off; done";
    datacenter.run("lon-1", lock_out);
    datacenter.run(LAPTOP, "for socket in /tmp/postroad-ssh-*/*; do ssh -O exit -S $socket any || true; done");
    let refused = datacenter.attempt(LAPTOP, "postroad uninstall harbour --yes").printed();
    assert!(!refused.contains("node remove") && refused.contains("fra-1 is alive"), "{refused}");
    for flag in ["", "--force"] {
        let asked = datacenter.attempt(LAPTOP, &format!("postroad node remove fra-1 {flag}")).printed();
        assert!(asked.contains("NOT_CONFIRMED") && asked.contains("fra-1 is alive at lon-1:9443"), "{asked}");
    }
    datacenter.run("lon-1", "for home in /root /home/admin; do mv $home/.ssh-off $home/.ssh; done");

    forget();
    datacenter.run(LAPTOP, "postroad node list");
    let listed = datacenter.run(LAPTOP, "postroad context list");
    assert!(listed.contains("admin@lon-1") && !listed.contains("admin@fra-1"), "{listed}");

    // This context has neither the current host of fra-1 nor any host for par-1, and it has a node that was removed.
    forget();
    datacenter.run(LAPTOP, "postroad context remove harbour par-1");
    let removed = r#"[[hosts]]\ntarget = "admin@203.0.113.12"\nnode = "old-1"\n"#;
    datacenter.run(LAPTOP, &format!("printf '{removed}' >>{contexts}/harbour.toml"));
    println!("{}", datacenter.run(LAPTOP, "postroad uninstall harbour --yes 2>&1"));
    for server in ["ams-1", "par-1", "lon-1"] {
        assert_eq!(
            datacenter.run(server, "find /etc/systemd/system /usr/local/bin -name '*postroad*'"),
            "",
            "{server}"
        );
    }

    let rejected = datacenter.attempt(LAPTOP, &format!("postroad setup quay root@par-1 {UNATTENDED}")).printed();
    let advice = rejected.split_once("run this on the host: ").and_then(|(_, rest)| rest.split_once(". Keep"));
    datacenter.run("par-1", advice.unwrap_or_else(|| panic!("{rejected}")).0);
    datacenter.run("par-1", "test ! -e /var/lib/postroad");
}
