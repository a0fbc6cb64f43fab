//! Tests a control node's ports across a reload, and reloads that wait for each other.

use std::{
    collections::BTreeSet,
    fs,
    net::{TcpListener, UdpSocket},
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
};

use data_encoding::BASE64;
use postroad_test_support::{archives::idle_program, hosts::Hosts, paths, ports::free_address};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const NO_CONSOLE: &str = "[console]\nserve = \"off\"\n";

/// The state of a listening socket in `/proc/net/tcp`, and of an unconnected one in `/proc/net/udp`.
const LISTENING: [(&str, &str); 2] = [("tcp", "0A"), ("udp", "07")];

/// Returns the listening sockets that a process holds, each as protocol, port and inode.
fn listeners(pid: Pid) -> BTreeSet<(&'static str, u16, String)> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
    let held: BTreeSet<PathBuf> = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()).collect();
    let mut found = BTreeSet::new();
    for (protocol, state) in LISTENING {
        // The kernel may skip a line while other sockets are being opened or closed.
        let table = [(); 3].map(|()| fs::read_to_string(format!("/proc/net/{protocol}")).unwrap()).concat();
        for row in table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>()) {
            if row[3] == state && held.contains(Path::new(&format!("socket:[{}]", row[9]))) {
                let port = u16::from_str_radix(row[1].rsplit(':').next().unwrap(), 16).unwrap();
                found.insert((protocol, port, row[9].to_owned()));
            }
        }
    }
    found
}

/// The local relay shares its port with joins and reports, and the port outlives the worker.
/// RP-59, with `implied_roles_are_included` and `counts_independent_relays_and_lists_shared_failure_domains`.
#[test]
fn a_control_node_has_one_public_port_which_its_supervisor_holds() {
    let mut hosts = Hosts::new(2);
    hosts.configure(0, NO_CONSOLE);
    hosts.init_cluster();
    let public = |pid| -> Vec<_> {
        listeners(pid).into_iter().filter(|listener| listener.0 == "tcp" || listener.1 == hosts.ports[0]).collect()
    };
    let port = hosts.ports[0];
    let before = public(hosts.worker(0));
    assert_eq!(
        before.iter().map(|listener| (listener.0, listener.1)).collect::<Vec<_>>(),
        [("tcp", port), ("udp", port)]
    );

    // A DNS port that is already in use neither fails the reload nor drops a connection, but it must be reported.
    let dns = free_address();
    let _busy = UdpSocket::bind(dns).unwrap();
    hosts.configure(0, &format!("{NO_CONSOLE}[health]\ndns_listen = \"{dns}\"\ndns_zone = \"fleet.example\"\n"));
    let reloaded = hosts.cli(0, "node reload");
    assert!(reloaded.json["warnings"].to_string().contains(&format!("{dns}: Address ")), "{}", reloaded.text);
    reloaded.done();
    hosts.until(0, "status", |status| status["process"]["warnings"][0].is_string());
    assert_eq!(public(hosts.worker(0)), before);
    hosts.until(0, "status", |_| public(hosts.supervisor(0)) == before);

    hosts.join_as(1, "web-1", "node");
    hosts.until(0, "node list", |list| list["nodes"][1]["release"].is_string());
    hosts.until(0, "status", |status| status["relay_service"]["sessions"].as_u64().is_some_and(|count| count > 0));
}

#[test]
fn reload_onto_busy_port_rolls_back_unless_previous_worker_also_failed_to_bind() {
    let mut hosts = Hosts::new(1);
    let tcp = TcpListener::bind(free_address()).unwrap();
    let udp = UdpSocket::bind(free_address()).unwrap();
    let busy = tcp.local_addr().unwrap();
    let busy_udp = udp.local_addr().unwrap();
    let free = free_address();
    let http = |address| format!("{NO_CONSOLE}[http]\nlisten = \"{address}\"\n");
    hosts.configure(0, &http(busy));
    hosts.init_cluster();
    hosts.cli(0, "node reload").done();
    hosts.configure(0, &http(free));
    hosts.cli(0, "node reload").done();
    let socket =
        || listeners(hosts.supervisor(0)).into_iter().find(|listener| (listener.0, listener.1) == ("tcp", free.port()));
    hosts.until(0, "status", |_| socket().is_some());
    let before = socket();

    let certified_key = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let parts = [
        ("CERTIFICATE", certified_key.cert.der().to_vec()),
        ("PRIVATE KEY", certified_key.signing_key.serialize_der()),
    ];
    let pem = parts
        .map(|(label, bytes)| format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(&bytes)));
    let both = hosts.path("both.pem");
    fs::write(&both, pem.concat()).unwrap();
    fs::set_permissions(&both, fs::Permissions::from_mode(0o600)).unwrap();
    let media = format!("[media]\nlisten = '{busy_udp}'\ncertificate = '{0}'\nkey = '{0}'\n", both.display());
    for (config, port) in
        [(http(busy), format!("http.listen {busy}")), (http(free) + &media, format!("media.listen {busy_udp}"))]
    {
        hosts.configure(0, &config);
        let output = hosts.cli(0, "node reload").failed(1, "RELOAD_ROLLED_BACK");
        assert!(output.contains(&port), "{output}");
        hosts.until(0, "status", |_| socket() == before);
    }
}

#[test]
fn at_most_four_reloads_queue_and_stop_does_not_wait_for_them() {
    let mut hosts = Hosts::new(1);
    let installed = hosts.path("postroad");
    let idle = idle_program(&hosts.path(""));
    symlink(paths::program(), &installed).unwrap();
    hosts.programs[0].clone_from(&installed);
    hosts.init_cluster();
    hosts.programs[0] = paths::program().into();
    fs::remove_file(&installed).unwrap();
    symlink(idle, &installed).unwrap();

    let under_way = |status: &Value| status["process"]["reloads"].to_string().matches("under_way").count();
    for count in 1..=5 {
        kill_process(hosts.supervisor(0), Signal::USR2).unwrap();
        hosts.until(0, "status", |status| under_way(status) == count);
    }
    assert!(hosts.cli(0, "node reload").failed(1, "RELOAD_DEFERRED").contains("4 other reloads are waiting"));
    assert_eq!(hosts.signal(0, Signal::TERM), Some(0), "{}", hosts.log(0));
}
