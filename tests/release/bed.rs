//! Tests the container test environment itself, for the behavior that the other tests rely on.

use std::{fs, panic, path::PathBuf};

use postroad_test_support::engines::{EngineEnv, image::Image};
use rustix::process::{Pid, test_kill_process};

/// With `POSTROAD_KEEP_BED`, this test leaves a cluster running for manual experiments.
#[test]
fn a_fleet_has_an_engine_on_each_host() {
    let Some(env) = EngineEnv::fleet() else { return };
    env.load(&Image::busybox("busybox:1"));
    env.load(&Image::web("web:1", "one\n"));
    env.load(&Image::web("web:2", "two\n"));
    let engine = env.engine(1);
    engine.run("docker run --detach --pull never --name web --restart always --publish 8080:80 web:1");
    assert_eq!((env.engine(0).running(), engine.running()), (vec![], vec!["web".to_owned()]));
    let page = || env.engine(2).try_run("busybox wget -q -O - http://10.97.0.2:8080/");
    env.eventually("another host gets the page", || page().is_ok_and(|page| page == "one"));
    assert_eq!(engine.run("ip route show default"), "");
    assert!(env.engine(0).run("postroad node list").contains("par-1"));
}

#[test]
fn host_reboots_with_fresh_state_and_is_cleaned_up_after_panic() {
    let Some(mut env) = EngineEnv::new(1) else { return };
    let pid = |env: &EngineEnv| env.engine(0).inspect("web")["State"]["Pid"].as_i64().unwrap() as i32;
    let boot = |env: &EngineEnv| env.engine(0).run("cat /proc/sys/kernel/random/boot_id");
    env.load(&Image::web("web:1", "one"));
    env.engine(0).run("docker run --detach --pull never --name web --restart always web:1; touch /run/earlier");
    let first_pid = pid(&env);
    let first_boot = boot(&env);
    assert!(env.engine(0).inside("/run/earlier").exists());

    env.power_off(0);
    env.power_on(0);
    env.eventually("the engine has restarted the container", || ![0, first_pid].contains(&pid(&env)));
    assert!(!env.engine(0).inside("/run/earlier").exists());
    assert_ne!(boot(&env), first_boot);

    let last_pid = pid(&env);
    let directory = env.hosts.path("");
    let name = env.hosts.networks().name(0);
    let unified = env.hosts.networks().command(0, "findmnt").args(["-nft", "cgroup2", "-o", "TARGET"]).output();
    let cgroup = PathBuf::from(String::from_utf8(unified.unwrap().stdout).unwrap().trim()).join(&name);
    assert!(cgroup.exists());
    env.engine(0).hang();
    let unwound: Result<(), _> = panic::catch_unwind(panic::AssertUnwindSafe(move || {
        let _env = env;
        panic::resume_unwind(Box::new(()))
    }));
    assert!(unwound.is_err());
    assert_eq!((cgroup.exists(), directory.exists()), (false, false));
    assert!(!PathBuf::from("/run/netns").join(name).exists());
    let is_zombie = fs::read_to_string(format!("/proc/{last_pid}/cmdline")).is_ok_and(|line| line.is_empty());
    assert!(is_zombie || test_kill_process(Pid::from_raw(last_pid).unwrap()).is_err());
}
