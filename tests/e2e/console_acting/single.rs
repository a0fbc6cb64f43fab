//! Tests the console of a single node: the requirements for actions, and for read access from other machines.

use std::{
    net::TcpStream,
    process::{Child, Command, Stdio},
};

use postroad_test_support::{
    browser::Browser,
    console::{act, act_from, json, open_page, request},
    paths, ports,
    programs::there,
    skip::skip,
    wait::eventually,
};
use serde_json::Value;

/// A cluster of a single node. It stops when this is dropped.
struct SingleNode {
    directory: tempfile::TempDir,
    process: Option<Child>,
    console: String,
}

impl SingleNode {
    fn found() -> Self {
        let ports = ports::free_ports(2);
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("passphrase"), "four random words\n").unwrap();
        std::fs::write(directory.path().join("postroad.toml"), "").unwrap();
        let single = Self { directory, process: None, console: format!("http://127.0.0.1:{}", ports[1]) };
        let relay = format!("127.0.0.1:{}", ports[0]);
        let authority = single.path("authority");
        let passphrase = single.path("passphrase");
        let initialized = single.run(
            &relay,
            &[
                "init",
                "harbour",
                "--name",
                "ams",
                "--advertise",
                &relay,
                "--authority",
                &authority,
                "--passphrase-file",
                &passphrase,
            ],
        );
        assert!(initialized["error"].is_null(), "{initialized}");
        single
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn command(&self, relay: &str) -> Command {
        let mut command = Command::new(paths::program());
        command.args(["--config", &self.path("postroad.toml"), "--data", &self.path("data")]);
        command.env("POSTROAD_LISTEN_RELAY", relay).env("POSTROAD_LISTEN_OUTBOUND", "127.0.0.1:0");
        command.env("POSTROAD_CONSOLE_LISTEN", self.console.trim_start_matches("http://"));
        command
    }

    fn run(&self, relay: &str, arguments: &[&str]) -> Value {
        let output = self.command(relay).arg("--json").args(arguments).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{arguments:?}: {error}: {text}"))
    }

    fn start(&mut self, act: &str) {
        let address = self.console.trim_start_matches("http://").to_owned();
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
            // The worker also holds the listener, and briefly outlives its supervisor.
            eventually("the old worker has exited", || TcpStream::connect(&address).is_err());
        }
        let mut command = self.command("127.0.0.1:0");
        command.env("POSTROAD_CONSOLE_ACT", act).stderr(Stdio::null()).arg("node");
        self.process = Some(command.spawn().unwrap());
        eventually("failed to connect to the console", || TcpStream::connect(&address).is_ok());
    }
}

impl Drop for SingleNode {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

#[test]
fn actions_need_a_token_and_a_reason() {
    let mut single = SingleNode::found();
    let token = single.run("127.0.0.1:0", &["console", "--make-token", "ann"]);
    let token = token["data"]["token"].as_str().unwrap_or_else(|| panic!("{token}")).to_owned();
    let form = |token: &str| format!("do=restart&what=node%2Fcontrol&reason=it+looked+odd&token={token}");
    let console = format!("{}/#key={token}", single.console);
    single.start("off");
    let (status, response) = act(&single.console, &form(&token));
    assert_eq!((status, response.contains("CONSOLE_READ_ONLY")), (403, true), "{response}");
    single.start("on");
    let (status, response) = act_from("http://evil.example", &single.console, &form(&token));
    assert_eq!((status, response.contains("CROSS_SITE")), (403, true), "{response}");
    let (status, response) = act(&single.console, &form("guess"));
    assert_eq!((status, response.contains("TOKEN_WRONG")), (401, true), "{response}");
    let restarts = || json(&console, "/actor/node/control")["data"]["actor"]["restarts"].as_u64();
    assert_eq!(restarts(), Some(0), "no action should have run yet");
    let (status, response) = act(&single.console, &form(&token));
    assert_eq!(status, 303, "{response}");
    eventually("the actor was restarted", || restarts() == Some(1));
    let (status, response) = act(&single.console, &format!("do=restart&what=nobody&reason=because&token={token}"));
    assert_eq!((status, response.contains("ACTOR_UNKNOWN")), (404, true), "{response}");
    let agreed = single.run("127.0.0.1:0", &["audit"]);
    let noted = "ann by the console of ams: restart actor node/control, since it looked odd";
    assert!(agreed.to_string().contains(noted), "{agreed}");
    let audit = std::fs::read_to_string(single.path("data/console.audit")).unwrap();
    let lines: Vec<Value> = audit.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.len(), 2, "{audit}");
    assert_eq!((&lines[0]["by"], &lines[0]["outcome"]), (&Value::from("ann"), &Value::from("done")), "{audit}");
    assert_eq!(lines[0]["action"], "restart actor node/control");
    assert_eq!(lines[1]["outcome"], "ACTOR_UNKNOWN");
    let (_, _, page) = request(&console, "GET", "/act", "");
    assert!(page.contains("it looked odd") && !page.contains(&token), "{page}");
    if there("chromedriver") {
        let mut browser = Browser::start();
        open_page(&mut browser, &console, "/act");
        browser.run(
            "window.form = document.querySelector('form.action-form input[value=restart]').form; \
                     form.what.value = 'node/self'; form.reason.value = 'by a browser';",
        );
        browser.run(&format!("form.token.value = '{token}'"));
        browser.run("form.querySelector('button').click()");
        eventually("the audit page shows the action", || {
            browser.text("return document.querySelector('main').innerText").contains("by a browser")
        });
    }
}

/// Returns a non-loopback address of this host.
fn outside_address() -> Option<std::net::Ipv4Addr> {
    // Nothing is sent. The kernel only selects the source address.
    let socket = std::net::UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect("192.0.2.1:9").ok()?;
    match socket.local_addr().ok()?.ip() {
        std::net::IpAddr::V4(address) if !address.is_loopback() && !address.is_unspecified() => Some(address),
        _ => None,
    }
}

/// Fetches a page with `curl`, as another machine would, and returns the status and the body.
fn curl(arguments: &[&str]) -> (u16, String) {
    let output =
        Command::new("curl").args(["-sk", "-m", "30", "-w", "\n%{http_code}"]).args(arguments).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let (body, status) = text.rsplit_once('\n').unwrap();
    (status.parse().unwrap(), body.to_owned())
}

#[test]
fn other_machines_need_a_token_and_tls_to_read() {
    if !there("openssl") || !there("curl") {
        return;
    }
    let Some(outside) = outside_address() else {
        skip("this host has only a loopback address");
        return;
    };
    let mut single = SingleNode::found();
    let port = single.console.rsplit_once(':').unwrap().1.to_owned();
    let run = |command: &mut Command| {
        let output = command.output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    // The node refuses to listen on a public address without TLS.
    let mut open = single.command("127.0.0.1:0");
    open.env("POSTROAD_CONSOLE_LISTEN", format!("0.0.0.0:{port}")).arg("node");
    let (good, text) = run(&mut open);
    assert!(!good && text.contains("CONSOLE_NO_TLS") && text.contains("console.certificate"), "{text}");
    let certificate = single.path("console.pem");
    let key = single.path("console.key");
    let output = run(Command::new("openssl").args([
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:prime256v1",
        "-nodes",
        "-days",
        "2",
        "-subj",
        "/CN=console",
        "-keyout",
        &key,
        "-out",
        &certificate,
    ]));
    assert!(output.0, "{}", output.1);
    // A private key that other users can read is rejected.
    let mode = |mode: u32| {
        use std::os::unix::fs::PermissionsExt as _;
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(mode)).unwrap();
    };
    mode(0o644);
    let tls = |command: &mut Command| {
        command.env("POSTROAD_CONSOLE_LISTEN", format!("0.0.0.0:{port}"));
        command.env("POSTROAD_CONSOLE_CERTIFICATE", &certificate).env("POSTROAD_CONSOLE_KEY", &key);
    };
    let mut exposed = single.command("127.0.0.1:0");
    tls(&mut exposed);
    let (good, text) = run(exposed.arg("node"));
    assert!(!good && text.contains("CONSOLE_KEY_EXPOSED"), "{text}");
    mode(0o600);
    let token = |name: &str, role: &str| {
        let output = single.run("127.0.0.1:0", &["console", "--make-token", name, "--role", role]);
        output["data"]["token"].as_str().unwrap_or_else(|| panic!("{output}")).to_owned()
    };
    let reads = token("ann", "read");
    let acts = token("bob", "act");
    let mut command = single.command("127.0.0.1:0");
    tls(&mut command);
    command.env("POSTROAD_CONSOLE_ACT", "on").stderr(Stdio::null()).arg("node");
    single.process = Some(command.spawn().unwrap());
    eventually("failed to connect to the console", || TcpStream::connect(format!("127.0.0.1:{port}")).is_ok());
    let there = format!("https://{outside}:{port}");
    let here = format!("https://127.0.0.1:{port}/");
    // Only loopback gets the summary without a token, and only with its own host names.
    assert_eq!(curl(&[&here]).0, 200);
    assert_eq!(curl(&["-H", "Host: evil.example", &here]).0, 403);
    let page = format!("{there}/actors");
    let (status, body) = curl(&[&page]);
    assert_eq!((status, body.contains("TOKEN_MISSING")), (401, true), "{body}");
    assert_eq!(curl(&["-H", "Authorization: Bearer guess", &page]).0, 401);
    assert_eq!(curl(&["-H", &format!("Authorization: Bearer {reads}"), &page]).0, 200);
    // Authenticate as a browser would, using whichever name the browser has for the host.
    let (status, body) = curl(&["-u", &format!("ann:{reads}"), "-H", "Host: ams.example:9440", &page]);
    assert_eq!((status, body.contains("node/relay")), (200, true), "{body}");
    assert_eq!(curl(&["-u", &format!("ann:{reads}"), &format!("{there}/metrics")]).0, 200);
    assert_eq!(curl(&[&format!("{there}/metrics")]).0, 401);
    assert_eq!(curl(&[&format!("{there}/live/")]).0, 401);
    // A read-only token allows no actions, from any address.
    let action = |door: &str, form: &str| {
        let origin = format!("Origin: {there}");
        let data = format!("do=restart&what=node/control&reason=from+afar&token={form}");
        let user = format!("x:{door}");
        curl(&["-u", &user, "-H", &origin, "-d", &data, &format!("{there}/act")])
    };
    let (status, body) = action(&reads, &reads);
    assert_eq!((status, body.contains("TOKEN_WRONG")), (401, true), "{body}");
    assert_eq!(action("", &acts).0, 401, "the token in the form should not authenticate the request");
    assert_eq!(action(&reads, &acts).0, 303);
    // The actor may still be restarting.
    eventually("an action token also authenticates the request", || action(&acts, &acts).0 == 303);
    // Without TLS, there is no response at all.
    assert_eq!(curl(&[&format!("http://{outside}:{port}/")]).0, 0);
}
