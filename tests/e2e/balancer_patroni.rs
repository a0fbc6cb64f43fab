//! Tests the database balancer in front of a PostgreSQL cluster that is managed by Patroni. It covers a planned
//! switchover, and a Patroni agent that dies while its primary keeps running. No acknowledged write may be lost.

use std::{
    collections::BTreeSet,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use postroad_test_support::{
    balancer::Balancer,
    patroni::{DEFAULT_PORT, LOCK_SECONDS, Patroni},
    servers::{APPLICATION_PASSWORD, MONITOR_PASSWORD, until},
};

/// An application that writes continuously and records every acknowledged write.
#[derive(Default)]
struct Writer {
    acknowledged: Mutex<Vec<(Instant, i32)>>,
    ended: AtomicBool,
}

impl Writer {
    async fn write(&self, port: u16) {
        let mut next = 0;
        while !self.ended.load(Ordering::Relaxed) {
            // Either error is routine for the application, which simply reconnects.
            let _ = self.write_until_lost(port, &mut next).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn write_until_lost(&self, port: u16, next: &mut i32) -> Result<(), Box<dyn std::error::Error>> {
        let mut config = tokio_postgres::Config::new();
        config.user("application").password(APPLICATION_PASSWORD).dbname("postgres");
        let stream = tokio::net::TcpStream::connect(("127.0.0.1", port)).await?;
        let (client, connection) = config.connect_raw(stream, tokio_postgres::NoTls).await?;
        let driver = tokio::spawn(async move { drop(connection.await) });
        while !self.ended.load(Ordering::Relaxed) {
            *next += 1;
            client.simple_query(&format!("INSERT INTO orders VALUES ({next})")).await?;
            self.acknowledged.lock().unwrap().push((Instant::now(), *next));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        driver.abort();
        Ok(())
    }

    /// Returns the longest interval between two acknowledged writes after `since`.
    fn longest_gap(&self, since: Instant) -> Duration {
        let acknowledged = self.acknowledged.lock().unwrap();
        let times: Vec<Instant> = acknowledged.iter().map(|(at, _)| *at).filter(|at| *at >= since).collect();
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    fn count(&self) -> usize {
        self.acknowledged.lock().unwrap().len()
    }

    #[track_caller]
    fn check_nothing_is_lost(&self, cluster: &Patroni, primary: usize) {
        let kept = cluster.query(primary, "SELECT id FROM orders");
        let kept: BTreeSet<i32> = kept.lines().map(|line| line.parse().unwrap()).collect();
        let acknowledged = self.acknowledged.lock().unwrap();
        let lost = acknowledged.iter().filter(|(_, id)| !kept.contains(id)).count();
        assert_eq!(lost, 0, "{lost} of {} acknowledged writes were lost", acknowledged.len());
    }
}

// Patroni gives all members the same `cluster_name`, and its leader lock determines which one accepts writes.
#[test]
fn no_acknowledged_write_is_lost_when_patroni_dies_or_switches_over() {
    let Some(mut cluster) = Patroni::start() else { return };
    cluster.make_accounts();
    let nodes = format!("db-1 = \"{}\"\ndb-2 = \"{}\"\n", cluster.address(0), cluster.address(1));
    let monitor = format!("user = \"monitor\"\npassword = \"{MONITOR_PASSWORD}\"\npatroni_port = {}\n", cluster.rest);
    let balancer = Balancer::start("engine = \"postgres\"", &nodes, &monitor, "");
    let leads = |node: &str| until(node, || (balancer.primary().as_deref() == Some(node)).then_some(()));
    leads("db-1");
    until("a reader is available", || (balancer.readers() == ["db-2"]).then_some(()));

    let writer = Writer::default();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(writer.write(balancer.rw));
        });
        until("some writes succeed", || (writer.count() > 50).then_some(()));

        // A planned switchover.
        let since = Instant::now();
        assert_eq!(cluster.ask(0, "POST", "/switchover", "{\"leader\": \"db-1\"}"), Some(200));
        leads("db-2");
        let before = writer.count();
        until("writes go to db-2", || (writer.count() > before + 50).then_some(()));
        let gap = writer.longest_gap(since);
        eprintln!("a switchover stopped writes for {gap:?}");
        assert!(gap < Duration::from_secs(10), "{gap:?}");
        until("db-1 is a replica", || (balancer.readers() == ["db-1"]).then_some(()));

        // Patroni dies on the primary, which keeps accepting writes even after the next primary is elected.
        let since = Instant::now();
        cluster.kill_agent(1);
        until("writes are rejected", || balancer.status()["no_primary"].as_str().map(str::to_owned));
        let refused = since.elapsed();
        assert!(
            refused < Duration::from_secs(LOCK_SECONDS),
            "took {refused:?}, so another primary may have been elected"
        );
        let why = balancer.status()["no_primary"].as_str().unwrap_or_default().to_owned();
        eprintln!("writes were rejected after {refused:?}: {why}");
        leads("db-1");
        assert_eq!(
            cluster.query(1, "SELECT pg_is_in_recovery()"),
            "f",
            "the old primary should still be running as a primary"
        );
        let before = writer.count();
        until("writes go to db-1", || (writer.count() > before + 50).then_some(()));
        eprintln!("killing Patroni stopped writes for {:?}", writer.longest_gap(since));
        writer.ended.store(true, Ordering::Relaxed);
    });

    writer.check_nothing_is_lost(&cluster, 0);
}

/// Writes through a balancer with default settings while `fail` makes Patroni fail on the primary. Returns the
/// balancer's log.
fn fail_over_with_default_settings(mut cluster: Patroni, fail: impl FnOnce(&mut Patroni)) -> String {
    cluster.make_accounts();
    let nodes = format!("db-1 = \"{}\"\ndb-2 = \"{}\"\n", cluster.address(0), cluster.address(1));
    let monitor = format!("user = \"monitor\"\npassword = \"{MONITOR_PASSWORD}\"");
    let balancer = Balancer::start("engine = \"postgres\"", &nodes, &monitor, "");
    balancer.settle("db-1", &["db-2"]);
    let writer = Arc::new(Writer::default());
    let writing = std::thread::spawn({
        let writer = Arc::clone(&writer);
        let port = balancer.rw;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        move || runtime.block_on(writer.write(port))
    });
    until("some writes succeed", || (writer.count() > 400).then_some(()));

    fail(&mut cluster);
    until("db-2 is the primary", || (balancer.primary().as_deref() == Some("db-2")).then_some(()));
    let before = writer.count();
    until("writes go to db-2", || (writer.count() > before + 50).then_some(()));
    writer.ended.store(true, Ordering::Relaxed);
    writing.join().unwrap();
    assert_eq!(cluster.query(0, "SELECT pg_is_in_recovery()"), "f", "the old primary should still accept writes");
    writer.check_nothing_is_lost(&cluster, 1);
    balancer.log()
}

// DB-24
#[test]
fn patroni_on_its_default_port_is_found_and_no_write_is_lost_when_it_hangs() {
    let Some(cluster) = Patroni::start_on_default_port() else { return };
    let log = fail_over_with_default_settings(cluster, |cluster| cluster.freeze_agent(0));
    assert!(log.contains("Patroni manages db-1; using its REST API"), "{log}");
}

#[test]
fn patroni_on_another_port_is_detected_and_no_write_is_lost_when_it_dies() {
    let Some(cluster) = Patroni::start() else { return };
    // The default port belongs to the Patroni of another database, which always holds its lock.
    for member in 0..2 {
        let listener = TcpListener::bind((cluster.host(member), DEFAULT_PORT)).unwrap();
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                BufReader::new(&client).lines().map_while(Result::ok).find(String::is_empty);
                let body = r#"{"postmaster_start_time": "2026-01-02 03:04:05.678901+00:00"}"#;
                let _ = write!(client, "HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            }
        });
    }
    let log = fail_over_with_default_settings(cluster, |cluster| cluster.kill_agent(0));
    assert!(log.contains("set [monitor] patroni_port"), "{log}");
}
