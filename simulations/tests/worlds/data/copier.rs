//! Simulates the copier alone between two hosts, on files that are being written continuously.

use std::{future::pending, io::ErrorKind, sync::Arc, time::Duration};

use postroad_cluster::workload::data::DataRoot;
use postroad_copier::{
    Ending, Error, Generation, Keeping, Kept, Record, Sending, Site,
    ports::{Freezer, Pending},
};
use postroad_simulations::{
    checks::listed::ListedCheck,
    clock::{SimClock, Skew},
    data::{Edit, Harm, SimData, SimDataHost},
    mutation::{self, Mutation},
    network::Host,
    owners::name,
    world::host,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{
    io::duplex,
    time::{Instant, sleep, timeout},
};

use crate::support::{cases, ms, run, seconds};

mod failures;
mod held;
mod keeping;
mod restores;

const WORKLOAD: u64 = 7;
const PLATFORM: &str = "simulated";
const MAX_PAUSE: Duration = seconds(1);

/// The space that the copier leaves free on a simulated disk.
const RESERVE: u64 = 2 << 30;

/// The files that [`CHANGES`] needs.
const FILES: [Edit; 7] = [
    Edit::Directory("folder"),
    Edit::Write { path: "folder/renamed", offset: 0, length: 70_000 },
    Edit::Write { path: "grown", offset: 0, length: 100 },
    Edit::Write { path: "sparse", offset: 0, length: 100 },
    Edit::Resize { path: "sparse", size: 300_000 },
    Edit::Write { path: "cut", offset: 0, length: 70_000 },
    Edit::Write { path: "removed", offset: 0, length: 100 },
];

/// One change of each kind that a standby prepares differently.
const CHANGES: [Edit; 7] = [
    Edit::Directory("new"),
    Edit::Write { path: "new/file", offset: 0, length: 5_000 },
    Edit::Rename { from: "folder", to: "moved" },
    Edit::Write { path: "grown", offset: 100, length: 70_000 },
    Edit::Write { path: "sparse", offset: 140_000, length: 5_000 },
    Edit::Resize { path: "cut", size: 10 },
    Edit::Remove("removed"),
];

/// The name of a violated property, and the details.
type Finding = (&'static str, String);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Owner,
    Standby,
}

/// The fault that is injected into one copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CopyFault {
    None,
    /// The power fails before this call of the copier.
    PowerCut(Side, u64),
    /// The call's future is dropped after this delay, while its work continues.
    Dropped(Side, Duration),
    /// The standby stops reading and responding after this delay.
    Silence(Duration),
    /// After this delay, other programs fill the disk until only this many bytes are free.
    FullDisk(Side, Duration, u64),
    EarlyThaws,
    /// This call fails on the standby. If the failure lasts, all later calls of the copy fail too.
    Failure {
        call: u64,
        kind: ErrorKind,
        lasts: bool,
    },
}

struct Node {
    index: usize,
    port: SimDataHost,
    site: Site,
}

struct Pair {
    data: SimData,
    clocks: [SimClock; 2],
    owner: Node,
    standby: Node,
    term: u64,
    /// The last copy that the standby has acknowledged.
    acknowledged: Option<Generation>,
    /// The generation on the standby's disk at the last check.
    seen: Option<Generation>,
    /// How much the program writes just before each freeze.
    busy_bytes: usize,
    /// The ages of the earlier copies that the standby keeps.
    ages: Vec<Duration>,
    listed: ListedCheck,
}

struct Busy {
    data: SimData,
    host: Host,
    port: SimDataHost,
    bytes: usize,
}

impl Freezer for Busy {
    fn freeze(&self, at_most: Duration) -> Pending<Result<(), String>> {
        if self.bytes > 0 {
            self.data.rewrite(self.host, self.bytes);
        }
        self.port.freeze(at_most)
    }

    fn thaw(&self) -> Pending<Result<Duration, String>> {
        self.port.thaw()
    }
}

fn must<T>(what: &str, result: Result<T, Error>) -> Result<T, Finding> {
    result.map_err(|error| ("progress", format!("{what} fails: {error:?}")))
}

fn generation(record: &Record) -> Option<Generation> {
    record.copy.map(|copy| copy.generation)
}

impl Node {
    fn start(data: &SimData, clocks: &[SimClock], index: usize) -> Self {
        let port = data.on(host(index));
        Self { index, site: Site::new(Arc::new(port.clone()), Arc::new(clocks[index].clone())), port }
    }
}

impl Pair {
    async fn new(seed: u64) -> Result<Self, Finding> {
        let data = SimData::new(seed);
        let skew = |wall_offset_ms| Skew { boot_offset_ns: 1, wall_offset_ms, rate_ppm: 0 };
        let clocks = [0, -90_000].map(|offset| SimClock::new(Instant::now(), skew(offset)));
        for (index, clock) in clocks.iter().enumerate() {
            data.add(host(index), clock.clone());
        }
        let roots = ["/srv/a", "/srv/b", "/srv/c.db"].map(|path| DataRoot::Path(path.to_owned()));
        data.install(&name(), &roots[..2 + seed as usize % 2], host(0));
        let [mut owner, mut standby] = [0, 1].map(|index| Node::start(&data, &clocks, index));
        must("found", owner.site.found(&owner.port.files(), WORKLOAD, 1).await)?;
        must("stand_by", standby.site.stand_by(&standby.port.files(), WORKLOAD, 1, None).await)?;
        data.start(host(0), &name());
        Ok(Self {
            data,
            clocks,
            owner,
            standby,
            term: 1,
            acknowledged: None,
            seen: None,
            busy_bytes: 0,
            ages: Vec::new(),
            listed: ListedCheck::default(),
        })
    }

    /// A pair whose standby keeps earlier copies, and has a first copy with these files.
    async fn with_copy(files: &[Edit]) -> Self {
        let mut pair = Self::new(1).await.unwrap();
        pair.ages = vec![seconds(3_600)];
        pair.edit(files);
        pair.copy().await;
        pair
    }

    fn edit(&self, edits: &[Edit]) {
        self.data.edit(host(self.owner.index), edits);
    }

    async fn copy(&mut self) {
        self.attempt(false, CopyFault::None).await.unwrap();
    }

    async fn kept(&mut self, side: Side) -> Kept {
        let node = if side == Side::Owner { &mut self.owner } else { &mut self.standby };
        node.site.kept(&node.port.files()).await.unwrap()
    }

    const fn index(&self, side: Side) -> usize {
        match side {
            Side::Owner => self.owner.index,
            Side::Standby => self.standby.index,
        }
    }

    /// Sends one copy. Returns the sender's result, if the sender survived, and whether either host lost power.
    async fn transfer(&mut self, ending: Ending, copy_fault: CopyFault) -> (Option<Result<Record, Error>>, bool) {
        let data = self.data.clone();
        let cut = match copy_fault {
            CopyFault::PowerCut(side, call) => Some(data.cut_power_at(host(self.index(side)), call)),
            _ => None,
        };
        if let CopyFault::Failure { call, kind, lasts } = copy_fault {
            data.fail_at(host(self.standby.index), call, kind, lasts);
        }
        self.standby.site.set_keeping(Keeping {
            ages: self.ages.clone(),
            owner_since: Some(self.term),
            tells_counter: false,
        });
        let indices = [self.owner.index, self.standby.index];
        let ends = async |own: Side| match (copy_fault, &cut) {
            (CopyFault::PowerCut(side, _), Some(cut)) if side == own => cut.notified().await,
            (CopyFault::Dropped(side, after), _) if side == own => sleep(after).await,
            (CopyFault::Silence(after), _) if own == Side::Standby => sleep(after).await,
            (CopyFault::FullDisk(side, after, bytes), _) if side == own => {
                sleep(after).await;
                data.leave_free(host(indices[side as usize]), Some(bytes));
                pending::<()>().await;
            }
            _ => pending().await,
        };
        let Self { owner, standby, term, busy_bytes, .. } = &mut *self;
        let (mut near, mut far) = duplex(16 << 10);
        let sending = Sending {
            term: *term,
            platform: PLATFORM.to_owned(),
            freezer: Arc::new(Busy {
                data: data.clone(),
                host: host(owner.index),
                port: owner.port.clone(),
                bytes: *busy_bytes,
            }),
            max_pause: MAX_PAUSE,
            is_thorough: false,
            ending,
            progress: Arc::default(),
        };
        let sends = async {
            let files = owner.port.files();
            let sent = tokio::select! {
                biased;
                () = ends(Side::Owner) => None,
                sent = owner.site.send(&files, &mut near, sending) => Some(sent),
            };
            drop(near);
            sent
        };
        let receives = async {
            let files = standby.port.files();
            let has_survived = tokio::select! {
                biased;
                () = ends(Side::Standby) => false,
                _ = standby.site.receive(&files, &mut far, PLATFORM) => true,
            };
            (has_survived, matches!(copy_fault, CopyFault::Silence(_)).then_some(far))
        };
        let both = timeout(seconds(600), async { tokio::join!(biased; sends, receives) });
        let (sent, (has_survived, _)) = both.await.expect("a copy ends");
        let CopyFault::PowerCut(side, _) = copy_fault else { return (sent, false) };
        let was_cut = sent.is_none() || !has_survived;
        if !was_cut {
            data.cut_power(host(self.index(side)));
        }
        let node = Node::start(&data, &self.clocks, self.index(side));
        *(if side == Side::Owner { &mut self.owner } else { &mut self.standby }) = node;
        (sent, was_cut)
    }

    /// Runs one copy or move, the checks, and the cluster's next action. Returns whether power or a call failed.
    async fn attempt(&mut self, is_move: bool, copy_fault: CopyFault) -> Result<bool, Finding> {
        let data = self.data.clone();
        let from = host(self.owner.index);
        let began = Instant::now();
        let expired = data.expired_freezes();
        let own = data.clone();
        let stopped = Box::pin(async move {
            sleep(ms(300)).await;
            own.stop(from, &name());
            Ok(())
        });
        data.thaw_early(if copy_fault == CopyFault::EarlyThaws { 0.7 } else { 0.0 });
        let ending = if is_move { Ending::Move { id: self.term, stopped } } else { Ending::Freeze };
        let (sent, was_cut) = self.transfer(ending, copy_fault).await;
        let fault_fired = was_cut || data.has_failed(host(self.standby.index));
        data.mend(host(self.standby.index));
        (0..2).for_each(|index| data.leave_free(host(index), None));
        if let (CopyFault::None, Some(Err(error))) = (copy_fault, &sent) {
            return Err(("progress", format!("a copy fails without a fault: {error:?}")));
        }
        let is_owner_cut = matches!(copy_fault, CopyFault::PowerCut(Side::Owner, _));
        let is_owner_gone = is_owner_cut || matches!(copy_fault, CopyFault::Dropped(Side::Owner, _));
        if data.freezes().iter().any(|at_most| *at_most > MAX_PAUSE)
            || !is_owner_gone && (data.is_frozen(from) || data.expired_freezes() > expired)
        {
            return Err(("data-pause", "a freeze was left to its deadline".to_owned()));
        }
        self.acknowledged = self.acknowledged.max(sent.and_then(Result::ok).as_ref().and_then(generation));
        self.look(began).await?;
        self.restore_listed_copies().await?;
        // The leader relies on the standby's report.
        let standby = &mut self.standby;
        let record = must("stand_by", standby.site.stand_by(&standby.port.files(), WORKLOAD, self.term, None).await)?;
        self.acknowledged = self.acknowledged.max(generation(&record));
        self.look(began).await?;
        self.seen = generation(&record);
        match record.copy.filter(|copy| is_move && copy.ends_move == Some(self.term)) {
            Some(copy) => self.change_owner(copy.generation, is_owner_cut).await?,
            None => _ = must("confirm", self.owner.site.confirm(&self.owner.port.files(), self.term).await)?,
        }
        data.start(host(self.owner.index), &name());
        if let Some(loss) = data.starts(0).into_iter().find_map(|start| start.loss) {
            return Err(("data-start", loss));
        }
        data.take_findings().into_iter().next().map_or(Ok(fault_fired), Err)
    }

    async fn change_owner(&mut self, moved: Generation, was_owner_cut: bool) -> Result<(), Finding> {
        self.term += 1;
        std::mem::swap(&mut self.owner, &mut self.standby);
        let Self { owner, standby, term, .. } = self;
        must("take_over", owner.site.take_over(&owner.port.files(), moved, *term).await)?;
        let back = standby.site.stand_by(&standby.port.files(), WORKLOAD, *term, Some(moved)).await;
        let back = must("stepping back", back)?;
        if was_owner_cut {
            // It may have lost the last writes, in which case it must report that it has no copy.
            self.acknowledged = generation(&back);
        }
        self.look(Instant::now()).await
    }

    /// Checks what the standby would have after a power cut. A new copy must match the data at some time since `began`.
    async fn look(&self, began: Instant) -> Result<(), Finding> {
        let recovered = self.data.after_power_cut(host(self.standby.index)).await;
        let recovered = recovered.map_err(|error| ("data-standby", format!("it would not take over: {error:?}")))?;
        let (record, image) = recovered.ok_or_else(|| ("data-standby", "it would have no record".to_owned()))?;
        if generation(&record) < self.acknowledged {
            return Err(("data-standby", format!("it has acknowledged {:?}, and has {record:?}", self.acknowledged)));
        }
        let Some(image) = image else { return Ok(()) };
        let moment = self.data.moment_of(&image).map_err(|difference| ("data-moment", difference))?;
        if generation(&record) > self.seen && moment < began {
            return Err(("data-moment", format!("it shows the files of {:?} before it began", began - moment)));
        }
        Ok(())
    }

    /// Restores what each host would list after a power cut.
    async fn restore_listed_copies(&mut self) -> Result<(), Finding> {
        if self.ages.is_empty() {
            return Ok(());
        }
        for index in 0..2 {
            if let Some(fault) = self.listed.look(&self.data, host(index)).await.pop() {
                return Err(("data-listed", fault));
            }
        }
        Ok(())
    }

    /// Fences the standby, and then lets the owner, which is unaware of that, send one more copy.
    async fn send_in_old_term(&mut self) -> Result<(), Finding> {
        let standby = &mut self.standby;
        let fenced =
            must("fencing", standby.site.stand_by(&standby.port.files(), WORKLOAD, self.term + 1, None).await)?;
        self.data.cut_power(host(standby.index));
        self.standby = Node::start(&self.data, &self.clocks, self.standby.index);
        let (sent, _) = self.transfer(Ending::Freeze, CopyFault::None).await;
        let now = must("record", self.standby.site.record(&self.standby.port.files()).await)?;
        if sent != Some(Err(Error::Superseded(self.term + 1))) || now.as_ref() != Some(&fenced) {
            return Err(("data-term", format!("the sender gets {sent:?}, and the standby has {now:?}")));
        }
        Ok(())
    }
}

fn random_fault(rng: &mut StdRng) -> CopyFault {
    let side = if rng.random_bool(0.5) { Side::Owner } else { Side::Standby };
    match rng.random_range(0..13) {
        0 | 1 => CopyFault::PowerCut(side, rng.random_range(1..300)),
        2 => CopyFault::Dropped(side, ms(rng.random_range(0..120))),
        3 => CopyFault::Silence(ms(rng.random_range(0..120))),
        4 => CopyFault::FullDisk(side, ms(rng.random_range(0..100)), 0),
        6 => CopyFault::FullDisk(side, Duration::ZERO, RESERVE + rng.random_range(0..100_000)),
        5 => CopyFault::EarlyThaws,
        _ => CopyFault::None,
    }
}

async fn random_world(seed: u64, keeps_earlier: bool) -> Result<(), Finding> {
    let mut pair = Pair::new(seed).await?;
    let mut rng = StdRng::seed_from_u64(seed);
    if keeps_earlier {
        pair.ages = vec![seconds(10)];
    }
    for round in 0..10 {
        sleep(ms(rng.random_range(0..6_000))).await;
        let is_move = rng.random_ratio(1, 6);
        let copy_fault = random_fault(&mut rng);
        let place = |(check, what): Finding| (check, format!("round {round}, {copy_fault:?}, move: {is_move}: {what}"));
        pair.attempt(is_move, copy_fault).await.map_err(place)?;
    }
    pair.attempt(false, CopyFault::None).await?;
    pair.send_in_old_term().await
}

/// Returns the first failing seed. Each seed gets its own runtime, because its program writes until the runtime stops.
fn search(seeds: u64, mutation: Option<Mutation>) -> Option<(u64, Finding)> {
    (1..=seeds).find_map(|seed| {
        run(move || async move {
            mutation::apply(mutation);
            let keeps_earlier = mutation.is_none() && seed % 4 < 2;
            random_world(seed, keeps_earlier).await.err().map(|finding| (seed, finding))
        })
    })
}

#[test]
fn copies_stay_consistent_under_random_faults() {
    assert_eq!(search(cases(40, 1_000) as u64, None), None);
}

#[test]
fn detects_each_copier_mutation() {
    for (mutation, by) in [
        (Mutation::NoFreeze, "data-moment"),
        (Mutation::FreezePerRoot, "data-moment"),
        (Mutation::NoDataSync, "data-moment"),
        (Mutation::NoFirstFreeze, "data-moment"),
        (Mutation::YoungStampTrusted, "data-moment"),
        (Mutation::EarlyThawIgnored, "data-moment"),
        (Mutation::UnsyncedJournal, "data-standby"),
        (Mutation::OldTermAccepted, "data-term"),
    ] {
        let (seed, (check, what)) =
            search(200, Some(mutation)).unwrap_or_else(|| panic!("{mutation:?} was not detected"));
        assert_eq!(check, by, "{mutation:?}, seed {seed}: {what}");
    }
}

/// Cuts the power before the first call, in another run before the second call, and so on until the copy finishes
/// first. CI tries only some of the calls.
fn cut_at_each_call(side: Side, is_move: bool, earlier_copies: u64) {
    for seed in 0..cases(1, 2) as u64 {
        let mut call = 0;
        loop {
            call += cases(13, 1) as u64;
            let was_cut = run(move || async move {
                let mut pair = Pair::new(seed).await?;
                for _ in 0..earlier_copies {
                    pair.attempt(false, CopyFault::None).await?;
                }
                sleep(seconds(3)).await;
                let was_cut = pair.attempt(is_move, CopyFault::PowerCut(side, call)).await?;
                pair.attempt(false, CopyFault::None).await.map(|_| was_cut)
            });
            if !was_cut.unwrap_or_else(|finding| panic!("seed {seed}, call {call}: {finding:?}")) {
                break;
            }
        }
        assert!(call > 30, "finished after only {call} calls");
    }
}

#[test]
fn survives_standby_power_loss_at_each_call_of_first_copy() {
    cut_at_each_call(Side::Standby, false, 0);
}

#[test]
fn survives_standby_power_loss_at_each_call_of_later_copy() {
    cut_at_each_call(Side::Standby, false, 1);
}

#[test]
fn survives_standby_power_loss_at_each_call_of_move() {
    cut_at_each_call(Side::Standby, true, 1);
}

#[test]
fn survives_owner_power_loss_at_each_call_of_copy() {
    cut_at_each_call(Side::Owner, false, 1);
}

#[test]
fn survives_owner_power_loss_at_each_call_of_move() {
    cut_at_each_call(Side::Owner, true, 1);
}

#[test]
fn standby_with_modified_copy_does_not_take_over() {
    run(|| async {
        for harm in [Harm::RootRemoved, Harm::RootReplaced, Harm::RootEmptied, Harm::FileEdited, Harm::DiskReplaced] {
            let mut pair = Pair::new(2).await.unwrap();
            pair.attempt(false, CopyFault::None).await.unwrap();
            sleep(seconds(1)).await;
            pair.data.harm(host(1), harm);
            let taken = pair.standby.site.take_over(&pair.standby.port.files(), pair.acknowledged.unwrap(), 2).await;
            assert!(taken.is_err(), "{harm:?}: {taken:?}");
        }
    });
}

/// So much data changes that the spool does not fit in memory.
#[test]
fn the_spool_does_not_fill_the_owners_disk() {
    run(|| async {
        let mut pair = Pair::new(2).await.unwrap();
        pair.busy_bytes = 20 << 20;
        pair.attempt(false, CopyFault::None).await.unwrap();
        let before = pair.acknowledged;
        pair.attempt(false, CopyFault::FullDisk(Side::Owner, Duration::ZERO, 1 << 20)).await.unwrap();
        assert_eq!(pair.acknowledged, before, "the copy should fail without disk space for the spool");
        pair.attempt(false, CopyFault::None).await.unwrap();
    });
}
