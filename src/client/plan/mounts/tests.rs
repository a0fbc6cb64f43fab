//! Tests how mounts are resolved from Compose files, previously stored mounts and declared kinds.

use super::*;

/// Parses `SERVICE TARGET NAME [ro]` as if from Compose files in `directory`. The name `-` is an anonymous volume.
fn wanted(line: &str, directory: &str) -> WantedMount {
    let words: Vec<&str> = line.split(' ').collect();
    let (origin, name, source, state) = match words[2] {
        "-" => (MountOrigin::Anonymous, words[0], String::new(), SourceState::Open),
        name if name.starts_with('/') => (MountOrigin::Bind, name, name.to_owned(), SourceState::Fixed),
        name if name.starts_with('.') => {
            (MountOrigin::Bind, name, format!("/{directory}/{}", name.trim_start_matches("./")), SourceState::Open)
        }
        name => (MountOrigin::Volume, name, format!("{directory}_{name}"), SourceState::Open),
    };
    let [service, target, name] = [words[0], words[1], name].map(str::to_owned);
    let mount = Mount { service, target, origin, name, source, is_read_only: words.len() > 3, ..Mount::default() };
    WantedMount { mount, state, creation: Some(json!({})) }
}

fn files(lines: &[&str], directory: &str) -> Mounted {
    Mounted { mounts: lines.iter().map(|line| wanted(line, directory)).collect(), ..Mounted::default() }
}

fn kinds(declared: &[(&str, MountKind)]) -> BTreeMap<String, MountKind> {
    declared.iter().map(|(word, kind)| ((*word).to_owned(), *kind)).collect()
}

/// The image of `db` declares `/db`.
fn settled(mounted: &Mounted, before: &[Mount], declared: &[(&str, MountKind)]) -> Result<Settled, Failure> {
    let workload = &"shop".parse().unwrap();
    let image_volumes = &[("db".to_owned(), vec!["/db".to_owned()])].into();
    settle(mounted, Known { workload, kinds: &kinds(declared), before, image_volumes, directory: "/node" })
}

fn shown(settled: &Settled) -> Vec<String> {
    settled.mounts.iter().map(|mount| format!("{} {} {}", mount.place(), mount.kind.as_str(), mount.source)).collect()
}

fn adopted(lines: &[&str]) -> Vec<Mount> {
    let mut mounted = files(lines, "srv");
    for wanted in &mut mounted.mounts {
        wanted.state = SourceState::Present;
        if wanted.mount.source.is_empty() {
            wanted.mount.source = "0a1b".to_owned();
        }
    }
    let settled = settled(&mounted, &[], &[]).unwrap();
    assert_eq!(settled.new, [], "an adoption should create no mounts");
    settled.mounts
}

#[test]
fn new_workload_derives_mount_sources_from_its_name() {
    let lines = [
        "web /a ./app/files",
        "web /b ./app",
        "web /c ../shared",
        "web /d /usr/share/appdata/web",
        "web /e cache",
        "web /f /var/run/docker.sock",
        "web /g /etc/localtime ro",
        "web /h/a-b -",
    ];
    let found = settled(&files(&lines, "here"), &[], &[]).unwrap();
    let expected = [
        "/db of db data shop_db.db",
        "/a of web data /node/project/app/files",
        "/b of web data /node/project/app",
        "/c of web data /node/parent-1/shared",
        "/d of web data /usr/share/appdata/web",
        "/e of web data shop_cache",
        "/f of web host /var/run/docker.sock",
        "/g of web host /etc/localtime",
        "/h/a-b of web data shop_web.h-a_2db",
    ];
    assert_eq!(shown(&found), expected);
    let index_of = |target: &str| found.new.iter().position(|new| new.wanted.mount.target == target).unwrap();
    assert!(index_of("/b") < index_of("/a"), "a parent directory must be filled first");
    assert_eq!(found.new[index_of("/f")].wanted.creation, None, "a directory must not replace a socket");
}

#[test]
fn an_update_from_another_directory_keeps_every_source() {
    let lines = ["db /db -", "web /files ./files", "web /cache cache"];
    let before = adopted(&lines);
    for lines in [&lines[..], &lines[1..]] {
        let after = settled(&files(lines, "elsewhere"), &before, &[]).unwrap();
        assert_eq!((&after.mounts, after.new.len()), (&before, 0));
        assert_eq!(after.kept, [("/elsewhere/files".to_owned(), "/srv/files".to_owned())].into());
    }
    assert_eq!(settled(&recorded(&before), &before, &[]).unwrap().mounts, before);
    let inner = settled(&files(&["web /files ./files", "web /in ./files/in"], "elsewhere"), &before, &[]).unwrap();
    assert_eq!(shown(&inner)[2], "/in of web data /srv/files/in");
    let deep = adopted(&["db /db ./data/db"]);
    let outer = settled(&files(&["db /db ./data/db", "job /all ./data"], "elsewhere"), &deep, &[]).unwrap();
    assert_eq!(shown(&outer)[1], "/all of job data /srv/data");
}

#[test]
fn declared_mount_kind_applies_to_all_services_and_can_be_reverted() {
    let before = adopted(&["db /db -", "web /c cache", "job /other cache", "web /files ./files"]);
    let declared = [("/c", MountKind::Scratch), ("files/", MountKind::Scratch), ("/db", MountKind::Host)];
    let free = settled(&recorded(&before), &before, &declared).unwrap();
    let found: Vec<&str> = free.mounts.iter().map(|mount| mount.kind.as_str()).collect();
    assert_eq!(found, ["host", "scratch", "scratch", "scratch"]);
    assert_eq!(settled(&recorded(&free.mounts), &free.mounts, &[]).unwrap().mounts, before);
    for (word, expected) in [("cache", "only a bind mount can be config"), ("./files", "when its files are deployed")] {
        let refusal = settled(&recorded(&before), &before, &[(word, MountKind::Config)]).unwrap_err();
        assert!(refusal.message.contains(expected), "{refusal:?}");
    }
}

#[test]
fn service_inherits_volumes_and_tmpfs_overrides_image_volume() {
    let mut mounted = files(&["db /files ./files", "web /files own"], "here");
    mounted.inherited =
        [("backup", "web", true), ("web", "db", false)].map(|(a, b, ro)| (a.into(), b.into(), ro)).into();
    let found = settled(&mounted, &[], &[]).unwrap();
    assert_eq!(shown(&found)[..2], ["/db of backup data shop_db.db", "/files of backup data shop_own"]);
    assert_eq!((found.mounts[0].is_read_only, found.mounts.len(), found.new.len()), (true, 6, 3));
    let mut mounted = Mounted { scaled: ["db".to_owned()].into(), ..Mounted::default() };
    assert_eq!(settled(&mounted, &[], &[]).unwrap_err().code, "AVAILABILITY_HAS_MOUNTS");
    mounted.covered.insert(("db".to_owned(), "/db".to_owned()));
    assert_eq!(settled(&mounted, &[], &[]).unwrap().mounts, []);
}

#[test]
fn only_read_only_files_default_to_config() {
    let live = adopted(&["db /db -", "web /a ./site ro"]);
    let stored = [Mount { kind: MountKind::Config, ..live[1].clone() }];
    for (lines, before, declared, expected) in [
        (&["web /a ./site ro", "web /b -", "web /c ./other"][..], &[][..], &[][..], Some(false)),
        (&["web /a ./site"], &[], &[], None),
        (&["web /a ./site ro", "job /b ./site/new"], &[], &[], None),
        (&["web /a /etc/letsencrypt ro"], &[], &[], None),
        (&["web /a site ro"], &[], &[], None),
        (&["web /a ./site ro"], &live[..], &[], None),
        (&["web /a ./site ro"], &stored[..], &[], Some(true)),
        (&["web /a ./site ro"], &[], &[("./site", MountKind::Data)], None),
        (&["web /a ./site"], &live[..], &[("./site", MountKind::Config)], Some(true)),
    ] {
        let all = files(lines, "here").mounts;
        assert_eq!(is_config(&all[0], &all, before, &kinds(declared)), expected, "{lines:?}");
    }
}
