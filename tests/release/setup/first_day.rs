//! Tests what an operator meets on the first day at a cloud provider: alerts, needrestart, a login that rejects root,
//! and a CDN.

use postroad_test_support::datacenter::{
    Datacenter, LAPTOP, data,
    shop::{ADD, SETUP, UNATTENDED, until_served},
};

const CONFIGURATION: &str = "/etc/postroad/postroad.toml";

const EXEMPTION: &str = "/etc/needrestart/conf.d/postroad.conf";

/// Starts nginx with these server blocks. It logs the client and the path of each request to `/srv/requests`.
fn start_nginx(datacenter: &Datacenter, at: &str, servers: &str) {
    let script = format!(
        "cd /srv; cat >nginx.conf <<'END'
         user root; pid nginx.pid; events {{}}
         http {{ log_format short '$remote_addr $uri'; access_log /srv/requests short; {servers} }}\nEND
         systemd-run --property Type=forking nginx -p /srv -c nginx.conf -e stderr"
    );
    datacenter.run(at, &script);
}

#[test]
fn alerts_are_set_up_with_one_command_and_reach_new_hosts() {
    let Some(datacenter) = Datacenter::start(4) else { return };
    start_nginx(&datacenter, "root@laptop", "server { listen 8080; location /hush/ { return 200; } }");
    datacenter.run(LAPTOP, &format!("postroad setup harbour root@ams-1 admin@fra-1 root@par-1 {UNATTENDED}"));
    datacenter.run("fra-1", &format!("printf '\n[alert] # ours\nbegins_after_seconds = 45\n' >>{CONFIGURATION}"));
    let file_of = |server: &str| datacenter.run(server, &format!("cat {CONFIGURATION}"));
    let before = file_of("fra-1");
    let set = |keys: &str| {
        let result = datacenter.attempt(LAPTOP, &format!("printf '[alert]\n{keys}' | postroad alert set --json"));
        println!("{}", result.printed());
        assert!(!result.printed().contains("hush"));
        result
    };

    // Only a host can tell that these keys are incomplete.
    assert_eq!(set(r#"mail_server = "smtp://me:hush@laptop""#).exit, Some(1));
    assert_eq!(file_of("fra-1"), before);
    let rejected = set(r#"webhook = "http://laptop:8080/unknown/hush""#);
    assert_eq!(rejected.exit, Some(1));
    assert!(data(&rejected.output)["nodes"][0]["tests"][0]["error"].is_string());

    let mut terminal = datacenter.terminal("postroad alert set");
    let replies = [
        ("Webhook", "http://laptop:8080/hush/hook"),
        ("Format", "slack"),
        ("Heartbeat", "http://laptop:8080/hush/beat"),
    ];
    for (prompt, reply) in replies {
        assert!(terminal.watch(|text| (text.contains(prompt) && text.ends_with(": ")).then_some(())).is_some());
        terminal.press(&format!("{reply}\n"));
    }
    let ended = terminal.finish();
    println!("{}", ended.output);
    assert!(ended.exit == Some(0) && !ended.output.contains("hush"));
    let requests = datacenter.run(LAPTOP, "cat /srv/requests");
    for server in ["ams-1", "fra-1", "par-1"] {
        assert!(requests.contains(&format!("{} /hush/hook", datacenter.control(&["address", server]))), "{requests}");
        assert_eq!(datacenter.run(server, "stat --format %a /etc/postroad/*"), "600");
    }
    assert!(file_of("fra-1").starts_with(&before));
    // sudo logs each command line.
    assert!(!datacenter.run("fra-1", "journalctl --output cat").contains("hush"));

    datacenter
        .run(LAPTOP, "ssh-keygen -q -t ed25519 -N '' -f ci; postroad deploy-key ci.pub --workload shop --install");
    let added = datacenter.run(LAPTOP, &format!("postroad node add root@lon-1 {UNATTENDED} 2>&1"));
    println!("{added}");
    assert!(!added.contains("hush"));
    assert!(file_of("lon-1").contains("/hush/hook") && !file_of("lon-1").contains("begins_after_seconds"));
    let keys_of = |server: &str| datacenter.run(server, "cat .ssh/authorized_keys");
    assert!(keys_of("lon-1").contains("postroad connect") && keys_of("lon-1") == keys_of("ams-1"));

    datacenter.control(&["off", "par-1"]);
    datacenter.until_json(LAPTOP, "node list", |list| {
        list["nodes"].as_array().unwrap().iter().all(|node| node["alive"] == (node["name"] != "par-1"))
    });
    // Both the leader and a follower know that this removal would lose quorum, so neither asks for confirmation.
    for server in ["ams-1", "fra-1"] {
        let ended = datacenter.terminal(&format!("postroad --node {server} node remove fra-1")).finish();
        assert!(ended.output.contains("QUORUM_WOULD_BE_LOST") && !ended.output.contains("Type "), "{ended:?}");
    }
    let partial = set(r#"severity = "degraded""#);
    assert_eq!(partial.exit, Some(4));
    for node in data(&partial.output)["nodes"].as_array().unwrap() {
        assert_eq!(node["configured"], node["node"] != "par-1", "{node}");
    }
}

#[test]
fn needrestart_leaves_the_node_and_its_containers_running() {
    let Some(datacenter) = Datacenter::start_debian_13(1) else { return };
    datacenter.control(&["dns", "shop.example.org", "ams-1"]);
    let setup = format!("postroad setup harbour root@ams-1 {UNATTENDED}");
    datacenter.run(LAPTOP, &format!("{setup}\n{ADD} --yes"));
    until_served(&datacenter, None, "version 1");
    for command in [&setup, "postroad upgrade --yes", "postroad --node ams-1 service install"] {
        datacenter.run("ams-1", &format!("rm {EXEMPTION}"));
        datacenter.run(LAPTOP, command);
    }

    let processes = "systemctl show --property MainPID postroad 'postroad-keeper@*'; pidof httpd";
    let before = datacenter.run("ams-1", processes);
    // Twice, because the first replacement only hides the file in the overlay's lower layer.
    let upgrade = r#"library=$(ldd /bin/sh | grep -o '/.*/libc.so.6')
        for _ in 1 2; do cp -p "$library" "$library.new"; mv "$library.new" "$library"; done
        needrestart -l -r a 2>&1"#;
    let report = datacenter.run("ams-1", upgrade);
    println!("{report}");
    let (restarted, deferred) = report.split_once("being deferred").unwrap();
    assert!(restarted.contains("ssh.service") && deferred.contains("postroad.service"));
    until_served(&datacenter, None, "version 1");
    assert_eq!(datacenter.run("ams-1", processes), before);

    datacenter.until(LAPTOP, "postroad uninstall harbour --yes", |_| true);
    datacenter.run("ams-1", &format!("test ! -e {EXEMPTION} && test -d /etc/needrestart/conf.d"));
}

#[test]
fn first_certificate_is_issued_behind_a_cdn_that_redirects_to_https() {
    let Some(datacenter) = Datacenter::start(2) else { return };
    datacenter.run(
        "fra-1",
        "cd /srv; openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=cdn -keyout key.pem -out chain.pem 2>/dev/null",
    );
    let cdn = "server { listen 80; return 301 https://$host$request_uri; }
        server { listen 443 ssl; ssl_certificate chain.pem; ssl_certificate_key key.pem; proxy_set_header Host $host;
                 proxy_ssl_server_name on; proxy_ssl_name $host; location / { proxy_pass https://ams-1; } }";
    start_nginx(&datacenter, "fra-1", cdn);
    datacenter.control(&["dns", "shop.example.org", "fra-1"]);
    datacenter.run(LAPTOP, &format!("postroad setup harbour root@ams-1 {UNATTENDED}\n{ADD} --yes"));
    until_served(&datacenter, Some("ams-1"), "version 1");
    assert!(datacenter.run("fra-1", "cat /srv/requests").contains("/.well-known/acme-challenge/"));
}

#[test]
fn setup_shows_why_a_cloud_image_rejects_root() {
    let Some(datacenter) = Datacenter::start(3) else { return };
    let forced = r#"command="echo Please login as the user admin.;echo;exit 142" "#;
    datacenter.run("fra-1", &format!("sed -i 's/^/{forced}/' .ssh/authorized_keys"));
    for command in [format!("{SETUP} {UNATTENDED}"), "postroad --context root@fra-1 status".to_owned()] {
        let ended = datacenter.attempt(LAPTOP, &command);
        assert!(ended.exit != Some(0) && ended.errors.contains("Please login as the user admin"), "{ended:?}");
    }
}

#[test]
fn alerts_are_set_up_on_a_control_node_that_does_not_vote_yet() {
    let Some(datacenter) = Datacenter::start(3) else { return };
    datacenter.run(LAPTOP, &format!("postroad setup harbour root@ams-1 root@fra-1 {UNATTENDED}"));
    let set = r#"printf '[alert]\ncommand = "/bin/true"' | postroad alert set --json"#;
    let report = data(&datacenter.run(LAPTOP, set));
    let test_counts = [0, 1].map(|index| report["nodes"][index]["tests"].as_array().unwrap().len());
    assert_eq!(test_counts, [1, 0], "{report}");
    datacenter.run("fra-1", &format!("grep /bin/true {CONFIGURATION}"));

    // A new control node inherits the settings, and the plan does not show the URL.
    let heartbeat = "[alert]\nheartbeat = \"http://laptop:8080/hush\"";
    start_nginx(&datacenter, "root@laptop", "server { listen 8080; location /hush { return 200; } }");
    datacenter.run(LAPTOP, &format!("echo '{heartbeat}' | postroad alert set"));
    let added = datacenter.run(LAPTOP, &format!("postroad node add root@par-1 {UNATTENDED} 2>&1"));
    assert!(!added.contains("hush"), "{added}");
    datacenter.run("par-1", &format!("grep /bin/true {CONFIGURATION} && grep /hush {CONFIGURATION}"));
}

#[test]
fn alert_urls_are_not_left_in_a_world_readable_file() {
    let Some(datacenter) = Datacenter::start(1) else { return };
    start_nginx(&datacenter, "root@laptop", "server { listen 8080; location /hush { return 200; } }");
    datacenter.run(LAPTOP, &format!("postroad setup harbour root@ams-1 {UNATTENDED}"));
    // The Debian package installs the file with this mode.
    datacenter.run("ams-1", &format!("chmod 644 {CONFIGURATION}"));
    for (key, mode) in [(r#"command = "/bin/true""#, "644"), (r#"webhook = "http://laptop:8080/hush""#, "640")] {
        datacenter.run(LAPTOP, &format!("printf '[alert]\n{key}\n' | postroad alert set"));
        assert_eq!(datacenter.run("ams-1", &format!("stat --format %a {CONFIGURATION}")), mode, "{key}");
    }
}
