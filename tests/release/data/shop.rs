//! A Django site with PostgreSQL and uploads loses a table under write load, and is restored. `shop.py` is its program.

use std::{fs, ops::RangeInclusive, process::Command};

use postroad_test_support::{
    backups::Storage,
    data_hosts::await_moment,
    engines::{
        EngineBed,
        engine::{Setup, compose_tool},
    },
    programs,
    skip::skip,
};
use serde_json::{Value, json};

use super::bank::{FIRST, generation, image};

/// PostgreSQL runs in the bank's image. The programs come from this machine.
const PROJECT: &str = "name: shop
x-common: &common { image: 'shop:1', restart: unless-stopped }
services:
  postgres: { <<: *common, command: postgres, stop_signal: SIGINT, volumes: ['/usr:/usr:ro', 'postgres:/data/postgres'] }
  web:
    <<: *common
    entrypoint: [python3, /shop.py, write]
    volumes: ['/usr:/usr:ro', 'LOG:/log', '/srv/shop/uploads:/uploads']
    depends_on: [postgres]
volumes: { postgres: }
";

/// After this many orders, all earlier uploads have been deleted.
const TURNOVER: usize = 25;

struct Shop {
    bed: EngineBed,
}

impl Shop {
    /// Starts the project with Compose, in a cluster whose hosts have the newest restic.
    fn start() -> Option<Self> {
        let restic = programs::find(&["restic-newest", "initdb"])?.remove(0);
        compose_tool()?;
        let modules = Command::new("/usr/bin/python3").args(["-c", "import django, psycopg2, pymysql, redis"]).output();
        if !modules.is_ok_and(|output| output.status.success()) {
            skip("python3-django, python3-psycopg2, python3-pymysql or python3-redis is not on this machine");
            return None;
        }
        let setup = Setup { at_boot: Some("mkdir -p srv; mount --bind srv /srv"), ..Setup::default() };
        let mut bed = EngineBed::with(&vec![setup; 3])?;
        bed.each(|engine| engine.install("restic", &format!("#!/bin/sh\nexec {} \"$@\"\n", restic.display())));
        bed.start_fleet();
        bed.load(&image().renamed("shop:1").layer(&[("/shop.py", include_str!("shop.py"))]));
        let log = bed.hosts.path("shop");
        let file = bed.hosts.path("compose.yaml");
        fs::create_dir(&log).unwrap();
        fs::write(&file, PROJECT.replace("LOG", log.to_str().unwrap())).unwrap();
        bed.engine(FIRST).run(&format!("docker-compose --file {} up --detach --pull never", file.display()));
        Some(Self { bed })
    }

    #[track_caller]
    fn say(&self, line: &str) -> Value {
        let mut said = self.bed.hosts.say(0, line);
        if said.exit != 0 {
            said.text += &self.bed.logs();
        }
        said.done()
    }

    fn log(&self) -> Vec<Value> {
        let text = fs::read_to_string(self.bed.hosts.path("shop/orders")).unwrap_or_default();
        let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        lines.map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn newest_order(&self) -> u64 {
        self.log().iter().rev().find_map(Value::as_u64).unwrap_or(0)
    }

    #[track_caller]
    fn await_turnover(&self) {
        let before = self.log().len();
        self.bed.eventually("orders are added", || self.log().len() > before + TURNOVER);
    }

    /// Drops the table, waits until the standby has that change, and restores a restore point whose newest order is in
    /// the range `newest`.
    #[track_caller]
    fn drop_table_and_restore(&self, moment: &str, newest: RangeInclusive<u64>) {
        self.await_turnover();
        // An engine cannot run a command in an original while it is paused.
        let line = "workload exec shop --service web -- python3 /shop.py drop";
        self.bed.hosts.until(0, line, |ended| ended["exit_code"] == 0);
        // The first of these copies may have started before the drop.
        for _ in 0..2 {
            let before = generation(&self.say("workload data shop"));
            self.bed.hosts.until(0, "workload data shop", |data| generation(data) > before);
        }

        let lines = self.log().len();
        self.say(&format!("workload restore shop --at {moment} --yes"));
        self.await_turnover();
        let found = self.log().swap_remove(lines);
        assert_eq!(found["lacking"], json!([]), "rows lack their uploads: {found}");
        assert!(newest.contains(&found["newest"].as_u64().unwrap()), "{found} is not of the orders {newest:?}");
    }
}

#[test]
fn restore_after_dropped_table_keeps_rows_and_uploads_consistent() {
    let Some(shop) = Shop::start() else { return };
    let hosts = &shop.bed.hosts;
    let Some(storage) = Storage::bucket(hosts) else { return };
    shop.await_turnover();

    // An order may be stored but not logged yet, so each range includes one more order.
    let before = shop.newest_order();
    let flags = format!("--mount {}=host --copy-every 3 --max-pause 10", hosts.path("shop").display());
    shop.say(&format!("workload adopt shop --on fra-1 --on par-1 {flags} --prove-after 1 --yes"));
    let copy = await_moment(hosts, "shop", "earlier-copy");
    shop.drop_table_and_restore(&copy, before..=shop.newest_order() + 1);

    let before = shop.newest_order();
    let last = shop.say(&storage.set_line())["workloads"]["shop"]["last"].take();
    assert!(last["node"] == "par-1" && last["warning"].is_null(), "{last}");
    shop.drop_table_and_restore(last["snapshot"].as_str().unwrap(), before..=shop.newest_order() + 1);
}
