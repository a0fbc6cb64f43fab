//! Tests which host pins or receives an image, and which host's result is trusted.

use super::{super::jobs::tests::page, pinning::with_requested_name, source::choose, *};

#[test]
fn plain_node_cannot_substitute_the_image_for_a_name_or_digest() {
    let image = |reference: &str, digest: &str| PinnedImage {
        reference: reference.to_owned(),
        digest: digest.to_owned(),
        upstream: Some("example.org/app@sha256:its own".to_owned()),
        platform: "linux/amd64".to_owned(),
        size: 1,
    };
    let named = with_requested_name(image("vault:1", "d"), "app@sha256:given");
    assert_eq!(
        (&*named.reference, named.upstream.as_deref()),
        ("app@sha256:given", Some("example.org/app@sha256:given"))
    );
    // The first host pinned the image. An uppercase name is a control node.
    for (names, reference, second_finds, asked, is_accepted) in [
        (&["a", "b", "C"][..], "app@sha256:given", Some("d"), "C", true),
        (&["a", "b"], "app@sha256:given", Some("other"), "b", false),
        (&["a", "b"], "app@sha256:given", None, "b", false),
        (&["C", "b"], "app@sha256:given", None, "", true),
        (&["a"], "app@sha256:given", None, "", true),
        (&["a", "b"], "app:1", None, "", true),
    ] {
        let hosts = page(names).hosts;
        let mut found = String::new();
        let confirmed = verify_digest(&image(reference, "d"), &hosts[0], &hosts, &mut |host| {
            found += &host.node;
            second_finds.map(|digest| image(reference, digest)).ok_or_else(|| Failure::usage("no registry"))
        });
        assert_eq!((confirmed.is_ok(), found.as_str()), (is_accepted, asked), "{names:?} {reference}");
    }
}

#[test]
fn pins_images_on_a_host_that_has_them_and_rejects_ambiguity() {
    let hosts = page(&["a", "b", "c"]).hosts;
    // Each image has one character per host: a letter for its version, or a dot if the host does not have it.
    for (images, preferred, expected) in [
        (&["..."][..], None, "a"),
        (&["..."], Some(3), "c"),
        (&[".x."], Some(3), "b"),
        (&[".xx", "..y", "..."], None, "c"),
        (&["x.y"], None, "web is not the same image on a, c"),
        (&["x..", "..y"], None, "no host has all of the images: db is on c; web is on a"),
    ] {
        let holders = |versions: &&str| {
            let all = hosts.iter().cloned().zip(versions.chars().map(String::from));
            all.filter(|(_, version)| version != ".").collect()
        };
        let holders = ["web", "db", "cache"].into_iter().zip(images.iter().map(holders)).collect();
        let chosen = choose(&hosts, &holders, preferred.map(NodeId));
        assert_eq!(chosen.map_or_else(|failure| failure.message, |host| host.node), expected, "{images:?}");
    }
}

#[test]
fn image_flag_never_moves_different_versions_to_one() {
    // The services are `a`, `b` and `c`, each with a reference and a digest. `None` means that the flag is rejected.
    for (images, reference, expected) in [
        (["app:1 x", "app:1 y", "pg:16 z"], "app:2", Some("a b")),
        (["app:1 x", "app:stable x", "pg:16 z"], "app:2", Some("a b")),
        (["app x", "app:latest y", "app:1 z"], "app:latest", Some("a b")),
        (["app:1 x", "pg:13 y", "pg:16 z"], "pg:16", Some("c")),
        (["app:1 x", "pg:latest z", "pg:16 z"], "pg:latest", Some("b")),
        (["app:1 x", "pg:13 y", "pg:16 z"], "pg:17", None),
        (["app:web-1 x", "app:worker-1 y", "pg:16 z"], "app:web-2", None),
        (["app:1 x", "app:1 x", "pg:16 z"], "redis:7", None),
    ] {
        let mut current = BTreeMap::new();
        for (service, image) in ["a", "b", "c"].into_iter().zip(images) {
            let (reference, digest) = image.split_once(' ').unwrap();
            let image = PinnedImage { reference: reference.into(), digest: digest.into(), ..PinnedImage::default() };
            current.insert(service.to_owned(), image);
        }
        let updated = services_to_update(reference, &current).ok();
        let services = updated.map(|updated| updated.into_keys().collect::<Vec<_>>().join(" "));
        assert_eq!(services.as_deref(), expected, "{images:?} {reference}");
    }
}

#[test]
fn push_skips_hosts_of_other_platforms_and_fails_if_none_remain() {
    let image = |platform: &str| PinnedImage { platform: platform.to_owned(), ..PinnedImage::default() };
    let mut all = page(&["a", "b"]);
    all.hosts[1].engine.platform = "linux/arm64".to_owned();
    let mut hosts = Hosts::choose(&all, None, &[]).unwrap();
    exclude_unsuitable(&mut hosts, &[image("linux/arm64/v8")]).unwrap();
    assert_eq!((&hosts.usable[..], hosts.warnings.len()), (&all.hosts[1..], 1));
    let refusal = exclude_unsuitable(&mut hosts, &[image("linux/amd64")]).unwrap_err();
    assert!(refusal.hint.unwrap().contains("DOCKER_DEFAULT_PLATFORM=linux/arm64"));
}

#[test]
fn pushes_to_other_hosts_only_if_first_host_cannot_forward_the_image() {
    let hosts = page(&["a", "b", "c"]).hosts;
    for (is_whole, expected) in [(true, "b"), (false, "bac")] {
        let mut reached = String::new();
        let warning = push(&PinnedImage::default(), &hosts[1], &hosts, &mut |host, _| {
            reached += &host.node;
            Ok(is_whole)
        });
        assert_eq!((reached.as_str(), warning.unwrap().is_none()), (expected, is_whole));
    }
}
