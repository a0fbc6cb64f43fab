//! Tests the release port of one node on a real disk. The test acts as the supervisor and as the control node, which
//! may lie.

use std::{
    env::consts::ARCH,
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
    time::SystemTime,
};

use postroad_actors::ports::release::{Attempt, Held, Installation, Outcome, ReleaseFuture, ReleaseStore as _};
use postroad_cluster::{
    archive::{Archive, Description, Digest},
    limits::ARCHIVES_KEPT_MAX,
    refusal::{Code, Refusal, code},
};
use postroad_services::release::{
    archive::{digest, inspect},
    choice::{self, Choice, Ending},
    signature::TrustedKeys,
    store::SystemReleases,
};
use postroad_test_support::archives::{Key, script, unsigned};
use tokio::runtime::Runtime;

struct Node {
    directory: tempfile::TempDir,
    runtime: Runtime,
    key: Key,
    store: SystemReleases,
}

fn worker(data: &Path, key: &Key, version: &str) -> SystemReleases {
    let keys = TrustedKeys::parse(std::slice::from_ref(&key.public)).unwrap();
    SystemReleases::open(data, keys, version, Box::new(|_| Ok(())))
}

const fn attempt(number: u64) -> Attempt {
    Attempt { number, force: false }
}

impl Node {
    /// Creates a node whose own binary is release 0.3.0.
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("postroad"), "0.3.0").unwrap();
        let key = Key::generate(directory.path());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Self { store: worker(directory.path(), &key, "0.3.0"), directory, runtime, key }
    }

    fn data(&self) -> &Path {
        self.directory.path()
    }

    fn own_program(&self) -> PathBuf {
        self.data().join("postroad")
    }

    fn wait<T>(&self, future: ReleaseFuture<T>) -> Result<T, Refusal> {
        self.runtime.block_on(future)
    }

    #[track_caller]
    fn refused<T: std::fmt::Debug>(&self, future: ReleaseFuture<T>, expected: Code) -> String {
        let refusal = self.wait(future).unwrap_err();
        assert_eq!(refusal.code, expected, "{refusal}");
        refusal.message
    }

    /// Gives the node a file that is signed with `key`, and returns the description that a control node would send.
    fn receive(&self, path: &Path, key: &Key, description: Description) -> Archive {
        let content = fs::read(path).unwrap();
        let (id, bytes) = digest(&content[..]).unwrap();
        assert!(self.wait(self.store.append(id, bytes, 0, content)).unwrap().is_whole);
        Archive { id, bytes, signature: key.sign(path), key: key.id.clone(), description }
    }

    fn receive_script(&self, version: &str, architecture: &str, commands: &str, key: &Key) -> Archive {
        let path = unsigned(self.data(), version, architecture, &script(self.data(), commands));
        self.receive(&path, key, inspect(&File::open(&path).unwrap()).unwrap())
    }

    fn release(&self, version: &str) -> Archive {
        self.receive_script(version, ARCH, &format!("echo postroad {version}"), &self.key)
    }

    /// Prepares a release, requests its installation, and returns what the supervisor should start.
    fn begin(&self, version: &str, number: u64) -> (Digest, Choice) {
        let archive = self.release(version);
        self.wait(self.store.prepare(archive.clone())).unwrap();
        self.wait(self.store.install(archive.id, attempt(number))).unwrap();
        (archive.id, choice::for_reload(self.data(), &self.own_program()))
    }

    fn end(&mut self, choice: &Choice, ending: Ending, running: &str) {
        self.store = worker(self.data(), &self.key, running);
        choice::settle(self.data(), choice, ending).unwrap();
    }

    fn update(&mut self, version: &str, number: u64) -> (Digest, PathBuf) {
        let (id, choice) = self.begin(version, number);
        self.end(&choice, Ending::Healthy, version);
        (id, choice.program)
    }

    fn reboot(&self) -> Choice {
        choice::for_start(self.data(), &self.own_program())
    }

    fn failure(&self) -> Option<(u64, Code)> {
        match self.store.installation().last? {
            (number, Outcome::Failed(refusal)) => Some((number, refusal.code)),
            _ => None,
        }
    }

    fn entries(&self) -> Vec<PathBuf> {
        fs::read_dir(self.data().join("releases")).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    fn programs(&self) -> usize {
        self.entries().iter().filter(|path| path.is_dir()).count()
    }
}

#[test]
fn transfer_resumes_and_completes_only_if_hash_matches() {
    let mut node = Node::new();
    let (id, total) = digest(&b"0123456789"[..]).unwrap();
    let append = |node: &Node, offset, bytes: &[u8]| node.store.append(id, total, offset, bytes.to_vec());
    let part = |bytes| Ok(Held { bytes, is_whole: false });
    assert_eq!(node.wait(append(&node, 0, b"0123")), part(4));
    node.refused(append(&node, 4, b"XXXXXX"), code::RELEASE_DAMAGED);
    assert_eq!(node.wait(node.store.held(id)), part(0));
    node.refused(append(&node, 0, b"0123456789 and more"), code::RELEASE_DAMAGED);
    node.refused(node.store.append(id, u64::MAX, 0, Vec::new()), code::RELEASE_DAMAGED);

    assert_eq!(node.wait(append(&node, 0, b"0123")), part(4));
    node.store = worker(node.data(), &node.key, "0.3.0");
    assert_eq!(node.wait(append(&node, 0, b"0123")), part(4), "a repeated part should be ignored");
    assert_eq!(node.wait(append(&node, 6, b"6789")), part(4), "a part after a gap should be ignored");
    assert!(node.wait(node.store.read(id, 0, 4)).is_err(), "unverified bytes should not be served");
    assert_eq!(node.wait(append(&node, 4, b"456789")), Ok(Held { bytes: 10, is_whole: true }));
    assert_eq!(node.wait(node.store.read(id, 7, 100)).unwrap(), b"789");
}

#[test]
fn node_limits_stored_archives_and_prunes_old_unneeded_ones() {
    let node = Node::new();
    for number in 0..20 {
        node.wait(node.store.append(Digest([number; 32]), 2, 0, vec![0])).unwrap();
    }
    assert_eq!(node.entries().len(), ARCHIVES_KEPT_MAX);
    let age = |path| File::open(path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    node.entries().into_iter().for_each(age);
    let [wanted, uploaded] = ["0.4.0", "0.5.0"].map(|version| node.release(version).id);
    age(node.data().join(format!("releases/{wanted}.tar.gz")));
    node.wait(node.store.retain([wanted].into())).unwrap();
    assert_eq!(node.entries().len(), 2);
    assert!([wanted, uploaded].into_iter().all(|id| node.wait(node.store.held(id)).unwrap().is_whole));
}

#[test]
fn control_node_cannot_make_node_run_unverified_binary() {
    let node = Node::new();
    let stranger = Key::generate(node.data());
    let ran = node.data().join("ran");
    let marker_script = format!(": >{}; echo postroad 0.4.0", ran.display());
    let refused = |archive: Archive, expected| {
        node.refused(node.store.prepare(archive.clone()), expected);
        node.refused(node.store.install(archive.id, attempt(1)), code::RELEASE_UNAVAILABLE);
    };
    let claim = |archive: &Archive, version: &str| {
        let version = version.to_owned();
        let architecture = ARCH.to_owned();
        Archive { description: Description { version, architecture, ..archive.description.clone() }, ..archive.clone() }
    };

    let foreign = node.receive_script("0.4.0", ARCH, &marker_script, &stranger);
    refused(foreign.clone(), code::RELEASE_KEY_UNKNOWN);
    let foreign = Archive { key: node.key.id.clone(), ..foreign };
    refused(foreign.clone(), code::RELEASE_SIGNATURE_INVALID);
    refused(Archive { signature: node.release("0.4.0").signature, ..foreign }, code::RELEASE_SIGNATURE_INVALID);

    let old = node.receive_script("0.2.9", ARCH, &marker_script, &node.key);
    refused(old.clone(), code::RELEASE_OLDER);
    refused(claim(&old, "0.4.0"), code::RELEASE_DAMAGED);
    let other = node.receive_script("0.4.0", "pdp11", &marker_script, &node.key);
    node.wait(node.store.verify(other.clone())).expect("a control node should accept archives for all architectures");
    refused(other.clone(), code::RELEASE_ARCHITECTURE);
    refused(claim(&other, "0.4.0"), code::RELEASE_DAMAGED);
    node.refused(node.store.go_back(attempt(1)), code::RELEASE_NO_PREVIOUS);
    assert_eq!((ran.exists(), node.programs(), node.store.installation()), (false, 0, Installation::default()));

    node.wait(node.store.prepare(node.receive_script("0.4.0", ARCH, &marker_script, &node.key))).unwrap();
    assert!(ran.exists(), "a valid archive should be run, or this test proves nothing");
}

#[test]
fn signed_archive_extracts_only_its_binary() {
    let node = Node::new();
    let good = node.release("0.4.0");
    let repack = |commands: &str| {
        let script =
            format!("rm -rf top; mkdir top; tar -xzf postroad-0.4.0-*.tar.gz -C top --strip-components 1; {commands}");
        assert!(Command::new("sh").args(["-ec", &script]).current_dir(node.data()).status().unwrap().success());
        node.store.prepare(node.receive(&node.data().join("odd.tgz"), &node.key, good.description.clone()))
    };
    for (commands, defect) in [
        ("ln -sf ../../postroad top/bin/postroad", "not a regular file"),
        ("echo >>top/bin/postroad", "is larger than"),
        ("sed -i s/echo/exit/ top/bin/postroad", "bin/postroad does not match"),
        ("rm top/share/postroad/release.json", "share/postroad/release.json is missing"),
        ("tar --hard-dereference -czf odd.tgz top top/bin; exit", "twice"),
        ("touch top/x; tar -czf odd.tgz --transform s,/x,/$(printf %070000d 0), top; exit", "a header is too long"),
    ] {
        let output = node.refused(repack(&format!("{commands}; tar -czf odd.tgz top")), code::RELEASE_DAMAGED);
        assert!(output.contains(defect), "{commands}: {output}");
    }
    // Two gzip streams, followed by the zero padding that bsdtar adds when it writes to a pipe.
    let padded = "tar -cf t top; (head -c 700 t | gzip; tail -c +701 t | gzip; head -c 999 /dev/zero) >odd.tgz";
    node.wait(repack(padded)).unwrap();
    node.wait(repack("touch top/x; tar -czPf odd.tgz --transform s,top/x,../../escaped, top")).unwrap();
    let found = Command::new("find").arg(node.data()).args(["-name", "escaped"]).output().unwrap();
    assert_eq!((found.stdout.len(), node.programs()), (0, 1));
}

#[test]
fn binary_that_fails_trial_run_is_removed() {
    let node = Node::new();
    for (commands, reason) in [("echo no libc >&2; exit 7", "no libc"), ("echo postroad 0.4.1", "postroad 0.4.1")] {
        let archive = node.receive_script("0.4.0", ARCH, commands, &node.key);
        let output = node.refused(node.store.prepare(archive), code::RELEASE_NOT_STARTING);
        assert!(output.contains(reason) && node.programs() == 0, "{output}");
    }
}

#[test]
fn a_reboot_starts_the_last_release_that_was_healthy() {
    let mut node = Node::new();
    assert_eq!(node.reboot().program, node.own_program());
    assert!(!node.data().join("releases").exists());

    node.begin("0.4.0", 1);
    assert_eq!(node.store.installation().last, Some((1, Outcome::UnderWay)));
    assert_eq!(
        node.reboot().program,
        node.own_program(),
        "a power failure during the handover should restore the host's binary"
    );
    assert_eq!(node.failure(), Some((1, code::RELEASE_DEFERRED)));

    let (id, program) = node.update("0.4.0", 1);
    let last = Some((1, Outcome::Done));
    assert_eq!(node.store.installation(), Installation { installed: Some(id), previous: Some("0.3.0".into()), last });
    assert_eq!(node.reboot().program, program);

    let (_, choice) = node.begin("0.5.0", 3);
    node.end(&choice, Ending::Healthy, "0.5.0");
    node.end(&choice, Ending::Failed("it crashed three times".into()), "0.4.0");
    assert_eq!((node.failure(), node.reboot().program), (Some((3, code::RELEASE_NOT_STARTING)), program.clone()));
    assert_eq!(node.store.installation().previous.as_deref(), Some("0.3.0"));

    // The worker dies before the supervisor receives its request.
    let archive = node.release("0.5.0");
    node.wait(node.store.prepare(archive.clone())).unwrap();
    node.wait(node.store.install(archive.id, attempt(4))).unwrap();
    node.store = worker(node.data(), &node.key, "0.4.0");
    assert_eq!(node.failure(), Some((4, code::RELEASE_DEFERRED)));
    assert_eq!(choice::for_reload(node.data(), &node.own_program()).program, program);
}

#[test]
fn package_replaces_updated_binary_unless_package_is_older() {
    let mut node = Node::new();
    let (id, installed) = node.update("0.5.0", 1);
    let later = |own| choice::later_release(node.data(), own);
    assert_eq!((later("0.3.0").as_deref(), later("0.5.0"), later("0.6.0")), (Some("0.5.0"), None, None));
    let install = |commands: &str| {
        // Install it from another process, because a file cannot be executed while a child of this process may have it
        // open for writing.
        let status = Command::new("install").arg(script(node.data(), commands)).arg(node.own_program()).status();
        assert!(status.unwrap().success());
        (choice::for_reload(node.data(), &node.own_program()), node.reboot())
    };
    for (commands, reason) in
        [("echo postroad 0.4.9", "is the older release 0.4.9"), ("exit 1", "does not report its version")]
    {
        let (reloaded, rebooted) = install(commands);
        assert!(rebooted.program == installed && rebooted.reason.contains(reason), "{rebooted:?}");
        assert_eq!((reloaded, node.store.installation().installed), (rebooted, Some(id)));
    }

    let (reloaded, rebooted) = install("echo postroad 0.5.0");
    assert!(reloaded.program == node.own_program() && reloaded.reason.contains("has changed"), "{reloaded:?}");
    let Installation { installed, previous, .. } = node.store.installation();
    assert_eq!((rebooted.program, installed, previous, later("0.3.0")), (node.own_program(), None, None, None));
    assert_eq!(
        install("echo postroad 0.3.0").1.program,
        node.own_program(),
        "the host should use its packaged binary again"
    );
}

#[test]
fn damaged_binary_is_skipped_until_reinstalled() {
    let mut node = Node::new();
    for (number, damage) in [(1, "chmod a-x"), (2, "truncate --size 12"), (3, "rm")] {
        let archive = node.release("0.4.0");
        node.wait(node.store.prepare(archive.clone())).unwrap();
        node.wait(node.store.install(archive.id, attempt(number))).unwrap();
        let choice = choice::for_reload(node.data(), &node.own_program());
        node.end(&choice, Ending::Healthy, "0.4.0");
        assert_eq!((node.reboot().program, choice.program == node.own_program()), (choice.program.clone(), false));

        let line = format!("{damage} {}", choice.program.display());
        assert!(Command::new("sh").args(["-c", &line]).status().unwrap().success());
        let rebooted = node.reboot();
        assert!(rebooted.program == node.own_program() && rebooted.reason.contains("corrupt"), "{rebooted:?}");
        node.store = worker(node.data(), &node.key, "0.3.0");
    }
}

#[test]
fn node_rolls_back_one_release_and_keeps_only_needed_binaries() {
    let mut node = Node::new();
    node.update("0.4.0", 1);
    node.update("0.5.0", 2);
    let (previous, program) = node.update("0.6.0", 3);
    node.update("0.7.0", 4);
    assert_eq!(node.programs(), 3, "expected the running binary and the two rollback candidates");
    node.refused(node.store.install(previous, attempt(5)), code::RELEASE_OLDER);

    for _repeated in 0..2 {
        node.wait(node.store.go_back(attempt(5))).unwrap();
    }
    let choice = choice::for_reload(node.data(), &node.own_program());
    node.end(&choice, Ending::Healthy, "0.6.0");
    assert_eq!((choice.program, node.reboot().program), (program.clone(), program));
    node.refused(node.store.go_back(attempt(6)), code::RELEASE_NO_PREVIOUS);
}
