//! Tests that a dead host is removed from a real DNS server, using the command shown in the manual.

use std::{fs, path::Path, time::Instant};

use postroad_test_support::{
    datacenter::{
        Datacenter, LAPTOP,
        shop::{ADD, SETUP, UNATTENDED},
    },
    programs,
};

const NAME_SERVER: &str = r#"mkdir /srv/dns; cd /srv/dns
tsig-keygen postroad >dns.key
printf '@ 30 SOA ns1 hostmaster 1 3600 600 86400 30\n@ 30 NS ns1\nns1 30 A 192.0.2.53\n' >zone
cat >named.conf <<END
include "/srv/dns/dns.key";
options { directory "/srv/dns"; pid-file none; recursion no; dnssec-validation no; notify no; listen-on-v6 { none; }; };
controls { };
zone "example.org" { type primary; file "zone"; update-policy { grant postroad zonesub A AAAA; }; };
END
systemd-run --quiet named -g -n 1 -c /srv/dns/named.conf
cat dns.key"#;

const RECORDS: &str = "dig +short @127.0.0.1 shop.example.org A";

#[test]
fn drained_host_and_dead_leader_are_removed_from_bind_dns() {
    if programs::find(&["named", "tsig-keygen", "nsupdate", "dig"]).is_none() {
        return;
    }
    let Some(datacenter) = Datacenter::start(3) else { return };
    let address = |host: &str| datacenter.control(&["address", host]);
    let lacks_only = |absent: &str| {
        let others = datacenter.servers().iter().filter(|server| **server != absent);
        let wanted: Vec<String> = others.copied().map(address).collect();
        move |found: &str| found.lines().count() == wanted.len() && found.lines().all(|ip| wanted.contains(&ip.into()))
    };
    datacenter.run(LAPTOP, &format!("{SETUP} {UNATTENDED}"));
    let key = datacenter.run("root@laptop", NAME_SERVER);
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/health.md")).unwrap();
    let script =
        page.split("```").find_map(|block| block.strip_prefix("sh\n#!")).expect("the page should contain the script");
    let script = script.replace("ns1.example.org", &address(LAPTOP));
    let install = format!(
        "cat >/usr/local/bin/update-dns <<'END'\n#!{script}END\nchmod +x /usr/local/bin/update-dns
        echo '{key}' >/etc/postroad/dns.key
        printf '\\n[health]\\ndns_command = \"/usr/local/bin/update-dns\"\\n' >>/etc/postroad/postroad.toml
        postroad node reload"
    );
    for server in datacenter.servers() {
        datacenter.run(server, &install);
    }
    datacenter.run(LAPTOP, &format!("{ADD} --yes"));
    datacenter.until(LAPTOP, RECORDS, lacks_only(""));

    let owner = datacenter.server_of("shop");
    let drained = *datacenter.servers().iter().find(|server| **server != owner).unwrap();
    println!("{}", datacenter.run(LAPTOP, &format!("postroad node drain {drained} 2>&1")));
    assert!(lacks_only(drained)(&datacenter.run(LAPTOP, RECORDS)), "the drain ended before the record was gone");
    datacenter.run(LAPTOP, &format!("postroad node resume {drained}"));
    datacenter.until(LAPTOP, RECORDS, lacks_only(""));

    let health = datacenter.until_json(LAPTOP, "health", |page| page["judged_by"].is_string());
    let leader = health["judged_by"].as_str().unwrap();
    let is_gone = lacks_only(leader);
    let began = Instant::now();
    datacenter.control(&["silence", leader]);
    datacenter.until(LAPTOP, RECORDS, is_gone);
    println!("the record of the dead leader {leader} was gone after {:.1?}", began.elapsed());
}
