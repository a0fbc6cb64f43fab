//! Demo step: a database's primary stops, its replica is promoted, and the balancer's write port follows.
//!
//! The balancer is real. The database nodes are fakes from [`stand_in`], which speak the protocol in [`wire`].

mod stand_in;
mod wire;

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Instant,
};

use postroad_host::output::{errors::Failure, progress::ProgressOutput};
use serde_json::{Value, json};
use tokio::time::timeout;

use self::stand_in::{FakeDatabase, PROBE, Role};
use super::{
    configuration,
    deadline::Deadline,
    fleet::{Fleet, write_private},
    ports,
    report::milliseconds,
    setup::{CONSUMER, FIRST},
    story,
    timeouts::WAIT_TIMEOUT,
};

/// The name of the balancer.
const BALANCER: &str = "orders";
/// The initial primary.
const OLD_PRIMARY: &str = "orders-1";
/// The database node that is promoted.
const NEW_PRIMARY: &str = "orders-2";

/// The database nodes. They stop when this is dropped.
pub(super) struct Database {
    _nodes: [FakeDatabase; 2],
}

/// Adds the balancer, fails over the database, and writes before and after the failover. Returns the database, which
/// the balancer keeps probing, and the results as JSON.
///
/// # Errors
/// Fails if a command fails or no write reaches the primary.
pub(super) async fn show(fleet: &mut Fleet, progress: &ProgressOutput) -> Result<(Database, Value), Failure> {
    let [write_address, admin_address, old_address, new_address] = free_addresses(fleet)?;
    let old = start(OLD_PRIMARY, old_address, Role::Primary { replica: NEW_PRIMARY }, 1)?;
    let new = start(NEW_PRIMARY, new_address, Role::Replica, 1)?;
    story::note(
        progress,
        &format!("{OLD_PRIMARY} and {NEW_PRIMARY} are mock PostgreSQL servers; the balancer is real"),
    );
    configure(fleet, write_address, admin_address).await?;
    let to_old = format!("{OLD_PRIMARY}={old_address}");
    let to_new = format!("{NEW_PRIMARY}={new_address}");
    let add = ["balancer", "add", BALANCER, "--to", &to_old, "--to", &to_new, "--on", CONSUMER];
    fleet.step(FIRST, &add, None)?.run().await?;
    write_until_it_arrives(fleet, write_address, &old).await?;
    story::observed(
        progress,
        &format!("a write to the balancer on {CONSUMER} ({write_address}) reaches the primary {OLD_PRIMARY}"),
    );

    let began = Instant::now();
    old.stop().await;
    new.become_primary_with_replica(OLD_PRIMARY);
    story::injected_failure(
        progress,
        &format!("{OLD_PRIMARY} stops and {NEW_PRIMARY} becomes the primary, as in a database failover"),
    );
    let failed_writes = write_until_it_arrives(fleet, write_address, &new).await?;
    let took = began.elapsed();
    story::observed(
        progress,
        &format!("after {}, a write to the same port reaches the new primary {NEW_PRIMARY}", story::seconds(took)),
    );

    // Restart the old primary as a replica, or the console would show a failing node for the rest of the demo.
    let returned = start(OLD_PRIMARY, old_address, Role::Replica, new.epoch())?;
    let result = json!({
        "balancer": BALANCER,
        "from": OLD_PRIMARY,
        "to": NEW_PRIMARY,
        "failed_writes": failed_writes,
        "took_ms": milliseconds(took),
    });
    Ok((Database { _nodes: [returned, new] }, result))
}

fn free_addresses(fleet: &Fleet) -> Result<[SocketAddr; 4], Failure> {
    let ports = ports::free(4, fleet.link_port.into())
        .map_err(|error| Failure::failed("DEMO_NO_PORTS", format!("could not find ports for the database: {error}")))?;
    Ok(std::array::from_fn(|index| SocketAddr::from((Ipv4Addr::LOCALHOST, ports[index]))))
}

fn start(name: &'static str, address: SocketAddr, role: Role, epoch: u64) -> Result<FakeDatabase, Failure> {
    FakeDatabase::start(name, address, role, epoch)
        .map_err(|error| Failure::failed("DEMO_NO_PORTS", format!("could not listen for {name} on {address}: {error}")))
}

/// Gives the node the balancer's file. The list of database nodes comes from the cluster.
async fn configure(fleet: &Fleet, write_address: SocketAddr, admin_address: SocketAddr) -> Result<(), Failure> {
    // The stand-ins have no log, so there is no lag to limit.
    let text = format!(
        "[proxy]\nrw = \"{write_address}\"\nadmin = \"{admin_address}\"\nengine = \"custom\"\n\n\
         [monitor]\nuser = \"monitor\"\ntls = \"disabled\"\n\n\
         [routing]\nproxy_protocol = false\nmax_lag_bytes = 0\nmax_lag_seconds = 0\n\n\
         [custom]\nprotocol = \"postgres\"\nquery = \"{PROBE}\"\nreplicas = \"replicas\"\n"
    );
    let file = format!("{BALANCER}.toml");
    write_private(&fleet.directory.join(&file), &text)?;
    configuration::add_section(fleet, CONSUMER, &format!("\n[balancers]\n{BALANCER} = \"{file}\"\n")).await
}

/// Writes through the balancer like an application, until a write is confirmed and has reached `primary`. Returns the
/// number of failed writes.
async fn write_until_it_arrives(
    fleet: &mut Fleet,
    balancer: SocketAddr,
    primary: &FakeDatabase,
) -> Result<u64, Failure> {
    let deadline = Deadline::new("a write reaches the primary", CONSUMER);
    let mut failed_writes = 0;
    loop {
        let writes_before = primary.writes();
        let written = timeout(WAIT_TIMEOUT, stand_in::write(balancer)).await;
        if matches!(written, Ok(Ok(()))) && primary.writes() > writes_before {
            return Ok(failed_writes);
        }
        failed_writes += 1;
        deadline.pause(fleet).await?;
    }
}
