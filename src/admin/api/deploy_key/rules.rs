//! The rules for deploy keys: which changes only replace images, and what counts as access to the host.

use std::path::{Component, Path};

use postroad_api::types::{Task, WorkloadSpec, storage::StorageTask};
use postroad_cluster::{
    id::Name,
    printable::some,
    workload::container::{
        ContainerSpec, PinnedImage,
        mount::{HostUse, Mount, MountKind, MountOrigin},
    },
};
use postroad_core::collect::Collect as _;
use serde_json::{Value, json};

/// Subdirectories of these hold application data, and nothing that the host runs automatically.
const DATA_TREES: [&str; 4] = ["/data", "/media", "/mnt", "/srv"];

/// Host files that any container may read.
const PUBLIC_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

/// Whether this is a tag or digest of one of the workload's images. Any other name would let a key run, and therefore
/// read, another workload's private image.
fn is_version_of_own(reference: &str, containers: &ContainerSpec) -> bool {
    PinnedImage::is_reference(reference) && containers.images.values().any(|own| own.has_repository_of(reference))
}

/// Whether a key may push this image. It may push a mount's current files again, but no other files.
pub(super) fn may_push(image: &PinnedImage, containers: &ContainerSpec) -> bool {
    is_version_of_own(&image.reference, containers) || containers.file_images().any(|own| own == image)
}

/// Whether a deploy of this workload needs the task.
pub(super) fn serves_deploy(task: &Task, name: &Name, containers: &ContainerSpec) -> bool {
    match task {
        Task::FindImage { reference }
        | Task::Pin { reference, id: None }
        | Task::Storage(StorageTask::Pull { reference } | StorageTask::PinFromRegistry { reference }) => {
            is_version_of_own(reference, containers)
        }
        Task::Storage(StorageTask::ImageVolumes { images } | StorageTask::ImagePaths { images }) => {
            images.values().all(|image| is_version_of_own(&image.reference, containers))
        }
        Task::Storage(StorageTask::Directory { workload }) => workload == name,
        Task::Storage(StorageTask::Compare { path, digests }) => {
            containers.mounts.iter().any(|mount| mount.is_relative() && mount.source == *path)
                && digests.keys().all(|name| stays_within_directory(name))
        }
        Task::Storage(StorageTask::Filling { workload, path }) => {
            workload == name && containers.mounts.iter().any(|mount| mount.is_relative() && mount.source == *path)
        }
        Task::Storage(StorageTask::FileNames { image, .. }) => containers.file_images().any(|own| own == image),
        Task::Storage(StorageTask::HasSelinux) => true,
        _ => false,
    }
}

fn stays_within_directory(path: &str) -> bool {
    Path::new(path).components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
}

/// The fields that differ between two specs, ignoring image versions.
pub(super) fn changes(present: &WorkloadSpec, wanted: &WorkloadSpec) -> Vec<String> {
    let mut wanted = wanted.clone();
    if let (Some(present), Some(wanted)) = (&present.containers, &mut wanted.containers) {
        wanted.pinned_on = present.pinned_on;
        for (service, image) in &mut wanted.images {
            let is_version = |own: &&PinnedImage| image.is_valid() && own.has_repository_of(&image.reference);
            if let Some(own) = present.images.get(service).filter(is_version) {
                image.clone_from(own);
            }
        }
    }
    if wanted == *present {
        return Vec::new();
    }
    let present = json!(present);
    let wanted = json!(wanted);
    let found = differing_keys(&present, &wanted).into_iter().flat_map(|key| {
        match differing_keys(&present[&key], &wanted[&key]) {
            inner if key == "containers" && !inner.is_empty() => inner,
            _ => vec![key],
        }
    });
    let found: Vec<String> = found.collect();
    if found.is_empty() { vec!["its settings".to_owned()] } else { found }
}

fn differing_keys(one: &Value, other: &Value) -> Vec<String> {
    let keys = [one, other].into_iter().filter_map(Value::as_object).flat_map(|object| object.keys()).collect_set();
    keys.into_iter().filter(|key| one[*key] != other[*key]).cloned().collect()
}

/// Finds a new image that claims the digest of another workload's image but has a different origin. Hosts identify
/// images by digest, so the key could otherwise run that workload's image or replace it with its own.
pub(super) fn borrowed_image<'a>(
    present: &WorkloadSpec,
    wanted: &'a WorkloadSpec,
    others: &[ContainerSpec],
) -> Option<&'a str> {
    let is_new = |image: &&PinnedImage| {
        !present.containers.iter().flat_map(|containers| containers.images.values()).any(|own| own == *image)
    };
    let is_borrowed = |image: &&PinnedImage| {
        others.iter().flat_map(ContainerSpec::all_images).filter(|other| other.digest == image.digest).any(|other| {
            !other.has_repository_of(&image.reference) || image.upstream.is_some() && image.upstream != other.upstream
        })
    };
    let mut new = wanted.containers.iter().flat_map(|containers| containers.images.values()).filter(is_new);
    new.find(is_borrowed).map(|image| image.reference.as_str())
}

/// Lists the images that only `wanted` has, with a leading colon, for the audit log.
pub(super) fn new_images(present: &WorkloadSpec, wanted: &WorkloadSpec) -> String {
    let images = |spec: &WorkloadSpec| {
        spec.containers.iter().flat_map(|containers| containers.images.values()).cloned().collect_set()
    };
    let old = images(present);
    let new = images(wanted);
    let short = |image: &PinnedImage| image.digest.chars().take("sha256:".len() + 12).collect::<String>();
    let named: Vec<String> =
        new.difference(&old).map(|image| format!("{} ({})", image.reference, short(image))).collect();
    if named.is_empty() { String::new() } else { format!(": {}", some(named)) }
}

/// The host access that is visible in a workload's record. Its definition may grant more.
pub(super) fn recorded_access(containers: &ContainerSpec) -> Option<String> {
    if containers.uses_host_network {
        return Some("it uses the host's network".to_owned());
    }
    if containers.host_uses.iter().any(|used| *used != HostUse::Ports) {
        return Some("it uses the host's devices or processes".to_owned());
    }
    containers.mounts.iter().find(|mount| !is_own(mount)).map(|mount| format!("it mounts {}", mount.source))
}

fn is_own(mount: &Mount) -> bool {
    let source = Path::new(&mount.source);
    match mount.kind {
        MountKind::Config | MountKind::Scratch => true,
        MountKind::Host => mount.is_read_only && PUBLIC_FILES.contains(&mount.source.as_str()),
        MountKind::Data if mount.origin != MountOrigin::Bind => true,
        // The project directory itself contains the Compose file, which an operator may run again.
        MountKind::Data if mount.is_relative() => {
            stays_within_directory(&mount.name) && Path::new(&mount.name) != Path::new(".")
        }
        MountKind::Data => DATA_TREES.iter().any(|tree| source.starts_with(tree) && source != Path::new(tree)),
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::id::{NodeId, Version};

    use super::*;

    fn image(reference: &str) -> PinnedImage {
        let digest = format!("sha256:{:064x}", reference.len());
        let platform = "linux/amd64".to_owned();
        PinnedImage { reference: reference.to_owned(), digest, upstream: None, platform, size: 1 }
    }

    fn shop() -> WorkloadSpec {
        let images = [("web", "git.example.org:5000/shop/web:1"), ("db", "postgres:16")];
        let images = images.into_iter().map(|(service, name)| (service.to_owned(), image(name))).collect_map();
        WorkloadSpec {
            containers: Some(ContainerSpec { images, ..ContainerSpec::default() }),
            ..WorkloadSpec::default()
        }
    }

    #[test]
    fn only_new_versions_of_same_images_count_as_unchanged() {
        fn inner(spec: &mut WorkloadSpec) -> &mut ContainerSpec {
            spec.containers.as_mut().unwrap()
        }
        fn give(spec: &mut WorkloadSpec, service: &str, reference: &str) {
            inner(spec).images.insert(service.to_owned(), image(reference));
        }
        type Change = fn(&mut WorkloadSpec);
        let cases: [(Change, &str); 12] = [
            (|spec| give(spec, "web", "git.example.org:5000/shop/web:22"), ""),
            (|spec| inner(spec).pinned_on = Some(NodeId(2)), ""),
            (|spec| give(spec, "web", "git.example.org:5000/shop/vault:1"), "images"),
            (|spec| give(spec, "web", "postgres:16"), "images"),
            (|spec| give(spec, "mail", "postgres:16"), "images"),
            (|spec| give(spec, "db", "postgres:1 removed"), "images"),
            (|spec| inner(spec).mounts.push(Mount::default()), "mounts"),
            (|spec| inner(spec).definition = Some(Version(7)), "definition"),
            (|spec| spec.containers = None, "containers"),
            (|spec| spec.on.push("fra-1".to_owned()), "on"),
            (|spec| spec.before_rollout.push("sh".to_owned()), "before_rollout"),
            (|spec| drop(spec.from.insert("fra-1".to_owned(), "https://bank.example.org".to_owned())), "from"),
        ];
        for (change, expected) in cases {
            let mut wanted = shop();
            change(&mut wanted);
            let found = changes(&shop(), &wanted).join(" ");
            assert!(
                found == expected || expected == "containers" && !found.is_empty(),
                "expected {expected}, found {found}"
            );
        }
    }

    #[test]
    fn image_digest_of_another_workload_requires_same_repository_and_upstream() {
        let theirs =
            PinnedImage { upstream: Some("docker.io/library/postgres@sha256:a".to_owned()), ..image("postgres:17.1") };
        let others = [ContainerSpec {
            images: [(String::new(), theirs.clone())].into_iter().collect_map(),
            ..ContainerSpec::default()
        }];
        for (image, is_borrowed) in [
            (theirs.clone(), false),
            (
                PinnedImage {
                    reference: "git.example.org:5000/shop/web:2".to_owned(),
                    upstream: None,
                    ..theirs.clone()
                },
                true,
            ),
            (PinnedImage { upstream: Some("docker.io/library/postgres@sha256:b".to_owned()), ..theirs.clone() }, true),
        ] {
            let mut wanted = shop();
            wanted.containers.as_mut().unwrap().images.insert("db".to_owned(), image);
            assert_eq!(borrowed_image(&shop(), &wanted, &others).is_some(), is_borrowed, "{wanted:?}");
        }
    }

    #[test]
    fn mount_outside_workload_data_counts_as_host_access() {
        use MountKind::{Config, Data, Host};
        for (name, kind, is_read_only, expected) in [
            ("./uploads", Data, false, true),
            ("./nginx.conf", Config, true, true),
            ("/srv/shop", Data, false, true),
            ("/etc/localtime", Host, true, true),
            ("/etc/localtime", Host, false, false),
            ("/var/run/docker.sock", Host, true, false),
            (".", Data, false, false),
            ("../other", Data, false, false),
            ("/srv", Data, false, false),
            ("/etc/cron.d", Data, true, false),
        ] {
            let source = name.to_owned();
            let name = name.to_owned();
            let origin = MountOrigin::Bind;
            let mount = Mount { name, source, origin, kind, is_read_only, ..Mount::default() };
            assert_eq!(is_own(&mount), expected, "{mount:?}");
        }
    }

    #[test]
    fn allows_only_host_tasks_needed_for_deploy() {
        let name: Name = "shop".parse().unwrap();
        let containers = shop().containers.unwrap();
        let pin = |reference: &str, id: Option<&str>| Task::Pin { reference: reference.into(), id: id.map(Into::into) };
        for (task, expected) in [
            (pin("postgres:17", None), true),
            (pin("postgres:17", Some("sha256:another")), false),
            (pin("vault:1", None), false),
            (Task::Storage(StorageTask::Directory { workload: name.clone() }), true),
            (Task::Storage(StorageTask::Read { path: "/etc/shadow".to_owned() }), false),
            (Task::Storage(StorageTask::Filling { workload: name.clone(), path: "/etc".to_owned() }), false),
            (Task::Storage(StorageTask::BusyPorts { workload: name.clone(), ports: Vec::new() }), false),
            (Task::ListRunning, false),
            (
                Task::Exec { workload: name.clone(), service: None, command: vec!["sh".into()], timeout_seconds: 1 },
                false,
            ),
        ] {
            assert_eq!(serves_deploy(&task, &name, &containers), expected, "{task:?}");
        }
    }
}
