//! Tests copies and moves without faults, and what the same copier produces without a freeze.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use postroad::system::{
    clock::BootClock,
    files::{SystemFiles, SystemThreads},
};
use postroad_copier::{
    Ending, Sending, Site,
    files::Files,
    mutation::{CopyFault, plant},
    ports::{Freezer, Pending, Threads},
};
use postroad_test_support::engines::{engine::Setup, node_name};

use super::bank::{Bank, FIRST, SECOND, STORES, StoreRounds};

/// The high pause limit is needed on a busy machine.
const FLAGS: &str = "--copy-every 1 --max-pause 10";

fn rounds() -> usize {
    env::var("POSTROAD_DATA_ROUNDS")
        .map_or(20, |rounds| rounds.parse().expect("POSTROAD_DATA_ROUNDS should be a number"))
}

#[test]
fn each_copy_of_five_data_stores_is_intact_and_consistent() {
    let Some(bank) = Bank::adopt(FLAGS) else { return };
    bank.until("there is a copy", |data| {
        let mut troubles = data["troubles"].as_array().unwrap().iter();
        assert!(
            troubles.all(|problem| problem["kind"] != "unsound"),
            "the original was reported as an unknown writer: {data}"
        );
        data["copy"].is_object()
    });
    let mut last = 0;
    let mut checked = 0;
    while checked < rounds() {
        let copy = bank.next_copy()["copy"].take();
        let round = bank.check_standby(SECOND).intact_round();
        println!("round {round}: {copy}");
        assert!(round >= last, "round {round} follows {last}");
        // The files may have belonged to a copy that the status did not show yet.
        checked += usize::from(round > last);
        last = round;
    }
    assert_eq!(bank.starts().len(), 1, "a copy restarted the writer");
}

#[test]
fn a_move_there_and_back_keeps_every_acknowledged_write() {
    let Some(bank) = Bank::adopt("--max-pause 10") else { return };
    for (from, to) in [(FIRST, SECOND), (SECOND, FIRST)] {
        let starts = bank.starts().len();
        bank.cli(&format!("move bank {}", node_name(to))).done();
        bank.await_progress();
        assert_eq!((bank.hosts(), bank.env.engine(from).running().len()), ((to, from), 0));
        let [start] = &bank.starts()[starts..] else { panic!("expected exactly one start: {:#?}", bank.starts()) };
        assert!(start.found.intact_round() >= start.acknowledged && start.acknowledged > 0, "{start:#?}");
        assert_eq!(
            bank.check_standby(from).intact_round(),
            start.found.intact_round(),
            "the old owner should be the standby"
        );
    }
}

struct NoFreeze;

impl Freezer for NoFreeze {
    fn freeze(&self, _: Duration) -> Pending<Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    fn thaw(&self) -> Pending<Result<Duration, String>> {
        Box::pin(async { Ok(Duration::ZERO) })
    }
}

/// Reads these small stores as slowly as large stores would be read, so that checkpoints occur during a pass.
#[derive(Debug)]
struct SlowThreads;

impl Threads for SlowThreads {
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> Pending<()> {
        SystemThreads.run(Box::new(move || {
            std::thread::sleep(Duration::from_millis(100));
            work();
        }))
    }
}

/// The copier resolves its roots, so it cannot reach them through the host's own mounts.
fn live_directories(bank: &Bank) -> BTreeMap<String, PathBuf> {
    let outside = |source: &str| match source.strip_prefix("/srv/") {
        Some(rest) => bank.env.engine(FIRST).path("srv").join(rest),
        None => source.into(),
    };
    bank.sources.iter().map(|(store, source)| (store.clone(), outside(source))).collect()
}

/// Copies the live data with the real copier while the programs keep running, and checks the result.
async fn copy_without_freeze(bank: &Bank) -> Result<StoreRounds, postroad_copier::Error> {
    let place = tempfile::tempdir().unwrap();
    let directory = |name: &str| {
        fs::create_dir(place.path().join(name)).unwrap();
        place.path().join(name)
    };
    let live = live_directories(bank);
    let copy = directory("copy");
    let site = |own: PathBuf, roots: Vec<(String, PathBuf)>, threads: Arc<dyn Threads>| {
        let files: Arc<dyn Files> = Arc::new(SystemFiles::new(Some(own), roots).unwrap());
        (Site::new(threads, Arc::new(BootClock::start().unwrap())), files)
    };
    let targets = live.keys().map(|store| (store.clone(), copy.join(store))).collect();
    let (mut standby, copied) = site(directory("standby"), targets, Arc::new(SystemThreads));
    let (mut owner, own) = site(directory("owner"), live.into_iter().collect(), Arc::new(SlowThreads));
    owner.found(&own, 1, 1).await.unwrap();
    standby.stand_by(&copied, 1, 1, None).await.unwrap();
    let sending = Sending {
        term: 1,
        platform: String::new(),
        freezer: Arc::new(NoFreeze),
        max_pause: Duration::from_secs(10),
        is_thorough: false,
        ending: Ending::Freeze,
        progress: Arc::default(),
    };
    let (mut near, mut far) = tokio::io::duplex(1 << 20);
    let (sent, received) = tokio::join!(async move { owner.send(&own, &mut near, sending).await }, async move {
        standby.receive(&copied, &mut far, "").await
    });
    sent.and(received).map(|_| bank.check(&copy))
}

#[tokio::test]
async fn copies_without_a_freeze_fail_the_same_checks() {
    let setup = Setup { at_boot: Some("mkdir -p srv; mount --bind srv /srv"), ..Setup::default() };
    let Some(bank) = Bank::adopt_on(setup, "--copy-every 3600 --max-pause 10") else { return };
    // Otherwise the copier would abort when a file vanishes during its last pass.
    plant(Some(CopyFault::NoFreeze));
    let mut damaged = BTreeSet::new();
    let mut torn = 0;
    for _ in 0..rounds() {
        match copy_without_freeze(&bank).await {
            Ok(found) => {
                println!("{}", found.0);
                damaged.extend(STORES.into_iter().filter(|store| found.0[store].is_string()));
                torn += usize::from(found.consistent_round().is_none());
            }
            Err(error) => println!("the copier aborted: {error}"),
        }
        if torn > 0 && !damaged.is_empty() {
            return;
        }
    }
    panic!("{torn} of {} copies are inconsistent, and no store failed its own check", rounds());
}
