//! Tests the balancer's configuration from the operator's side, including the exact error messages and their locations.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Command, Output},
};

use postroad_test_support::paths;

const MINIMAL: &str =
    "[proxy]\nrw = \"127.0.0.1:6432\"\n[nodes]\ndb-1 = \"10.0.0.1:5432\"\n[monitor]\nuser = \"watch\"\n";

fn postroad(directory: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(paths::program());
    command.env_clear().current_dir(directory).args(arguments).output().unwrap()
}

/// The output of `check` for a file, and its exit status.
fn check(text: &str, mode: u32) -> (String, Option<i32>) {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("proxy.toml");
    fs::write(&file, text).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
    let output = postroad(directory.path(), &["balancer", "check", "proxy.toml"]);
    let printed = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    (printed, output.status.code())
}

// DB-40: only `rw`, `[nodes]` and `user` are required.
#[test]
fn minimal_configuration_is_valid() {
    assert_eq!(check(MINIMAL, 0o600), ("proxy.toml: no problems found; 1 node\n".to_owned(), Some(0)));
}

#[test]
fn check_with_warnings_does_not_report_no_problems() {
    let (output, status) =
        check(&format!("[proxy]\nengine = \"mysql\"\n{}", &MINIMAL[8..]).replace("db-1", "1"), 0o600);
    assert!(output.contains("MySQL does not support PROXY headers"), "{output}");
    assert!(output.ends_with("proxy.toml: no errors, 1 warning; 1 node\n") && status == Some(0), "{output}");
}

// DB-46: syntax errors, unknown keys and out-of-range values are each reported with line and column.
// DB-40 is covered by five tests: errors (here); the start; what is required; the warning; the variable and a relative
// path.
#[test]
fn errors_have_line_and_column() {
    let with = |more: &str| format!("{MINIMAL}{more}");
    let many = (0..64).map(|node| format!("n{node} = \"10.0.1.{node}:1\"\n")).collect::<Vec<_>>().concat();
    let table = [
        (with("period_ms = 50"), "proxy.toml:7:13: monitor.period_ms is 50, must be at least 100"),
        (with("timeout_ms = 60001"), "proxy.toml:7:14: monitor.timeout_ms is 60001, must be at most 60000"),
        (with("unhealthy_after = 0"), "monitor.unhealthy_after is 0, must be at least 1"),
        (with("perod_ms = 500"), "proxy.toml:7:1: unknown key monitor.perod_ms; did you mean period_ms?"),
        (with("tls = \"maybe\""), "monitor.tls is \"maybe\", must be preferred, required or disabled"),
        (with("active_weight = 2"), "unknown key monitor.active_weight; it belongs in [routing]"),
        (with("[routing]\nprimary_in_ro = 1"), "proxy.toml:8:17: routing.primary_in_ro is 1, must be true or false"),
        (with("[routing]\nmax_lag_seconds = -1"), "routing.max_lag_seconds is -1, must be at least 0"),
        (with("[rooting]\n"), "unknown section [rooting]; did you mean [routing]?"),
        (with("user = 'twice'"), "proxy.toml:7:1: invalid TOML"),
        (with("[proxy"), "invalid TOML"),
        (MINIMAL.replace("rw =", "ro ="), "proxy.rw is required"),
        (MINIMAL.replace("user = \"watch\"", ""), "monitor.user is required"),
        (MINIMAL.replace("db-1 = \"10.0.0.1:5432\"", ""), "[nodes] is empty, but at least one node is required"),
        (MINIMAL.replace(":5432", ""), "proxy.toml:4:8: nodes.db-1 is \"10.0.0.1\", must be HOST:PORT"),
        (MINIMAL.replace("db-1", "\"a/b\""), "proxy.toml:4:1: nodes.a/b is not a valid id"),
        (
            format!("[proxy]\nadmin = \"0.0.0.0:1\"\n{}", &MINIMAL[8..]),
            "proxy.admin is \"0.0.0.0:1\", must be a loopback address",
        ),
        (format!("[proxy]\nengine = \"custom\"\n{}", &MINIMAL[8..]), "custom.query is required for the custom engine"),
        (with("tls_ca = \"nowhere.pem\""), "could not read monitor.tls_ca nowhere.pem"),
        (with("tls_ca = \"proxy.toml\""), "could not read monitor.tls_ca proxy.toml: it"),
        (with("tls_ca_patroni = \"/dev/zero\""), "could not read monitor.tls_ca_patroni /dev/zero: it"),
        (with("password_file = \"/dev/zero\""), "could not read monitor.password_file /dev/zero: it"),
        (MINIMAL.replace("[nodes]", "log_file = \"no/log\"\n[nodes]"), "could not use proxy.log_file no/log"),
        (MINIMAL.replace("[nodes]", "data = \"proxy.toml\"\n[nodes]"), "could not use proxy.data proxy.toml"),
        (MINIMAL.replace("[monitor]", &format!("{many}[monitor]")), "[nodes] lists 65 nodes, but the limit is 64"),
    ];
    for (text, expected) in table {
        let (output, status) = check(&text, 0o600);
        assert!(output.contains(expected), "{text}\n{output}");
        assert_eq!(status, Some(1), "{output}");
    }
}

// DB-40, DB-45
#[test]
fn invalid_config_or_log_path_prevents_startup() {
    let directory = tempfile::tempdir().unwrap();
    for (more, expected) in [("period_ms = 50", "proxy.toml:7:13: monitor.period_ms is 50"), ("", "absent/log")] {
        fs::write(directory.path().join("proxy.toml"), format!("{MINIMAL}{more}")).unwrap();
        let output =
            postroad(directory.path(), &["balancer", "database", "--config", "proxy.toml", "--log", "absent/log"]);
        let printed = String::from_utf8(output.stderr).unwrap();
        assert!(printed.contains(expected) && output.status.code() == Some(1), "{printed}");
    }
}

// DB-40: a password that others can read causes a warning, and is never shown.
#[test]
fn warns_about_readable_passwords_and_never_prints_them() {
    let text = format!("{MINIMAL}password = \"hush\"\n");
    assert!(
        check(&text, 0o644).0.contains("contains a password and is readable by other users: run chmod 600 proxy.toml")
    );
    assert!(!check(&text, 0o640).0.contains("warning"));
    for wrong in ["password = 12345", "password = \"12345", "password = \"12345\"\nperiod_ms = 1"] {
        let (output, status) = check(&format!("{MINIMAL}{wrong}\n"), 0o600);
        assert!(!output.contains("12345"), "{output}");
        assert_eq!(status, Some(1));
    }
}

#[test]
fn accepts_bom_crlf_utf_16_and_home_paths() {
    let directory = tempfile::tempdir().unwrap();
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("password"), "\u{feff}hush\r\n").unwrap();
    let text = format!("\u{feff}{MINIMAL}password_file = \"~/password\"\n").replace('\n', "\r\n");
    for bytes in [text.clone().into_bytes(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
        fs::write(directory.path().join("proxy.toml"), bytes).unwrap();
        let mut command = Command::new(paths::program());
        command.env_clear().env("HOME", home.path()).current_dir(directory.path());
        let output = command.args(["balancer", "check", "proxy.toml"]).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

#[test]
fn suggests_disabling_proxy_protocol_for_mysql() {
    let (output, status) = check(&MINIMAL.replace("[nodes]", "engine = \"mysql\"\n[nodes]"), 0o600);
    assert!(output.contains("Set [routing] proxy_protocol = false") && status == Some(0), "{output}");
}

// DB-35, together with `mariadb_sees_client_address_and_balancer_follows_failover_by_epoch`.
#[test]
fn missing_proxy_headers_cause_a_warning() {
    let text = format!("{MINIMAL}[routing]\nproxy_protocol = false\n");
    let (output, status) = check(&text, 0o600);
    assert!(output.contains("warning: the nodes see this balancer's address"), "{output}");
    assert!(output.contains("because routing.proxy_protocol is false"), "{output}");
    assert_eq!(status, Some(0));
    let postgres = text.replace("[proxy]\n", "[proxy]\nengine = \"postgres\"\n");
    assert!(!check(&postgres, 0o600).0.contains("warning"));
}

// Every key is in the example, which is valid once its lines are uncommented.
// DB-45 is covered by three tests: the keys and defaults (here); the options; limits of 0.
#[test]
fn example_configuration_is_valid() {
    let directory = tempfile::tempdir().unwrap();
    let output = postroad(directory.path(), &["balancer", "example"]);
    let text = String::from_utf8(output.stdout).unwrap();
    let keys = "rw ro admin language log_file source user password tls tls_ca period_ms timeout_ms unhealthy_after \
                primary_in_ro max_lag_bytes max_lag_seconds active_weight connection_reserve \
                close_rw_on_primary_change proxy_protocol";
    for key in keys.split_whitespace() {
        assert!(text.contains(&format!("\n#{key} = ")), "{key} is missing");
    }
    let defaults = "language = \"en\", tls = \"preferred\", period_ms = 1000, timeout_ms = 2000, unhealthy_after = 3, \
                    primary_in_ro = false, max_lag_bytes = 16777216, max_lag_seconds = 5, active_weight = 4, \
                    connection_reserve = 5, close_rw_on_primary_change = true";
    for default in defaults.split(", ") {
        assert!(text.contains(&format!("\n#{default}\n")), "{default} is not the default");
    }
    let live = text.lines().map(|line| line.strip_prefix('#').filter(|rest| !rest.starts_with(' ')).unwrap_or(line));
    let live: Vec<&str> = live.filter(|line| !line.starts_with("tls_ca")).collect();
    let (printed, status) = check(&live.join("\n"), 0o600);
    assert_eq!(status, Some(0), "{printed}");
}

// No balancer is listening on this address.
#[test]
fn reports_when_balancer_is_not_running() {
    let directory = tempfile::tempdir().unwrap();
    let output = postroad(directory.path(), &["balancer", "status", "--admin", "127.0.0.1:1"]);
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(printed.contains("could not connect to a balancer on 127.0.0.1:1"), "{printed}");
    assert_eq!(output.status.code(), Some(4));
    let output = postroad(directory.path(), &["balancer", "database"]);
    assert_eq!(output.status.code(), Some(2));
    let output = postroad(directory.path(), &["balancer", "database", "--config", "nowhere.toml"]);
    assert_eq!(output.status.code(), Some(1));
}

// DB-47: the balancer's limits are documented in the manual and in the command's help.
#[test]
fn balancer_limitations_are_documented() {
    let directory = tempfile::tempdir().unwrap();
    let help = postroad(directory.path(), &["balancer", "database", "--help"]);
    let help = String::from_utf8(help.stdout).unwrap();
    for text in [include_str!("../../docs/database-balancer.md"), &help] {
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ").replace('`', "");
        for limit in
            ["mixed reads and writes", "may miss a write", "KILL, cancel requests and connection IDs belong to"]
        {
            assert!(text.contains(limit), "{limit}: {text}");
        }
    }
}
