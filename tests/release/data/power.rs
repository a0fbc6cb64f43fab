//! Tests power cuts on either host, at each step of a copy and of a move.

use std::{
    fs,
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::{engines::node_name, hosts::WAIT_TIMEOUT};

use super::{
    bank::{Bank, FIRST, JOURNAL, SECOND, STORES, generation},
    disk,
};

/// The high pause limit is needed on a busy machine. The shorter lease saves 25 s after each power cut on the owner.
const FLAGS: &str = "--copy-every 3 --max-pause 10 --failover normal";

/// How many moves are attempted to catch a step that lasts only milliseconds.
const TRIES: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The standby receives blocks while the replica runs.
    Receiving,
    Frozen,
    /// The replica is running again, and the owner is sending its spool.
    Thawed,
    /// The standby has written its journal.
    Journaled,
    /// The standby has recorded that its journal is complete.
    Applying,
    /// The status shows the new generation.
    Acknowledged,
    /// The writer has exited, and the databases are shutting down.
    Stopping,
    /// The status shows the new owner.
    Committed,
    /// The writer has started on the new owner.
    Started,
}

/// Whether any process in this cgroup tree is frozen. The empty cgroups of a stopped original stay frozen permanently.
fn is_frozen(group: &Path) -> bool {
    let inner = fs::read_dir(group).into_iter().flatten().flatten();
    let mut groups = inner.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    fs::read_to_string(group.join("cgroup.events")).is_ok_and(|events| events == "populated 1\nfrozen 1\n")
        || groups.any(|entry| is_frozen(&entry.path()))
}

/// Waits until these steps have occurred in order. Returns false if the owner changed first.
fn await_steps(bank: &Bank, (owner, standby): (usize, usize), steps: &[Step], begin: impl FnOnce()) -> bool {
    let before = generation(&bank.status()["data"]);
    let starts = bank.starts().len();
    let groups = bank.env.engine(owner).inside("/sys/fs/cgroup");
    let [blocks, journal, record] = ["blocks", JOURNAL, "record"].map(|name| bank.copier(standby).join(name));
    let log = bank.env.hosts.path("bank/writes");
    let written = |path: &Path| fs::metadata(path).and_then(|file| file.modified()).ok();
    let holds = |step: Step| match step {
        Step::Receiving => fs::metadata(&blocks).is_ok_and(|file| file.len() > 0) && !journal.exists(),
        // The other freezes of a copy end immediately.
        Step::Frozen => (0..5).all(|_| {
            sleep(Duration::from_millis(4));
            is_frozen(&groups)
        }),
        Step::Thawed => !is_frozen(&groups),
        Step::Journaled => journal.exists(),
        Step::Applying => written(&journal).is_some_and(|journal| written(&record) > Some(journal)),
        Step::Acknowledged => generation(&bank.status()["data"]) > before,
        Step::Stopping => fs::read_to_string(&log).unwrap().ends_with("\"stopped\"\n"),
        Step::Committed => bank.status()["data"]["owner"] == node_name(standby),
        Step::Started => bank.starts().len() > starts,
    };
    begin();
    let began = Instant::now();
    let mut looked = Instant::now();
    for step in steps {
        while !holds(*step) {
            assert!(
                began.elapsed() < 4 * WAIT_TIMEOUT,
                "timed out waiting for {step:?}: {:#}\n{}",
                bank.status(),
                bank.env.logs()
            );
            if looked.elapsed() > Duration::from_secs(5) {
                if *step != Step::Started && holds(Step::Started) && holds(Step::Committed) {
                    return false;
                }
                looked = Instant::now();
            }
            sleep(Duration::from_millis(1));
        }
    }
    true
}

/// Asserts that each start found every write that was acknowledged and synced.
#[track_caller]
fn assert_nothing_is_lost(bank: &Bank) {
    for start in bank.starts() {
        let mut synced = STORES.iter().filter(|store| **store != "unsynced");
        assert!(synced.all(|store| start.found.0[store].as_u64() >= Some(start.acknowledged)), "{start:#?}");
    }
}

fn cut_copies(victim: usize) {
    let Some(mut bank) = Bank::adopt(FLAGS) else { return };
    let mut has_lost_writes = false;
    bank.next_copy();
    let cases: [&[Step]; 6] = [
        &[Step::Frozen],
        &[Step::Frozen, Step::Thawed],
        &[Step::Receiving],
        &[Step::Journaled],
        &[Step::Applying],
        &[Step::Acknowledged],
    ];
    for steps in cases {
        let step = steps[steps.len() - 1];
        // A copy must survive once it is recorded.
        let is_recorded = matches!(step, Step::Applying | Step::Acknowledged);
        let round = bank.check_standby(SECOND).intact_round() + u64::from(is_recorded);
        if step == Step::Acknowledged {
            // The status may not show the checked copy yet.
            bank.next_copy();
        }
        assert!(await_steps(&bank, (FIRST, SECOND), steps, || ()));
        disk::cut_power(&mut bank.env, victim);
        let known = generation(&bank.status()["data"]);
        if victim == SECOND {
            bank.await_progress();
            // With the network disconnected, no later copy can hide the effects of the power cut.
            bank.env.engine(SECOND).boot();
            bank.env.hosts.start(SECOND);
        }
        let found = bank.check_standby(SECOND).intact_round();
        println!("{step:?}: the standby had round {round}, and has {found} of {}", bank.acknowledged());
        assert!(found >= round, "{step:?}: the copy regressed from round {round} to {found}");
        if victim == SECOND {
            bank.env.plug(SECOND, true);
        } else {
            bank.env.power_on(FIRST);
            bank.env.hosts.start(FIRST);
        }
        has_lost_writes |= disk::has_lost_writes(&bank.env, victim);
        bank.await_progress();
        bank.until("copies continue", |data| generation(data) > known);
        assert_nothing_is_lost(&bank);
    }
    bank.check_standby(SECOND).intact_round();
    assert!(has_lost_writes, "no power cut lost an unsynced write");
}

fn cut_moves(is_owner_cut: bool) {
    let Some(mut bank) = Bank::adopt(FLAGS) else { return };
    bank.next_copy();
    // From now on only moves send anything.
    bank.cli("set bank --copy-every 3600").done();
    let cases: [&[Step]; 6] = [
        &[Step::Receiving],
        &[Step::Stopping],
        &[Step::Stopping, Step::Journaled],
        &[Step::Stopping, Step::Applying],
        &[Step::Committed],
        &[Step::Started],
    ];
    for steps in cases {
        let is_ready = |data: &serde_json::Value| data["sending"].is_null() && data["unreachable"][0].is_null();
        let caught = (0..TRIES).find_map(|_| {
            bank.await_progress();
            bank.until("both hosts are idle", is_ready);
            let (owner, standby) = bank.hosts();
            let line = format!("move bank {} --detach", node_name(standby));
            let begin = || {
                bank.env.eventually("the move starts", || bank.env.hosts.cli(0, &format!("workload {line}")).exit == 0);
            };
            await_steps(&bank, (owner, standby), steps, begin).then_some((owner, standby))
        });
        let (owner, standby) = caught.unwrap_or_else(|| panic!("no move was seen at {steps:?}"));
        let victim = if is_owner_cut { owner } else { standby };
        disk::cut_power(&mut bank.env, victim);
        let (now, other) = bank.hosts();
        println!("{steps:?}: {}", bank.status()["data"]["outcome"]);
        if now != victim {
            bank.await_progress();
        }
        bank.env.engine(victim).boot();
        bank.env.hosts.start(victim);
        bank.check_standby(other).intact_round();
        bank.env.plug(victim, true);
        bank.await_progress();
        assert_nothing_is_lost(&bank);
    }
}

#[test]
fn copy_stays_intact_when_owner_loses_power() {
    cut_copies(FIRST);
}

#[test]
fn copy_stays_intact_when_standby_loses_power() {
    cut_copies(SECOND);
}

#[test]
fn a_move_loses_no_write_when_the_old_owner_loses_power() {
    cut_moves(true);
}

#[test]
fn a_move_loses_no_write_when_the_new_owner_loses_power() {
    cut_moves(false);
}
