//! Tests sending SIGHUP to a node.

use std::{
    fs::{self, Permissions},
    net::TcpStream,
    os::unix::fs::PermissionsExt as _,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports::free_address,
    wait::eventually,
};
use rustix::process::{Signal, kill_process};

#[test]
fn sighup_replaces_the_worker_only_for_keys_that_need_it() {
    let mut hosts = Hosts::new(1);
    let [certificate, key, orders] = ["console.pem", "console.key", "orders.toml"].map(|name| hosts.path(name));
    let renew = || {
        let renewed = super::certificate();
        fs::write(&certificate, renewed.0).unwrap();
        fs::write(&key, renewed.1).unwrap();
        fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
    };
    renew();
    let [rw, admin, moved] = [(); 3].map(|()| free_address());
    let balancer = format!("[proxy]\nrw = \"{rw}\"\nadmin = \"{admin}\"\n[monitor]\nuser = \"a\"\n");
    fs::write(&orders, &balancer).unwrap();
    let config = format!(
        "[console]\nlisten = \"{}\"\ncertificate = \"{}\"\nkey = \"{}\"\n[balancers]\norders = \"orders.toml\"\n",
        free_address(),
        certificate.display(),
        key.display()
    );
    hosts.configure(0, &format!("{config}[log]\nlevel = \"warn\"\n"));
    hosts.init_cluster();
    let node = hosts.supervisor(0);
    let first = hosts.worker(0);
    let reload = |more: &str, expected: &str, timeout: Duration| {
        hosts.configure(0, &format!("{config}{more}"));
        kill_process(node, Signal::HUP).unwrap();
        let began = Instant::now();
        while !hosts.log(0).contains(expected) {
            assert!(began.elapsed() < timeout, "{expected}: {}", hosts.log(0));
            sleep(Duration::from_millis(20));
        }
    };

    reload("[log]\nlevel = \"loud\"\n", "configuration reload failed", WAIT_TIMEOUT);
    // This line is logged at the info level.
    reload("", "configuration reloaded", WAIT_TIMEOUT);
    assert!(!hosts.log(0).contains("new worker") && !hosts.log(0).contains("node started"), "{}", hosts.log(0));
    renew();
    // Without the signal, the node would only check 30 s after the last reload.
    reload("", "loaded the new certificate", Duration::from_secs(25));
    assert_eq!(hosts.worker(0), first);

    let balancer = balancer.replace(&admin.to_string(), &moved.to_string());
    fs::write(&orders, format!("{balancer}password = \"hidden\"\n")).unwrap();
    reload("[domain]\nzone = \"south\"\n", "reload complete", WAIT_TIMEOUT);
    let keys = "require a new worker: domain.zone, monitor.password of orders, proxy.admin of orders";
    assert!(hosts.log(0).contains(keys), "{}", hosts.log(0));
    assert_ne!(hosts.worker(0), first);
    TcpStream::connect(moved).unwrap();
    eventually("the port that is no longer configured is closed", || TcpStream::connect(admin).is_err());
    assert!(!hosts.log(0).contains("hidden"), "{}", hosts.log(0));
    assert_eq!(hosts.signal(0, Signal::TERM), Some(0));
}
