//! Tests losing a host between `upgrade` and `update confirm`. Each blocked command recommends `recover`, which works.

use postroad_core::level::Level;
use postroad_test_support::{
    archives::program_of,
    datacenter::{
        Datacenter, LAPTOP,
        shop::{ADD, SETUP, UNATTENDED, until_served},
    },
    releases::Release,
};

use super::recover::lose;

#[track_caller]
fn assert_level(datacenter: &Datacenter, level: u8) {
    assert_eq!(datacenter.until_json(LAPTOP, "node list", |_| true)["level"], level);
}

/// Loses a host, and returns the command that all blocked commands recommend.
#[track_caller]
fn lose_and_ask(datacenter: &Datacenter, node: &str) -> String {
    lose(datacenter, &[node]);
    datacenter.until_json(LAPTOP, "node list", |list| {
        list["nodes"].as_array().unwrap().iter().all(|listed| listed["alive"] == (listed["name"] != node))
    });
    let advice = format!("postroad recover harbour --off {node}=TARGET");
    let skip = format!("upgrade --yes --skip {node}");
    for (command, exit) in [
        ("node list", 0),
        ("update confirm --yes", 3),
        ("node raise-level --yes", 3),
        ("upgrade --yes", 3),
        (skip.as_str(), 3),
    ] {
        let ended = datacenter.attempt(LAPTOP, &format!("postroad {command}"));
        let output = ended.printed();
        println!("$ postroad {command}\n{output}");
        assert!(ended.exit == Some(exit) && output.contains(&advice), "{command}: exit {:?}", ended.exit);
    }
    advice
}

#[test]
fn lost_hosts_are_replaced_at_format_levels_3_and_4_and_the_update_is_confirmed() {
    let Some(datacenter) = Datacenter::start(4) else { return };
    datacenter.copy_to_laptop(&Release::Fourth.program(), "old");
    // An update cannot skip a minor version, and the last `upgrade` needs nodes that are still outdated.
    let interim_versions = ["0.4.9", "0.5.9"];
    for version in interim_versions {
        datacenter.copy_to_laptop(&program_of(version), &format!("interim-{version}"));
    }
    datacenter.run(LAPTOP, "strip old interim-*; chmod +x old interim-*");
    datacenter.run(LAPTOP, &format!("{} {UNATTENDED}", SETUP.replacen("postroad", "./old", 1)));
    datacenter.run(LAPTOP, &format!("{} --yes --prove-after 0", ADD.replacen("postroad", "~/old", 1)));
    for version in interim_versions {
        datacenter.run(LAPTOP, &format!("./interim-{version} upgrade --yes"));
    }
    assert_level(&datacenter, 3);
    let list = datacenter.run(LAPTOP, "postroad node list");
    assert!(list.contains("postroad update confirm") && !list.contains("one day"), "{list}");

    let advice = lose_and_ask(&datacenter, "fra-1");
    let output = datacenter.run(LAPTOP, &format!("{} {UNATTENDED} 2>&1", advice.replace("TARGET", "root@lon-1")));
    println!("{output}");
    assert!(output.contains("no longer be able to roll back"), "the plan should warn about the new level");
    datacenter.until_complete(LAPTOP, &["ams-1", "fra-1", "par-1"]);
    until_served(&datacenter, Some("lon-1"), "version 1");
    assert_level(&datacenter, 4);

    // This time there is no new server.
    let advice = lose_and_ask(&datacenter, "par-1");
    println!("{}", datacenter.run(LAPTOP, &format!("{} {UNATTENDED} 2>&1", advice.replace("=TARGET", ""))));
    assert_level(&datacenter, 4);
    println!("{}", datacenter.run(LAPTOP, "postroad upgrade --yes --skip par-1 2>&1"));
    datacenter.run(LAPTOP, "postroad update confirm --yes");
    assert_level(&datacenter, Level::NEWEST.0);
    until_served(&datacenter, Some("ams-1"), "version 1");
}
