//! A node reports its release in the same format on every interface.

use std::path::Path;

use postroad_test_support::{
    console::{reader_url, request},
    hosts::Hosts,
    ports,
};

#[test]
fn the_version_and_the_commit_are_shown_everywhere() {
    let mut hosts = Hosts::new(1);
    let console = ports::free_address();
    hosts.configure(0, &format!("[console]\nlisten = \"{console}\"\n"));
    hosts.init_cluster();

    let printed = hosts.cli(0, "--version").text;
    let release = printed.trim().strip_prefix("postroad ").unwrap();
    let (version, commit) = release.split_once('+').unwrap_or((release, ""));
    assert_eq!(version, env!("CARGO_PKG_VERSION"));
    assert!(commit.len() >= 7 || !Path::new(env!("CARGO_MANIFEST_DIR")).join(".git").exists(), "{release}");

    hosts.until(0, "node list", |list| list["nodes"][0]["release"] == release);
    let status = hosts.until(0, "status", |status| status["node"]["release"] == release);
    let console = reader_url(&hosts, 0, console);
    let (_, _, metrics) = request(&console, "GET", "/metrics", "");
    assert!(metrics.contains(&format!("postroad_build_info{{version=\"{release}\"}} 1\n")), "{metrics}");
    assert!(metrics.contains(&format!("\npostroad_format_level {}\n", status["level"])), "{metrics}");
    assert!(request(&console, "GET", "/", "").2.contains(release));
}
