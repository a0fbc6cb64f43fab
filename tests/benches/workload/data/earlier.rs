//! Measures the disk space of earlier copies of PostgreSQL, compared with two other ways to keep the same restore
//! points.
//!
//! Each restore point is written to a directory and hashed. A hard-link tree would store every file that differs from
//! the newest copy, and a block store would store every block that differs. Postroad stores those blocks compressed.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io::Read as _,
    path::Path,
    thread::sleep,
    time::Duration,
};

use postroad_test_support::bench::report::{Report, Table};
use serde_json::{Value, json};

use super::{
    MB, OWNER, Pair, STANDBY,
    database::{SCALE, endless_load, execute, install},
};

const BLOCK: u64 = 64 << 10;

/// The number of seconds that represent an hour. A day is represented by three times as many.
const HOUR: u64 = 60;
const HOUR_QUICK: u64 = 15;

/// Two copies for each of the two ages. Within three of the shortened days, there is a time when all four differ.
const COPIES: usize = 4;
const HOURS_MAX: u64 = 9;

/// A block holds almost 500 accounts. An hour of `pgbench` changes every block, and so does updating every 400th
/// account.
const ACCOUNTS_PER_UPDATE: u64 = 400;

/// The size of each distinct file and block, by its hash.
#[derive(Default)]
struct Contents {
    files: BTreeMap<u64, u64>,
    blocks: BTreeMap<u64, u64>,
}

impl Contents {
    fn add_tree(&mut self, root: &Path, name: &Path) {
        for entry in fs::read_dir(root.join(name)).unwrap() {
            let entry = entry.unwrap();
            let name = name.join(entry.file_name());
            if entry.file_type().unwrap().is_dir() {
                self.add_tree(root, &name);
            } else {
                self.add_file(root, &name);
            }
        }
    }

    fn add_file(&mut self, root: &Path, name: &Path) {
        let file = File::open(root.join(name)).unwrap();
        let mut file_hasher = DefaultHasher::new();
        name.hash(&mut file_hasher);
        let mut block = Vec::new();
        while (&file).take(BLOCK).read_to_end(&mut block).unwrap() > 0 {
            let mut block_hasher = DefaultHasher::new();
            block_hasher.write(&block);
            file_hasher.write_u64(block_hasher.finish());
            // The copier does not store trailing zeros in a block.
            let length = block.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            self.blocks.insert(block_hasher.finish(), length as u64);
            block.clear();
        }
        self.files.insert(file_hasher.finish(), file.metadata().unwrap().len());
    }
}

/// Returns the size in MB of what is in `earlier` but not in `newest`.
fn beyond(earlier: &BTreeMap<u64, u64>, newest: &BTreeMap<u64, u64>) -> f64 {
    earlier.iter().filter(|(hash, _)| !newest.contains_key(*hash)).map(|(_, size)| *size as f64).sum::<f64>() / MB
}

fn status(pair: &Pair) -> Value {
    pair.fleet.hosts().cli(0, "workload show app").done()["status"].take()
}

fn earlier_ids(status: &Value) -> Vec<&str> {
    let copies = status["kept_copies"].as_array().unwrap().iter();
    copies.filter(|copy| copy["kind"] == "earlier-copy").map(|copy| copy["id"].as_str().unwrap()).collect()
}

/// Runs load on the database until the standby has its full set of copies. Returns their peak size in MB.
fn let_days_pass(pair: &Pair, hour: u64, is_busy: bool) -> f64 {
    let _load = endless_load(pair, if is_busy { "" } else { "--rate 5" });
    pair.cli(&format!("set app --keep-earlier {hour},{} --copy-every {} --detach", 3 * hour, hour / 3));
    let mut peak = 0.0_f64;
    for number in 0..HOURS_MAX {
        if is_busy {
            let accounts = format!("aid % {ACCOUNTS_PER_UPDATE} = {number}");
            execute(pair, &format!("update pgbench_accounts set abalance = abalance + 1 where {accounts}"));
        }
        execute(pair, "checkpoint");
        for _ in 0..hour {
            sleep(Duration::from_secs(1));
            let status = status(pair);
            peak = peak.max(status["earlier_bytes"].as_f64().unwrap() / MB);
            if earlier_ids(&status).len() >= COPIES {
                return peak;
            }
        }
    }
    peak
}

fn measure(report: &mut Report, name: &str, scale: usize, hour: u64, is_busy: bool) {
    let pair = Pair::start();
    install(&pair, scale);
    let peak = let_days_pass(&pair, hour, is_busy);
    pair.cli("set app --copy-every 3600 --detach");
    // Wait for any copy in progress to finish, and for the standby to report its copies.
    sleep(Duration::from_secs(hour));
    let status = status(&pair);
    assert!(status["data"]["sending"].is_null(), "a copy is still in progress: {status:#}");

    let mut newest = Contents::default();
    newest.add_tree(&pair.fleet.data(STANDBY), Path::new(""));
    let ids = earlier_ids(&status);
    let mut earlier = Contents::default();
    for id in &ids {
        pair.cli(&format!("restore app --at {id} --to /srv/moment"));
        let directory = pair.fleet.data(OWNER).with_file_name("moment");
        earlier.add_tree(&directory.join("srv/data"), Path::new(""));
        fs::remove_dir_all(directory).unwrap();
    }

    let data = status["data"]["copy"]["bytes"].as_f64().unwrap() / MB;
    let links = beyond(&earlier.files, &newest.files);
    let blocks = beyond(&earlier.blocks, &newest.blocks);
    let kept = status["earlier_bytes"].as_f64().unwrap() / MB;
    let mut table = Table::new(["data", "copies", "hard-link tree", "blocks", "Postroad", "Postroad peak"]);
    let size = |megabytes: f64| format!("{megabytes:.0} MB");
    table.row([size(data), ids.len().to_string(), size(links), size(blocks), size(kept), size(peak.max(kept))]);
    let json = json!({
        "data_mb": data, "copies": ids.len(), "links_mb": links, "blocks_mb": blocks, "kept_mb": kept, "peak_mb": peak,
    });
    let title = if is_busy { "under pgbench at full speed" } else { "of a larger database with few changes" };
    report.part(name, &format!("\nDisk space used by the earlier copies {title}"), &table, json);
    // The standby could also meet this limit by dropping copies, but the number of copies would reveal that.
    report.goal("disk space relative to the data size", peak.max(kept) / data, 2.0, " times");
}

pub(super) fn run(report: &mut Report, divisor: usize) {
    let hour = if divisor == 1 { HOUR } else { HOUR_QUICK };
    measure(report, "earlier", SCALE / divisor, hour, true);
    measure(report, "earlier_quiet", 3 * SCALE / divisor, hour, false);
}
