//! A Django site with PostgreSQL and uploads loses a table under write load, and is restored. The application is in
//! `shop.py`.

use std::{fs, ops::RangeInclusive, process::Command};

use postroad_test_support::{
    backups::Storage,
    data_hosts::await_restore_point,
    engines::{
        EngineEnv,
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
    env: EngineEnv,
}

impl Shop {
    /// Starts the project with Compose, in a cluster whose hosts have the newest restic.
    fn start() -> Option<Self> {
        let restic = programs::find(&["restic-newest", "initdb"])?.remove(0);
        compose_tool()?;
        let modules = Command::new("/usr/bin/python3").args(["-c", "import django, psycopg2, pymysql, redis"]).output();
        if !modules.is_ok_and(|output| output.status.success()) {
            skip("python3-django, python3-psycopg2, python3-pymysql or python3-redis is not installed");
            return None;
        }
        let setup = Setup { at_boot: Some("mkdir -p srv; mount --bind srv /srv"), ..Setup::default() };
        let mut env = EngineEnv::with(&vec![setup; 3])?;
        env.each(|engine| engine.install("restic", &format!("#!/bin/sh\nexec {} \"$@\"\n", restic.display())));
        env.start_fleet();
        env.load(&image().renamed("shop:1").layer(&[("/shop.py", include_str!("shop.py"))]));
        let log = env.hosts.path("shop");
        let file = env.hosts.path("compose.yaml");
        fs::create_dir(&log).unwrap();
        fs::write(&file, PROJECT.replace("LOG", log.to_str().unwrap())).unwrap();
        env.engine(FIRST).run(&format!("docker-compose --file {} up --detach --pull never", file.display()));
        Some(Self { env })
    }

    #[track_caller]
    fn cli(&self, line: &str) -> Value {
        let mut output = self.env.hosts.cli(0, line);
        if output.exit != 0 {
            output.text += &self.env.logs();
        }
        output.done()
    }

    fn log(&self) -> Vec<Value> {
        let text = fs::read_to_string(self.env.hosts.path("shop/orders")).unwrap_or_default();
        let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        lines.map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn newest_order(&self) -> u64 {
        self.log().iter().rev().find_map(Value::as_u64).unwrap_or(0)
    }

    #[track_caller]
    fn await_log_growth(&self) {
        let before = self.log().len();
        self.env.eventually("orders are added", || self.log().len() > before + TURNOVER);
    }

    /// Drops the table, waits until the standby has that change, and restores a restore point whose newest order is in
    /// the range `newest`.
    #[track_caller]
    fn drop_table_and_restore(&self, restore_point: &str, newest: RangeInclusive<u64>) {
        self.await_log_growth();
        // The engine cannot run a command in an adopted container while that container is paused.
        let line = "workload exec shop --service web -- python3 /shop.py drop";
        self.env.hosts.until(0, line, |ended| ended["exit_code"] == 0);
        // The first of these copies may have started before the drop.
        for _ in 0..2 {
            let before = generation(&self.cli("workload data shop"));
            self.env.hosts.until(0, "workload data shop", |data| generation(data) > before);
        }

        let lines = self.log().len();
        self.cli(&format!("workload restore shop --at {restore_point} --yes"));
        self.await_log_growth();
        let found = self.log().swap_remove(lines);
        assert_eq!(found["lacking"], json!([]), "rows are missing their uploads: {found}");
        assert!(
            newest.contains(&found["newest"].as_u64().unwrap()),
            "the newest order in {found} is not in {newest:?}"
        );
    }
}

#[test]
fn restore_after_dropped_table_keeps_rows_and_uploads_consistent() {
    let Some(shop) = Shop::start() else { return };
    let hosts = &shop.env.hosts;
    let Some(storage) = Storage::bucket(hosts) else { return };
    shop.await_log_growth();

    // An order may be stored but not logged yet, so each range includes one more order.
    let before = shop.newest_order();
    let flags = format!("--mount {}=host --copy-every 3 --max-pause 10", hosts.path("shop").display());
    shop.cli(&format!("workload adopt shop --on fra-1 --on par-1 {flags} --prove-after 1 --yes"));
    let copy = await_restore_point(hosts, "shop", "earlier-copy");
    shop.drop_table_and_restore(&copy, before..=shop.newest_order() + 1);

    let before = shop.newest_order();
    let last = shop.cli(&storage.set_line())["workloads"]["shop"]["last"].take();
    assert!(last["node"] == "par-1" && last["warning"].is_null(), "{last}");
    shop.drop_table_and_restore(last["snapshot"].as_str().unwrap(), before..=shop.newest_order() + 1);
}
