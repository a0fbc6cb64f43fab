//! Benchmarks copies of files that are not being written.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::PathBuf,
    time::Instant,
};

use postroad_test_support::{
    bench::report::{Report, Table},
    data_hosts::DATA,
};
use rand::{Rng as _, RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::json;

use super::{COPY_INTERVAL_SECONDS, MB, OWNER, Pair, Rsync, SETTINGS, STANDBY};

/// Half of the 2 GB is in small files, and half in large ones.
const SMALL: (usize, usize) = (49_980, 20_000);
const LARGE: (usize, usize) = (20, 50_020_000);

/// The copier's block size, the page size, and how many pages of each kind of file change before the later copy.
const BLOCK: usize = 64 << 10;
const PAGE: usize = 4096;
const CHANGES: usize = 500;

const FEW_FILES: usize = 10_000;
const TINY_BYTES: usize = 1_000;

/// Writes files of random bytes, 100 per directory.
fn write(pair: &Pair, name: &str, (count, bytes): (usize, usize), random: &mut StdRng) -> Vec<PathBuf> {
    let mut content = vec![0; bytes];
    let write = |number: usize| {
        let directory = pair.fleet.data(OWNER).join(format!("{name}-{}", number / 100));
        fs::create_dir_all(&directory).unwrap();
        random.fill_bytes(&mut content);
        let path = directory.join(number.to_string());
        fs::write(&path, &content).unwrap();
        path
    };
    (0..count).map(write).collect()
}

/// Asserts that the standby's files are identical to the owner's.
fn compare(pair: &Pair) {
    let [own, copy] = [OWNER, STANDBY].map(|host| pair.fleet.data(host).display().to_string());
    pair.fleet.bed.eventually("the standby has the owner's files", || {
        pair.fleet.bed.engine(0).try_run(&format!("diff --recursive --brief {own} {copy}")).is_ok()
    });
}

struct FirstCopy {
    seconds: f64,
    idle_memory: f64,
    memory: f64,
    pause: f64,
    rsync: Rsync,
}

fn first(pair: &Pair) -> FirstCopy {
    let program = pair.fleet.program("app", "#!/bin/sh\nexec sleep infinity\n");
    pair.cli(&format!("add app --run {program} --data-in {DATA} --on fra-1 {SETTINGS}"));
    pair.shell(OWNER, "sync -f /srv");
    let rsync = pair.rsync();
    let idle_memory = pair.peak_memory();
    let began = Instant::now();
    let copy = pair.copy_after(|| pair.cli("set app --on par-1 --detach"));
    let seconds = began.elapsed().as_secs_f64();
    compare(pair);
    FirstCopy {
        seconds,
        idle_memory,
        memory: pair.peak_memory(),
        pause: copy["pause_ms"].as_f64().unwrap() / 1e3,
        rsync,
    }
}

impl FirstCopy {
    const HEADINGS: [&str; 7] =
        ["files", "Postroad", "pause", "peak memory", "before the copy", "rsync and sync", "rsync alone"];

    fn row(&self, files: usize) -> [String; 7] {
        let [seconds, pause, synced, written] =
            [self.seconds, self.pause, self.rsync.synced, self.rsync.written].map(|seconds| format!("{seconds:.2} s"));
        let [memory, idle] = [self.memory, self.idle_memory].map(|megabytes| format!("{megabytes:.0} MB"));
        [files.to_string(), seconds, pause, memory, idle, synced, written]
    }

    fn json(&self) -> serde_json::Value {
        json!({
            "seconds": self.seconds, "pause_seconds": self.pause, "memory_mb": self.memory,
            "rsync_seconds": self.rsync.synced, "rsync_unsynced_seconds": self.rsync.written,
        })
    }
}

/// Measures the first copy, and a later copy after scattered changes.
pub(super) fn copies(report: &mut Report, divisor: usize, has_later: bool) {
    let pair = Pair::start();
    let mut random = StdRng::seed_from_u64(1);
    let small = (SMALL.0 / divisor, SMALL.1);
    let large = (LARGE.0, LARGE.1 / divisor);
    let files =
        [("small", small), ("large", large)].map(|(name, kind)| (write(&pair, name, kind, &mut random), kind.1));
    let found = first(&pair);
    let mut table = Table::new(FirstCopy::HEADINGS);
    table.row(found.row(small.0 + large.0));
    let size = (small.0 * small.1 + large.0 * large.1) as f64 / MB;
    report.part("first", &format!("The first copy of {size:.0} MB"), &table, found.json());
    report.goal("time of the first copy, relative to rsync", found.seconds / found.rsync.synced, 1.0, " times");
    report.goal("a node's memory", found.memory, 100.0, " MB");
    if !has_later {
        return;
    }

    let mut blocks = BTreeSet::new();
    let mut page = [0; PAGE];
    for (paths, bytes) in &files {
        for _ in 0..CHANGES / divisor {
            let path = &paths[random.random_range(0..paths.len())];
            let offset = random.random_range(0..bytes / PAGE) * PAGE;
            random.fill_bytes(&mut page);
            File::options().write(true).open(path).unwrap().write_all_at(&page, offset as u64).unwrap();
            blocks.insert((path, offset / BLOCK, BLOCK.min(bytes - offset / BLOCK * BLOCK)));
        }
    }
    let changed = blocks.iter().map(|(.., length)| length).sum::<usize>() as f64 / MB;
    let before = pair.received();
    pair.rsync();
    let between = pair.received();
    pair.copy_after(|| pair.cli(&format!("set app --copy-every {COPY_INTERVAL_SECONDS} --detach")));
    let by_rsync = (between - before) / MB;
    let by_postroad = (pair.received() - between) / MB;
    compare(&pair);
    let mut table = Table::new(["changed blocks", "Postroad", "rsync"]);
    table.row([changed, by_postroad, by_rsync].map(|megabytes| format!("{megabytes:.1} MB")));
    let json = json!({ "changed_mb": changed, "sent_mb": by_postroad, "rsync_sent_mb": by_rsync });
    report.part("later", "\nAn incremental copy: total network traffic of the standby", &table, json);
    report.goal("traffic relative to the size of the changed blocks", by_postroad / changed, 2.0, " times");
}

/// Measures the first copy of a set of files, and of ten times as many files.
pub(super) fn growth(report: &mut Report, divisor: usize) {
    let mut table = Table::new(FirstCopy::HEADINGS);
    let [few, many] = [FEW_FILES / divisor, 10 * FEW_FILES / divisor].map(|count| {
        let pair = Pair::start();
        write(&pair, "tiny", (count, TINY_BYTES), &mut StdRng::seed_from_u64(1));
        let found = first(&pair);
        table.row(found.row(count));
        found
    });
    report.part("files", "\nFirst copies of 1 kB files", &table, json!([few.json(), many.json()]));
    report.goal("growth in time with ten times as many files", many.seconds / few.seconds, 10.0, " times");
    report.goal("growth in memory with ten times as many files", many.memory / few.memory, 10.0, " times");
}
