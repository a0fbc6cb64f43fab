//! Tests containers on a typical host, where systemd runs the node, the keepers and Docker, and creates Docker's
//! cgroups.

use postroad_test_support::{
    engines::image::Image,
    programs,
    systemd::{INIT, Systemd},
};

/// The host may not change kernel settings, so its containers get no bridge.
const DOCKER: &str = "[Service]
Type=notify
ExecStart=/usr/sbin/dockerd --host unix:///run/test/engine.sock --data-root /srv/docker --bridge none --iptables=false \
--ip-forward=false --exec-opt native.cgroupdriver=systemd
Delegate=yes
KillMode=process
";

const CONFIG: &str = "[workload]\nrun = \"on\"\nengine = \"/run/test/engine.sock\"\n";

const PROGRAM: &str = "trap 'exit 0' TERM; sleep 86400 & wait";

#[test]
fn a_replica_has_a_slice_and_an_original_is_sealed() {
    let Some(_) = programs::find(&["busybox", "docker", "dockerd"]) else { return };
    let Some(host) = Systemd::boot() else { return };
    let on_engine = |script: &str| format!("export DOCKER_HOST=unix:///run/test/engine.sock\n{script}");
    let runs = |name: &str| format!("postroad --json workload show {name} | grep -q '\"state\":\"running\"'");
    host.write("/etc/systemd/system/docker.service", 0o644, DOCKER);
    host.write("/etc/postroad/postroad.toml", 0o644, CONFIG);
    host.write("/srv/image.tar", 0o644, Image::busybox("api:1").script(PROGRAM).archive());
    host.run(&on_engine("systemctl daemon-reload; systemctl start docker; docker load --input /srv/image.tar"));
    host.run(&format!("postroad {INIT}"));
    host.follow("postroad service install", "To start it");
    host.until("postroad workload list");

    host.until("postroad workload add my-api --image api:1 --on ams-1 --mode available --tasks 50 --detach");
    host.until(&runs("my-api"));
    let pid = host.run(&on_engine("docker inspect --format '{{.State.Pid}}' $(docker ps --quiet)"));
    let slice = host.run(&format!("grep -oP '^0::/postroad.slice/\\K[^/]+' /proc/{pid}/cgroup"));
    assert!(slice.starts_with("postroad-my_api_"), "{slice}");
    host.until(&format!("systemctl show --value -p TasksMax {slice} | grep -x 50"));
    // A system shutdown must leave it to the keeper to stop the containers.
    let units = format!("postroad.slice {slice} $(grep -oP '^0::.*/\\K.*' /proc/{pid}/cgroup)");
    let conflicts = host.run(&format!("systemctl show -p Id,Conflicts {units}"));
    assert!(conflicts.contains(".scope") && !conflicts.contains("shutdown.target"), "{conflicts}");
    let tracer = format!("$(awk '/^TracerPid/ {{ print $2 }}' /proc/{pid}/status)");
    host.run(&format!("grep /postroad-keeper@ /proc/{tracer}/cgroup; systemctl restart postroad"));
    host.until(&runs("my-api"));
    host.run(&format!("test -d /proc/{pid}; systemctl kill --signal STOP docker; postroad workload stop my-api"));
    host.until(&format!("! grep -aq . /proc/{pid}/cmdline"));
    host.run("systemctl kill --signal CONT docker");
    host.until(&format!(
        "! ls -d /sys/fs/cgroup/postroad.slice/{slice} && ! ls /run/systemd/system.control/{slice}.d/*"
    ));

    host.run(&on_engine("docker run --detach --pull never --name old --network none --restart always api:1"));
    host.run("postroad workload adopt old --on ams-1 --mode available --yes");
    host.until(&runs("old"));
    host.run("postroad workload stop old");
    host.until(&on_engine(
        "grep -x 1 /sys/fs/cgroup/system.slice/docker-$(docker inspect -f '{{.Id}}' old).scope/cgroup.freeze",
    ));
    host.run(&on_engine("systemctl daemon-reload; for _ in 1 2; do if docker start old; then exit 1; fi; done"));
}
