//! Tests owners that return after a promotion or with an empty disk.

use std::{fs, thread::sleep, time::Duration};

use postroad_test_support::engines::node_name;
use serde_json::Value;

use super::{
    bank::{Bank, FIRST, SECOND, generation},
    disk,
};

const FLAGS: &str = "--copy-every 3 --max-pause 10 --failover normal";

/// Longer than both the interval between copies and the time that an engine needs to restart its containers.
const WATCHED: Duration = Duration::from_secs(8);

fn names(list: &Value, host: usize) -> bool {
    list.as_array().unwrap().iter().any(|entry| entry["node"] == node_name(host) || *entry == node_name(host))
}

/// Promotes the standby of an owner that is off or lost. The writer must start on exactly the standby's copy.
fn promote(bank: &Bank, standby: usize) {
    let copied = bank.check_standby(standby).intact_round();
    let starts = bank.starts().len();
    bank.cli("promote bank").failed(3, "NOT_CONFIRMED");
    bank.cli("promote bank --yes").done();
    bank.await_progress();
    assert_eq!((bank.hosts().0, bank.starts()[starts].found.intact_round()), (standby, copied));
}

fn cut(bank: &mut Bank, owner: usize) {
    disk::cut_power(&mut bank.env, owner);
    bank.until("the owner is reported as unreachable", |data| names(&data["unreachable"], owner));
}

fn restart_host(bank: &mut Bank, host: usize) {
    bank.env.power_on(host);
    bank.env.hosts.start(host);
    bank.until("the host is reachable again", |data| !names(&data["unreachable"], host));
}

#[track_caller]
fn stays_stopped(bank: &Bank, host: usize) {
    for _ in 0..WATCHED.as_secs() * 4 {
        assert_eq!(bank.env.engine(host).running(), [""; 0]);
        sleep(Duration::from_millis(250));
    }
}

/// After a discard, the host becomes the standby and receives a full copy.
fn discard(bank: &Bank, host: usize) {
    let round = bank.acknowledged();
    bank.cli(&format!("data bank --discard {} --yes", node_name(host))).done();
    bank.until("the standby has a copy", |data| data["standby"] == node_name(host) && generation(data).is_some());
    assert!(bank.check_standby(host).intact_round() >= round);
}

#[test]
fn replaced_owner_never_restarts_with_or_without_its_data() {
    let Some(mut bank) = Bank::adopt(FLAGS) else { return };
    // The adopted project gets its lease while it is running, so its keeper has to shorten its deadline.
    bank.until("the lease is confirmed", |_| {
        let status = bank.status();
        status["voters"][0].is_object() && status["reason"].is_null()
    });
    bank.next_copy();
    bank.await_progress();
    cut(&mut bank, FIRST);
    promote(&bank, SECOND);

    // At first, the old owner cannot learn that it was replaced.
    bank.env.engine(FIRST).boot();
    let stamps = bank.stamps(FIRST);
    bank.env.hosts.start(FIRST);
    stays_stopped(&bank, FIRST);
    bank.env.plug(FIRST, true);
    bank.until("the host is reachable again", |data| !names(&data["unreachable"], FIRST));
    stays_stopped(&bank, FIRST);
    assert!(stamps.contains("PG_VERSION") && bank.stamps(FIRST) == stamps, "the data was modified");
    assert!(names(&bank.status()["data"]["replaced"], FIRST));
    assert_eq!(bank.cli("move bank fra-1").exit, 3);
    discard(&bank, FIRST);

    cut(&mut bank, SECOND);
    promote(&bank, FIRST);
    disk::replace(&bank.env, SECOND);
    restart_host(&mut bank, SECOND);
    stays_stopped(&bank, SECOND);
    bank.await_progress();
    discard(&bank, SECOND);
}

#[test]
fn an_owner_that_returns_empty_neither_starts_nor_overwrites_the_standby() {
    let Some(mut bank) = Bank::adopt(FLAGS) else { return };
    bank.cli("restart bank").done();
    bank.next_copy();
    cut(&mut bank, FIRST);
    let copied = bank.check_standby(SECOND).intact_round();
    let stamps = bank.stamps(SECOND);
    let starts = bank.starts().len();
    disk::replace(&bank.env, FIRST);
    restart_host(&mut bank, FIRST);
    let is_lost = |data: &Value| data["troubles"].as_array().unwrap().iter().any(|problem| problem["kind"] == "lost");
    bank.until("the data is known to be lost", is_lost);
    stays_stopped(&bank, FIRST);

    // Someone recreates the directories, and the node has also lost its record of the data.
    bank.env.hosts.signal(FIRST, rustix::process::Signal::TERM);
    fs::remove_dir_all(bank.copier(FIRST)).unwrap();
    for directory in bank.directories(FIRST).values() {
        fs::create_dir_all(directory).unwrap();
    }
    bank.env.engine(FIRST).restart();
    bank.env.hosts.start(FIRST);
    stays_stopped(&bank, FIRST);
    bank.until("the data is known to be lost", is_lost);
    assert_eq!((bank.stamps(SECOND), bank.starts().len()), (stamps, starts));

    promote(&bank, SECOND);
    assert_eq!(bank.starts()[starts].found.intact_round(), copied);
}
