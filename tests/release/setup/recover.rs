//! Tests that `recover` brings back a site with 100 MB in PostgreSQL. Each loss happens twice: the first recovery
//! prints how long it took, and the second is interrupted in each of its steps. A lost host drops packets silently, as
//! it would on the internet.

use std::{thread, time::Instant};

use postroad_test_support::{
    datacenter::{
        Datacenter, LAPTOP,
        shop::{ADD, SETUP, UNATTENDED, until_served},
    },
    programs,
};

/// The page shows the number of rows. Both services build the same image. It uses this machine's programs, to avoid
/// building a gigabyte-sized image.
const PROJECT: &str = r#"cd shop
cat >Dockerfile <<'END'
FROM busybox
RUN ln -s usr/lib usr/lib64 / && echo postgres:x:999:999::/:/bin/sh >>/etc/passwd && mkdir /data && chown 999 /data
COPY db /db
COPY index.cgi /www/cgi-bin/
ENV PATH=/bin:/usr/lib/postgresql/15/bin PGHOST=db PGUSER=postgres
CMD ["httpd", "-f", "-h", "/www"]
END
cat >db <<'END'
#!/bin/sh -e
[ -e /data/pg/PG_VERSION ] || { initdb --wal-segsize=1 -D /data/pg; echo 'host all all all trust' >>/data/pg/pg_hba.conf; }
exec postgres -D /data/pg -h '*' -k /tmp -c wal_level=minimal -c max_wal_senders=0 -c max_wal_size=16MB
END
printf '#!/bin/sh\nprintf "Content-Type: text/plain\\n\\n"; psql -Atc "select max(number) from orders"\n' >index.cgi
chmod +x db index.cgi
cat >compose.yaml <<'END'
services:
  web: { build: ., image: shop/web, stop_signal: SIGKILL, volumes: ["/usr:/usr:ro"], depends_on: [db] }
  db: { build: ., image: shop/db, command: /db, user: postgres, stop_signal: SIGINT, volumes: ["/usr:/usr:ro", "db:/data"] }
volumes: { db: }
END
postroad workload add shop --compose compose.yaml --service web --port 80 --url https://shop.example.org --build --yes \
    --mount /usr=host"#;

const ROWS: &str = "600000";

/// A bucket on the laptop, which outlives every server.
const BUCKET: &str = r#"mkdir /srv/s3; cd /srv/s3; install /home/alex/weed .
echo '{"identities":[{"name":"a","credentials":[{"accessKey":"a","secretKey":"b"}],"actions":["Admin"]}]}' >s3.json
systemd-run --quiet /srv/s3/weed server -dir=/srv/s3 -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
    -master.volumeSizeLimitMB=256 -volume.max=16 -volume.minFreeSpace=0 -s3 -s3.ip.bind="$(hostname -I | cut -d ' ' -f 1)" \
    -s3.config=/srv/s3/s3.json -s3.port.iceberg=0"#;

/// Substrings of the lines that announce the steps.
const STEPS: [&str; 14] = [
    "making it the only control node",
    "marking as powered off",
    "shop: promoting ",
    "installing the binary",
    "writing the configuration",
    "restoring the cluster",
    "copying the configuration of the other hosts",
    ": joining",
    "starting the node",
    "promoting it to a voter",
    "waiting for all nodes to become ready",
    "waiting for the workloads to start",
    " for its data",
    ": restoring its backup",
];

/// Adds the site with these flags, and fills its database.
fn add_shop(datacenter: &Datacenter, flags: &str) {
    datacenter.run(LAPTOP, &format!("{PROJECT} {flags}"));
    let fill = format!(
        "create table orders as select number, sha512(number::text::bytea) a, sha512((-number)::text::bytea) b from \
         generate_series(1, {ROWS}) number"
    );
    let psql = "postroad workload exec shop --service db -- psql -Atc";
    datacenter.until(LAPTOP, &format!("{psql} 'select 1'"), |response| response == "1");
    datacenter.run(LAPTOP, &format!("{psql} '{fill}'"));
    until_served(datacenter, None, ROWS);
}

/// Waits until the lease is confirmed, and the standby has a copy that was made after this call.
fn await_copy(datacenter: &Datacenter) {
    await_copy_since(datacenter, Instant::now());
}

fn await_copy_since(datacenter: &Datacenter, began: Instant) {
    datacenter.until_json(LAPTOP, "workload show shop", |shown| {
        let status = &shown["status"];
        let age = status["data"]["copy"]["age_seconds"].as_u64();
        status["voters"][0].is_object()
            && status["reason"].is_null()
            && age.is_some_and(|age| age < began.elapsed().as_secs())
    });
}

/// Enables backups, and returns the flags that `recover` needs to find them.
pub(super) fn back_up(datacenter: &Datacenter) -> Option<String> {
    datacenter.copy_to_laptop(&programs::find(&["weed", "restic"])?.remove(0), "weed");
    datacenter.run("root@laptop", BUCKET);
    let bucket = format!("http://{}:8333/backups", datacenter.control(&["address", LAPTOP]));
    let signed = "--aws-sigv4 aws:amz:us-east-1:s3 --header x-amz-content-sha256:UNSIGNED-PAYLOAD --user a:b";
    datacenter.until(LAPTOP, &format!("curl --fail --max-time 10 --request PUT {signed} {bucket}"), |_| true);
    datacenter.run(LAPTOP, "printf 'AWS_ACCESS_KEY_ID=a\\nAWS_SECRET_ACCESS_KEY=b\\n' >bucket.env");
    let place = format!("s3:{bucket} --env-file bucket.env --key-file backup.key");
    datacenter.run(LAPTOP, &format!("postroad backups set {place}"));
    Some(format!("--backups {place}"))
}

pub(super) fn lose(datacenter: &Datacenter, servers: &[&str]) {
    for server in servers {
        datacenter.control(&["silence", server]);
    }
}

/// Recovers in a single run, and prints how long it took until the site responded through this server.
#[track_caller]
fn recover(datacenter: &Datacenter, flags: &str, server: &str) {
    let began = Instant::now();
    thread::scope(|scope| {
        let client = scope.spawn(|| {
            until_served(datacenter, Some(server), ROWS);
            began.elapsed()
        });
        let output = datacenter.run(LAPTOP, &format!("postroad recover harbour {flags} {UNATTENDED} 2>&1"));
        let ended = began.elapsed();
        let answered = client.join().unwrap();
        println!(
            "{output}\n{flags}: the site responded after {answered:.0?}, and the command finished after {ended:.0?}"
        );
    });
}

/// Runs the command repeatedly, interrupting it at each step that was not interrupted before.
#[track_caller]
fn recover_with_interruptions(datacenter: &Datacenter, flags: &str, server: &str, steps: usize) {
    let mut left = STEPS.to_vec();
    loop {
        let mut terminal = datacenter.terminal(&format!("postroad recover harbour {flags} {UNATTENDED}"));
        let reached = terminal.watch(|screen| left.iter().position(|step| screen.contains(step)));
        if let Some(position) = reached {
            terminal.press("\x03");
            left.remove(position);
        }
        let ended = terminal.finish();
        println!("== exit {:?}\n{}", ended.exit, ended.output);
        if reached.is_none() {
            assert_eq!(ended.exit, Some(0), "{}", datacenter.logs());
            break;
        }
    }
    assert!(STEPS.len() - left.len() >= steps, "no run was interrupted at {left:?}");
    until_served(datacenter, Some(server), ROWS);
}

#[test]
fn a_lost_owner_is_replaced_with_its_settings_and_deploy_keys() {
    let Some(datacenter) = Datacenter::start(5) else { return };
    let alert = "mkdir /etc/postroad; printf '[alert]\\nbegins_after_seconds = 77\\n' >/etc/postroad/postroad.toml";
    for server in &datacenter.servers()[..3] {
        datacenter.run(server, alert);
    }
    datacenter.run(LAPTOP, &format!("{SETUP} {UNATTENDED}"));
    add_shop(&datacenter, "--on ams-1 --on fra-1 --copy-every 10");
    datacenter
        .run(LAPTOP, "ssh-keygen -q -t ed25519 -N '' -f ci; postroad deploy-key ci.pub --workload shop --install");
    await_copy(&datacenter);

    // A host that responds is not declared off, and neither is a running host that is unreachable only over SSH.
    let command = format!("postroad recover harbour --off ams-1=root@lon-1 {UNATTENDED}");
    let refused = datacenter.attempt(LAPTOP, &command);
    assert!(refused.exit == Some(3) && refused.printed().contains("responds over SSH"), "{}", refused.printed());
    datacenter.run("ams-1", "systemctl stop ssh");
    let refused = datacenter.attempt(LAPTOP, &command);
    assert!(refused.exit == Some(3) && refused.printed().contains("responding to the leader"), "{}", refused.printed());
    until_served(&datacenter, Some("ams-1"), ROWS);

    lose(&datacenter, &["ams-1"]);
    recover(&datacenter, "--off ams-1=root@lon-1", "par-1");
    until_served(&datacenter, Some("lon-1"), ROWS);
    await_copy(&datacenter);

    lose(&datacenter, &["fra-1"]);
    recover_with_interruptions(&datacenter, "--off fra-1=admin@waw-1", "waw-1", 9);
    datacenter.until_complete(LAPTOP, &["ams-1", "fra-1", "par-1"]);
    for (server, home) in [("lon-1", "/root"), ("waw-1", "/home/admin")] {
        assert!(datacenter.run(server, "cat /etc/postroad/postroad.toml").contains("begins_after_seconds = 77"));
        let keys = datacenter.run(server, &format!("cat {home}/.ssh/authorized_keys"));
        assert_eq!(keys.matches("postroad connect --key ci --workload shop").count(), 1, "{keys}");
    }
}

#[test]
fn recovers_on_last_of_three_hosts_and_rejects_host_declared_off() {
    let Some(datacenter) = Datacenter::start(4) else { return };
    datacenter.run(LAPTOP, &format!("{SETUP} {UNATTENDED}"));
    add_shop(&datacenter, "--on fra-1 --on ams-1 --copy-every 10");
    await_copy(&datacenter);

    lose(&datacenter, &["fra-1", "par-1"]);
    recover(&datacenter, "--off fra-1 --off par-1", "ams-1");
    datacenter.control(&["boot", "fra-1"]);
    datacenter.until("fra-1", "postroad status --json || true", |status| status.contains("CONTROL_DISOWNED"));
    assert_eq!(datacenter.run("fra-1", "docker ps --quiet --filter label=com.docker.compose.service=db"), "");
    datacenter.run(LAPTOP, "postroad workload set shop --copy-every 5");

    // The declared host returns as the replacement for another host, with its old configuration.
    datacenter.run("fra-1", "systemctl stop postroad; mv /var/lib/postroad /var/lib/postroad.old");
    recover(&datacenter, "--off fra-1=root@lon-1", "lon-1");
    recover(&datacenter, "--off par-1=root@fra-1", "fra-1");
    await_copy(&datacenter);
    lose(&datacenter, &["lon-1", "fra-1"]);
    recover_with_interruptions(&datacenter, "--off fra-1 --off par-1", "ams-1", 3);
}

#[test]
fn everything_is_restored_onto_empty_servers() {
    let Some(datacenter) = Datacenter::start(7) else { return };
    datacenter.run(LAPTOP, &format!("{SETUP} {UNATTENDED}\necho hush | postroad secret set token"));
    add_shop(&datacenter, "--on ams-1 --on fra-1 --secret-file token");
    let Some(backups) = back_up(&datacenter) else { return };
    // The restored cluster has to find the image in the backups.
    datacenter.run(LAPTOP, "docker image rm shop/web shop/db");

    lose(&datacenter, &["ams-1", "fra-1", "par-1"]);
    let lost = Instant::now();
    recover(
        &datacenter,
        &format!("--off ams-1=root@lon-1 --off fra-1=root@waw-1 --off par-1=root@mad-1 {backups}"),
        "mad-1",
    );
    datacenter.until_complete(LAPTOP, &["ams-1", "fra-1", "par-1"]);
    // The first copy is sent immediately, and the next only after five minutes.
    await_copy_since(&datacenter, lost);

    // The only new server replaces the standby, not the owner.
    lose(&datacenter, &["lon-1", "waw-1", "mad-1"]);
    let flags = format!("--off ams-1 --off fra-1=root@osl-1 --off par-1 {backups}");
    recover_with_interruptions(&datacenter, &flags, "osl-1", 8);
    let secret = "postroad workload exec shop --service web -- cat /run/postroad/secrets/token";
    assert_eq!(datacenter.run(LAPTOP, secret), "hush");
    assert_eq!(datacenter.run("osl-1", "grep -rls 'BEGIN POSTROAD AUTHORITY' /etc /root /tmp /var/tmp || true"), "");
}

#[test]
fn a_single_host_is_restored_and_never_starts_on_an_empty_disk() {
    let Some(datacenter) = Datacenter::start(2) else { return };
    datacenter.control(&["dns", "shop.example.org", "ams-1"]);
    datacenter.run(LAPTOP, &format!("postroad setup harbour root@ams-1 {UNATTENDED}"));
    add_shop(&datacenter, "");
    let Some(backups) = back_up(&datacenter) else { return };

    lose(&datacenter, &["ams-1"]);
    recover(&datacenter, &format!("--off ams-1=root@fra-1 {backups}"), "fra-1");
    // A restore keeps the files that it replaces, so a database would be listed if one had been created.
    let listed = datacenter.until_json(LAPTOP, "workload restore shop", |_| true);
    assert!(listed["moments"].as_array().unwrap().iter().all(|moment| moment["kind"] == "backup"), "{listed}");
}

#[test]
fn a_full_restore_lists_the_dns_records_and_the_settings_that_are_missing() {
    let Some(datacenter) = Datacenter::start(2) else { return };
    datacenter.control(&["dns", "shop.example.org", "ams-1"]);
    let settings = "[alert]\ncommand = \"/bin/true\"\n[health]\ndns_command = \"/bin/true\"";
    datacenter.run("ams-1", &format!("mkdir /etc/postroad; echo '{settings}' >/etc/postroad/postroad.toml"));
    datacenter.run(LAPTOP, &format!("postroad setup harbour root@ams-1 {UNATTENDED}"));
    datacenter.run(LAPTOP, &format!("{ADD} --yes --prove-after 0"));
    let Some(backups) = back_up(&datacenter) else { return };

    lose(&datacenter, &["ams-1"]);
    let command = format!("postroad recover harbour --off ams-1=root@fra-1 {backups} {UNATTENDED}");
    let report = datacenter.run(LAPTOP, &command);
    println!("{report}");
    let old_address = datacenter.control(&["address", "ams-1"]);
    let new_address = datacenter.control(&["address", "fra-1"]);
    assert_eq!(report.lines().next(), Some("harbour is running again. Check its DNS records"));
    for expected in [
        format!("shop.example.org  A  {new_address}  (ams-1").as_str(),
        format!("shop.example.org resolves to {old_address}").as_str(),
        "[alert]",
        "health.dns_command",
    ] {
        assert!(report.contains(expected), "{expected} is missing");
    }

    datacenter.control(&["dns", "shop.example.org", "fra-1"]);
    until_served(&datacenter, None, "version 1");
    let report = datacenter.run(LAPTOP, &command);
    println!("{report}");
    assert_eq!(report.lines().next(), Some("harbour is recovered"));
    assert!(!report.contains("Set these DNS records") && report.contains("[alert]"));
}

#[test]
fn a_restored_cluster_has_the_backup_settings_from_its_backup() {
    let Some(datacenter) = Datacenter::start(2) else { return };
    datacenter.run(LAPTOP, &format!("postroad setup harbour root@ams-1 {UNATTENDED}"));
    let Some(backups) = back_up(&datacenter) else { return };
    datacenter.run(LAPTOP, &format!("postroad backups set {} --at 03:30", backups.replace("--backups ", "")));
    let before = datacenter.until_json(LAPTOP, "backups list", |_| true);

    lose(&datacenter, &["ams-1"]);
    // The trailing slash would show if the flag replaced the stored location.
    let backups = backups.replace("/backups ", "/backups/ ");
    datacenter.run(LAPTOP, &format!("postroad recover harbour --off ams-1=root@fra-1 {backups} {UNATTENDED}"));
    let after = datacenter.until_json(LAPTOP, "backups list", |_| true);
    assert!(after["location"].is_string() && after["location"] == before["location"], "{after}");
    assert_eq!(after["at"], "03:30");
    // This needs the stored credentials and key.
    datacenter.run(LAPTOP, "postroad backups run");
}

#[test]
fn a_damaged_index_of_the_cluster_repository_is_rebuilt() {
    let corrupt = "for file in *; do echo bit rot | dd of=$file bs=1 seek=40 conv=notrunc; done";
    for (restic, damage) in [("restic", corrupt), ("restic-newest", "rm ./*")] {
        let Some(found) = programs::find(&[restic]) else { return };
        let Some(datacenter) = Datacenter::start(2) else { return };
        datacenter.copy_to_laptop(&found[0], "restic");
        for server in datacenter.servers() {
            datacenter.run(LAPTOP, &format!("ssh root@{server} 'install /dev/stdin /usr/bin/restic' <restic"));
        }
        datacenter.run(LAPTOP, &format!("postroad setup harbour root@ams-1 {UNATTENDED}"));
        datacenter.run("ams-1", "mkdir /srv/backups");
        let place = "/srv/backups --key-file backup.key";
        datacenter.run(LAPTOP, &format!("postroad backups set {place}"));
        datacenter.run(LAPTOP, "ssh root@ams-1 tar -C /srv -c backups | ssh root@fra-1 tar -C /srv -x");
        datacenter.run("fra-1", &format!("cd /srv/backups/cluster/index && {damage}"));

        lose(&datacenter, &["ams-1"]);
        let command = format!("postroad recover harbour --off ams-1=root@fra-1 --backups {place} {UNATTENDED} 2>&1");
        let output = datacenter.run(LAPTOP, &command);
        assert!(output.contains("rebuilding the damaged index"), "{restic}: {output}");
    }
}

/// The workload is stopped, because loading its images would need more space in the node's data directory.
#[test]
fn a_volume_is_restored_on_a_new_host_whose_data_directory_is_too_small_for_it() {
    let Some(datacenter) = Datacenter::start(2) else { return };
    datacenter.control(&["dns", "shop.example.org", "ams-1"]);
    datacenter.run(LAPTOP, &format!("postroad setup harbour root@ams-1 {UNATTENDED}"));
    add_shop(&datacenter, "");
    datacenter.run(LAPTOP, "postroad workload stop shop");
    let checksum = "cd /var/lib/docker/volumes/shop_db/_data && find . -type f | sort | xargs cat | sha256sum";
    let expected = datacenter.run("ams-1", checksum);
    let Some(backups) = back_up(&datacenter) else { return };

    lose(&datacenter, &["ams-1"]);
    datacenter.run("fra-1", "mkdir /var/lib/postroad; mount -t tmpfs -o size=64m,mode=700 small /var/lib/postroad");
    datacenter.run(LAPTOP, &format!("postroad recover harbour --off ams-1=root@fra-1 {backups} {UNATTENDED}"));
    assert_eq!(datacenter.run("fra-1", checksum), expected);
}

#[test]
fn the_replacement_for_a_drained_host_returns_to_service() {
    let Some(datacenter) = Datacenter::start(4) else { return };
    datacenter.run(LAPTOP, &format!("{SETUP} {UNATTENDED}"));
    datacenter.run(
        LAPTOP,
        "postroad workload add idle --run '/bin/sleep 9999' --user root --on fra-1 --prove-after 0 --yes
        postroad workload stop idle; postroad node drain fra-1; postroad relay drain fra-1",
    );

    lose(&datacenter, &["fra-1"]);
    let output = datacenter.run(LAPTOP, &format!("postroad recover harbour --off fra-1=root@lon-1 {UNATTENDED} 2>&1"));
    assert!(output.contains("These drained nodes return to service"), "{output}");
    datacenter.run(LAPTOP, "postroad workload start idle");
    datacenter.until_json(LAPTOP, "relay list", |relays| relays["ready"] == 3);
}

/// Follows "Replace the authority" in docs/recovery.md, and then loses every server.
#[test]
fn workloads_survive_a_new_authority_and_the_old_authority_is_not_restored() {
    /// Stops a node, and takes its stores out of the data directory.
    const REMOVE_STORES: &str = r#"systemctl stop postroad
        mv /var/lib/postroad/*.redb "$(mktemp -d /var/lib/postroad.old.XXXXXX)""#;
    const COPY_AUTHORITY: &str = "ssh root@par-1 cat harbour-2.authority >harbour-2.authority";
    let Some(datacenter) = Datacenter::start(4) else { return };
    datacenter.run(LAPTOP, &format!("{SETUP} {UNATTENDED}"));
    add_shop(&datacenter, "--on ams-1 --on fra-1 --copy-every 10");
    await_copy(&datacenter);
    let Some(backups) = back_up(&datacenter) else { return };

    datacenter.run(LAPTOP, "postroad backup last.backup --passphrase-file passphrase");
    datacenter.run(LAPTOP, "tar c last.backup passphrase | ssh root@par-1 tar x");
    for server in &datacenter.servers()[..3] {
        datacenter.run(server, REMOVE_STORES);
    }
    datacenter.run(
        "par-1",
        "cd; postroad restore last.backup --new-authority harbour-2.authority --passphrase-file passphrase \
         --authority-passphrase-file passphrase --yes; systemctl start postroad",
    );
    datacenter.run(LAPTOP, COPY_AUTHORITY);
    for server in ["ams-1", "fra-1"] {
        let invitation = datacenter.until("par-1", &format!("postroad node re-enroll {server}"), |_| true);
        let join = invitation.lines().find(|line| line.contains("postroad join")).unwrap();
        datacenter.run(server, &format!("{join}\nsystemctl start postroad"));
        let promote = format!("postroad control promote {server} --authority harbour-2.authority");
        datacenter.until(LAPTOP, &format!("{promote} --passphrase-file passphrase"), |_| true);
    }
    datacenter.until(LAPTOP, "postroad control restore-report --accept", |_| true);
    until_served(&datacenter, None, ROWS);
    await_copy(&datacenter);
    datacenter.run("ams-1", "docker exec shop-web-1 true");
    datacenter.run(LAPTOP, "postroad backups run");

    lose(&datacenter, &["ams-1", "fra-1", "par-1"]);
    let flags = format!("--off ams-1=root@lon-1 --off fra-1 --off par-1 {backups}");
    let refused = datacenter.attempt(LAPTOP, &format!("postroad recover harbour {flags} {UNATTENDED}"));
    assert!(
        refused.exit == Some(3) && refused.printed().contains("authority file is outdated"),
        "{}",
        refused.printed()
    );
    recover(&datacenter, &format!("{flags} --authority harbour-2.authority"), "lon-1");
}
