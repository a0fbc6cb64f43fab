//! Tests the packages that `.ci/package` built into the directory `POSTROAD_PACKAGES`. They are only installed in root
//! file systems that the tests create.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use postroad_core::planted;
use postroad_test_support::{
    debian::debian_root,
    paths, programs,
    skip::skip,
    systemd::{INIT, Systemd, first_step},
};

/// Long enough for the longest script on a slow machine.
const SCRIPT_SECONDS_MAX: &str = "900";

const INVITATION: &str = "grep -o 'POSTROAD_JOIN_TOKEN=.*'";

/// A DNS server that answers every IPv4 address query with 127.0.0.1, and all other queries with no records.
const NAME_SERVER: &str = r"import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(('127.0.0.1', 53))
while True:
    asked, client = server.recvfrom(512)
    question = asked[12:asked.index(0, 12) + 5]
    count = question[-4:-2] == b'\0\1'
    answer = bytes.fromhex('c00c 0001 0001 0000003c 0004 7f000001') * count
    server.sendto(asked[:2] + bytes([0x81, 0x80, 0, 1, 0, count, 0, 0, 0, 0]) + question + answer, client)
";

struct Packages {
    directory: PathBuf,
    deb: PathBuf,
    tarball: PathBuf,
}

impl Packages {
    fn find() -> Option<Self> {
        let Some(directory) = env::var_os("POSTROAD_PACKAGES").map(PathBuf::from) else {
            skip("POSTROAD_PACKAGES does not point to the output of .ci/package");
            return None;
        };
        let directory = directory.canonicalize().unwrap();
        let version = env!("CARGO_PKG_VERSION");
        let deb = directory.join(format!("postroad_{version}_{}.deb", run(&directory, "dpkg --print-architecture")));
        let tarball = directory.join(format!("postroad-{version}-{}-linux.tar.gz", env::consts::ARCH));
        Some(Self { directory, deb, tarball })
    }

    /// A host with systemd that has both files in `/srv`, and no other `postroad`.
    fn host(&self) -> Option<Systemd> {
        let host = Systemd::boot()?;
        host.write("/srv/postroad.deb", 0o644, fs::read(&self.deb).unwrap());
        host.write("/srv/postroad.tar.gz", 0o644, fs::read(&self.tarball).unwrap());
        // Container images prevent packages from starting services, and indexing all man pages is slow.
        host.run("rm -f /usr/local/bin/postroad /usr/sbin/policy-rc.d /var/lib/man-db/auto-update");
        Some(host)
    }
}

/// Runs a shell script on this machine, asserts that every command succeeds, and returns the output.
#[track_caller]
fn run(directory: &Path, script: &str) -> String {
    let mut command = Command::new("timeout");
    command.args([SCRIPT_SECONDS_MAX, "bash", "-eo", "pipefail", "-c", script]).current_dir(directory);
    let output = command.stdin(Stdio::null()).output().unwrap();
    let [printed, errors] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned());
    assert!(output.status.success(), "{script}\n{printed}\n{errors}");
    printed
}

fn quoted(path: &Path) -> String {
    shlex::try_quote(path.to_str().unwrap()).unwrap().into_owned()
}

#[test]
fn checksums_match_and_lintian_passes() {
    let Some(packages) = Packages::find() else { return };
    let checked = run(&packages.directory, "LC_ALL=C sha256sum --check --strict SHA256SUMS");
    for file in [&packages.deb, &packages.tarball] {
        assert!(checked.contains(&format!("{}: OK", file.file_name().unwrap().display())), "{checked}");
    }
    if programs::find(&["lintian"]).is_some() {
        run(&packages.directory, &format!("lintian --no-cfg --fail-on error,warning {}", quoted(&packages.deb)));
    }
}

#[test]
fn both_packages_are_built_for_both_architectures() {
    let Some(packages) = Packages::find() else { return };
    if programs::find(&["readelf"]).is_none() {
        return;
    }
    let directory = quoted(&packages.directory);
    for (architecture, processor, machine) in [("amd64", "x86_64", "X86-64"), ("arm64", "aarch64", "AArch64")] {
        let place = tempfile::tempdir().unwrap();
        let script = format!(
            "tar -xf {directory}/postroad-*-{processor}-linux.tar.gz --strip-components 1
             dpkg-deb --extract {directory}/postroad_*_{architecture}.deb deb
             grep {processor} share/postroad/release.json
             test $(readelf --file-header bin/postroad deb/usr/bin/postroad | grep -c 'Machine:.*{machine}') = 2"
        );
        run(place.path(), &script);
    }
}

#[test]
fn packaged_binaries_contain_no_planted_defects() {
    let Some(packages) = Packages::find() else { return };
    let place = tempfile::tempdir().unwrap();
    let tarball = quoted(&packages.tarball);
    let deb = quoted(&packages.deb);
    run(place.path(), &format!("tar -xf {tarball} --strip-components 1; dpkg-deb --extract {deb} deb"));
    let has_notice = |program: &Path| String::from_utf8_lossy(&fs::read(program).unwrap()).contains(planted::NOTICE);
    assert!(has_notice(Path::new(paths::program())), "the test binary should contain the notice about planted bugs");
    for program in ["bin/postroad", "deb/usr/bin/postroad"] {
        assert!(!has_notice(&place.path().join(program)), "{program}");
    }
}

#[test]
fn tarball_contains_static_binary_that_runs_demo() {
    let Some(packages) = Packages::find() else { return };
    if programs::find(&["readelf"]).is_none() {
        return;
    }
    let place = tempfile::tempdir().unwrap();
    let tarball = quoted(&packages.tarball);
    let run = |script: &str| run(place.path(), script);
    assert_eq!(run(&format!("tar -tv --numeric-owner -f {tarball} | awk '{{ print $2 }}' | sort -u")), "0/0");
    run(&format!("tar -xf {tarball} --strip-components 1"));
    let layout = run("readelf --wide --program-headers --dynamic --sections bin/postroad");
    assert!(["INTERP", "NEEDED", ".symtab"].iter().all(|word| !layout.contains(word)), "{layout}");
    run("ls share/man/man1/postroad-link-add.1.gz share/bash-completion/completions/postroad
         cd share/doc/postroad; ls LICENSE-APACHE LICENSE-MIT docs/installing.md THIRD-PARTY-NOTICES-rust.html");
    let notices = fs::read_to_string(place.path().join("share/doc/postroad/THIRD-PARTY-NOTICES")).unwrap();
    // Expect a crate, the author of the C code in another crate, and glibc.
    for expected in ["\nring 0.", "Daan Leijen", "GNU LESSER GENERAL PUBLIC LICENSE"] {
        assert!(notices.contains(expected), "{expected}");
    }
    run("bin/postroad update describe | cmp - share/postroad/release.json");
    run("bin/postroad demo --once");
}

#[test]
fn tarball_is_release_with_valid_minisign_signature() {
    let (Some(packages), Some(_)) = (Packages::find(), programs::find(&["minisign"])) else { return };
    let place = tempfile::tempdir().unwrap();
    let tarball = quoted(&packages.tarball);
    let script = quoted(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".ci/package"));
    run(
        place.path(),
        &format!(
            "tar -xf {tarball} --strip-components 1; dpkg-deb --extract {} deb
             echo four random words >words; bin/postroad update keygen release.key --passphrase-file words
             CARGO_TARGET_DIR=$PWD/target {script} --program deb/usr/bin/postroad --static-program bin/postroad \\
                 --key release.key --passphrase-file words
             minisign -V -H -p release.pub -m target/package/*.tar.gz
             POSTROAD_UPDATE_KEYS=$(tail -n 1 release.pub) bin/postroad update verify target/package/*.tar.gz",
            quoted(&packages.deb)
        ),
    );
}

#[test]
fn static_binary_resolves_names_and_runs_replicas_without_shared_libraries() {
    let Some(host) = Packages::find().and_then(|packages| packages.host()) else { return };
    // If the binary used this file, it would find no host and no user.
    let modules = "hosts: mdns4_minimal resolve\npasswd: sss systemd\ngroup: sss systemd\ninitgroups: sss\n";
    for (name, content) in [
        ("nsswitch.conf", modules),
        ("hosts", "127.0.0.1 in-hosts.test\n"),
        ("resolv.conf", "nameserver 127.0.0.1\n"),
        ("passwd", "root:x:0:0::/:/none\nkim:x:1000:1000::/:/none\n"),
        ("group", "root:x:0:\nkim:x:1000:\n"),
        ("postroad/postroad.toml", "[workload]\nrun = \"on\"\n"),
        ("passphrase", "four random words\n"),
    ] {
        host.write(&format!("/srv/bare/etc/{name}"), 0o644, content);
    }
    host.write("/srv/name-server.py", 0o644, NAME_SERVER);
    let postroad = "chroot /srv/bare /bin/postroad";
    host.run(&format!(
        "cd /srv/bare; tar -xf ../postroad.tar.gz --strip-components 1; mkdir proc dev sys; mount --bind . .; cd /srv/bare
         mount -t proc proc proc; mount --rbind /dev dev; mount --rbind /sys sys
         systemd-run python3 /srv/name-server.py
         {postroad} init harbour --name ams-1 --advertise in-hosts.test:9443 --authority /a --passphrase-file /etc/passphrase
         systemd-run {postroad} node"
    ));
    host.until("grep ' 0100007F:0035 ' /proc/net/udp");
    for (name, seed) in [("web-1", "in-hosts.test"), ("web-2", "in-dns.test")] {
        let invitation = host.until(&format!("{postroad} token create --role node | {INVITATION}"));
        let join = invitation.replace("in-hosts.test", seed).replace(" postroad ", &format!(" {postroad} "));
        host.run(&format!("POSTROAD_LISTEN_RELAY=127.0.0.1:0 {join} --data /{name} --name {name}"));
    }
    let warnings = host.run(&format!("{postroad} service install --print --user kim 2>&1"));
    assert!(warnings.contains("User=kim") && !warnings.contains("does not exist"), "{warnings}");

    // The root file system has only this binary, and this command runs until it is stopped.
    let replica = "/bin/postroad --node /var/lib/postroad/api.sock tail --follow node/control";
    host.run(&format!("{postroad} workload add api --run '{replica}' --user root --on ams-1 --mode available"));
    host.until(&format!("{postroad} --json workload show api | grep '\"state\":\"running\"'"));
}

#[test]
fn package_runs_demo_on_clean_debian() {
    let (Some(packages), Some(_)) = (Packages::find(), programs::find(&["mmdebstrap", "unshare", "ip"])) else {
        return;
    };
    if !rustix::process::geteuid().is_root() {
        return skip("a Debian root needs root");
    }
    let place = tempfile::tempdir().unwrap();
    let steps = format!(
        "apt-get install --yes --no-install-recommends /postroad.deb; dpkg --verify postroad
         test $(stat -c %U:%G:%a /etc/postroad/postroad.toml) = root:postroad:640
         # The configuration sets nothing, and is valid with all its examples.
         cd /tmp; : >empty.toml; diff <(postroad config show | grep -v toml) <(postroad --config empty.toml config show | grep -v toml)
         sed 's/^#\\([[a-z]\\)/\\1/' /etc/postroad/postroad.toml >all.toml; grep ^run all.toml; postroad --config all.toml config check
         setpriv --reuid postroad --regid postroad --clear-groups postroad demo --once
         postroad {INIT}
         apt-get purge --yes postroad; test ! -e /etc/postroad; test ! -e /usr/share/doc/postroad; test -d /var/lib/postroad"
    );
    fs::write(place.path().join("steps"), steps).unwrap();
    let script = format!(
        "tar -xf {}; cp {} postroad.deb
         unshare --mount --net --pid --fork --kill-child bash -ec 'ip link set lo up; mount -t proc proc proc
             exec env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive chroot . bash -ex /steps'",
        // Include the package's dependencies, because the root file system has no network.
        quoted(&debian_root("adduser,procps")),
        quoted(&packages.deb)
    );
    let output = run(place.path(), &script);
    assert_eq!(first_step(&output), "postroad node", "the root has no systemd");
}

#[test]
fn the_package_runs_a_node_as_its_own_user_from_install_to_purge() {
    let Some(host) = Packages::find().and_then(|packages| packages.host()) else { return };
    let main = "$(systemctl show --value -p MainPID postroad)";
    let state = || host.run("systemctl show --value -p ActiveState -p UnitFileState postroad | sort | xargs");
    let install = || host.run("dpkg --install /srv/postroad.deb");
    assert!(install().contains("systemctl enable --now postroad"));
    assert_eq!(state(), "disabled inactive");

    // The data directory belongs to the service's user even before `join`, as it does after a premature start.
    host.run("! systemctl start postroad");

    // The cluster's first node runs alongside the service, which joins as the second control node.
    let first = "/srv/first --config /srv/first.toml --data /srv/data";
    let config = "[listen]\nrelay = \"127.0.0.1:9444\"\n[console]\nserve = \"off\"\n[domain]\nhost = \"a\"\n";
    host.write("/srv/first.toml", 0o644, config);
    host.run("printf '[domain]\\nhost = \"b\"\\n' >>/etc/postroad/postroad.toml");
    host.run(&format!("cp /usr/bin/postroad /srv/first; {first} {}", INIT.replace("9443", "9444")));
    host.run(&format!("systemd-run --unit first {first} node"));
    let invite = format!("{first} token create --role control --name ams-2 --advertise 127.0.0.1:9443");
    let join = host.until(&format!("{invite} | {INVITATION}"));
    let output = host.run(&format!("SUDO_USER=kim {join}"));
    host.run(first_step(&output).strip_prefix("sudo ").unwrap_or_else(|| panic!("{output}")));
    host.until("postroad control promote ams-2 --authority /tmp/authority --passphrase-file <(echo four random words)");
    assert_eq!(host.run(&format!("stat -c %U /proc/{main}")), "postroad");
    let recover = "systemctl stop first postroad; postroad control recover --lost ams-1 --yes";
    host.run(first_step(&host.run(recover)));
    host.until("postroad --json status | grep '\"ams-2\"'");
    assert!(host.run("postroad service install").starts_with("the packaged unit already matches"));

    // An upgrade reloads a running node, keeps its configuration, and does not start a stopped node.
    let before = host.run(&format!("printf '[workload]\\nrun = \"on\"\\n' >>/etc/postroad/postroad.toml; echo {main}"));
    host.run("echo '[half edited' >>/etc/postroad/postroad.toml");
    assert!(install().contains("Warning: postroad.service has not completed its reload"));
    host.run("sed -i '$d' /etc/postroad/postroad.toml");
    assert!(!install().contains("Warning"));
    host.until("journalctl -u postroad | grep 'reload complete'");
    // needrestart evaluates this file after each run of apt, and does not restart units whose value is 0.
    let rules = r#"do "/etc/needrestart/conf.d/postroad.conf"; $rules = $nrconf{override_rc};
        print $rules->{$_} for grep { q(postroad-keeper@1.service) =~ $_ } keys %$rules"#;
    assert_eq!(host.run(&format!("perl -e '{rules}'")), "0");
    assert_eq!(host.until(&format!("systemctl is-active -q postroad; echo {main}")), before);
    host.until(&format!("test \"$(readlink /proc/{main}/exe)\" = /usr/bin/postroad"));
    host.run("systemctl stop postroad");
    install();
    assert_eq!(state(), "enabled inactive");

    host.follow("postroad service install", "To start it");
    host.until(
        "postroad workload add api --run '/bin/sleep 600' --on ams-2 --mode available || postroad workload show api",
    );
    host.until("postroad --json workload show api | grep '\"state\":\"running\"'");
    host.run("dpkg --remove postroad; test -e /etc/postroad/postroad.toml");
    host.until("! pgrep --uid postroad");
    // The unit in /etc is still enabled, and must not enter a restart loop on the next boot.
    host.run("systemctl start postroad");
    assert_eq!(state(), "enabled inactive");

    let output = host.run("dpkg --purge postroad");
    assert!(output.contains("Kept the keys and data in /var/lib/postroad."), "{output}");
    assert!(output.contains("Kept /etc/systemd/system/postroad.service"), "{output}");
    assert_eq!(host.run("test ! -e /etc/postroad; find /etc/systemd/system -type l -name postroad.service"), "");
    // The files that were kept are enough to restore the whole node.
    install();
    host.follow("postroad service install", "To start it");
    host.until("postroad workload show api");
}
