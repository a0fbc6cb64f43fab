//! Builds container images from this machine's static busybox, without an engine. The digests are reproducible.

use std::{collections::BTreeSet, fs, process::Command, sync::LazyLock};

use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use tar::{Builder, EntryType, Header};

use super::super::programs;

/// The first layer of every image.
static BUSYBOX: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let program = programs::find(&["busybox"]).expect("busybox should be installed").remove(0);
    let mut layer = Builder::new(Vec::new());
    for (directory, mode) in [("bin", 0o755), ("etc", 0o755), ("tmp", 0o1777)] {
        layer.append_data(&mut header(EntryType::Directory, mode, 0), directory, &[][..]).unwrap();
    }
    append(&mut layer, "bin/busybox", &fs::read(&program).unwrap());
    append(&mut layer, "etc/passwd", b"root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n");
    append(&mut layer, "etc/group", b"root:x:0:\nnogroup:x:65534:\n");
    let applets = String::from_utf8(Command::new(program).arg("--list").output().unwrap().stdout).unwrap();
    for applet in applets.lines().filter(|applet| *applet != "busybox") {
        layer.append_link(&mut header(EntryType::Symlink, 0o777, 0), format!("bin/{applet}"), "busybox").unwrap();
    }
    layer.into_inner().unwrap()
});

/// A web server on port 80 that serves `/www/index.html` at `/` and the replica's epoch at `/epoch`. It exits on
/// SIGTERM.
const WEB: &str = "trap 'exit 0' TERM; echo \"$POSTROAD_EPOCH\" >/www/epoch; httpd -f -p 80 -h /www & wait $!";

#[derive(Clone)]
pub struct Image {
    name: String,
    /// The layer archives, lowest first.
    layers: Vec<Vec<u8>>,
    config: Value,
    architecture: String,
}

impl Image {
    /// An image with a shell and its tools in a single 2 MB layer. The name must have a tag, as in `web:1`.
    pub fn busybox(name: &str) -> Self {
        let architecture = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        let config = json!({ "Env": ["PATH=/bin"], "Cmd": ["sh"] });
        Self { name: name.to_owned(), layers: vec![BUSYBOX.clone()], config, architecture: architecture.to_owned() }
    }

    /// An image based on this archive, such as a distribution's root file system, instead of busybox.
    pub fn of_root(name: &str, archive: Vec<u8>) -> Self {
        Self { layers: vec![archive], ..Self::busybox(name) }.set("Env", json!(["PATH=/usr/sbin:/usr/bin"]))
    }

    /// A web server on port 80 that returns `page` for `/`, and its epoch followed by a newline for `/epoch`.
    pub fn web(name: &str, page: &str) -> Self {
        Self::busybox(name).layer(&[("/www/index.html", page)]).script(WEB).set("ExposedPorts", json!({ "80/tcp": {} }))
    }

    /// The same image under another name, to use as the base of the next version.
    #[must_use]
    pub fn renamed(&self, name: &str) -> Self {
        Self { name: name.to_owned(), ..self.clone() }
    }

    /// Adds a layer with these files, which are world-readable and executable.
    #[must_use]
    pub fn layer(mut self, files: &[(&str, impl AsRef<[u8]>)]) -> Self {
        let mut layer = Builder::new(Vec::new());
        for (path, content) in files {
            append(&mut layer, path.trim_start_matches('/'), content.as_ref());
        }
        self.layers.push(layer.into_inner().unwrap());
        self
    }

    /// Adds a layer with one of this machine's programs and its shared libraries. Returns `None` if it is not installed.
    pub fn program(self, name: &str) -> Option<Self> {
        let program = programs::find(&[name])?.remove(0);
        let mut files = vec![(format!("/bin/{name}"), fs::read(&program).unwrap())];
        // A Go program may need the dynamic loader but no library. `ldd` lists the loader only for the second program.
        let listed = Command::new("ldd").arg(&program).arg("/bin/true").output().unwrap().stdout;
        let listed = String::from_utf8(listed).unwrap();
        let libraries: BTreeSet<&str> =
            listed.split_whitespace().filter(|word| word.starts_with('/') && !word.ends_with(':')).collect();
        for library in libraries {
            files.push((library.to_owned(), fs::read(library).unwrap()));
        }
        Some(self.layer(&files.iter().map(|(path, content)| (path.as_str(), content)).collect::<Vec<_>>()))
    }

    /// Adds a layer with `bytes` of incompressible data, which differs for each random seed.
    #[must_use]
    pub fn noise(self, seed: u64, bytes: usize) -> Self {
        let mut state = seed;
        let next = |_| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 56) as u8
        };
        let content: Vec<u8> = (0..bytes).map(next).collect();
        self.layer(&[(format!("noise-{seed}").as_str(), content)])
    }

    /// Sets this shell script as the image's command.
    #[must_use]
    pub fn script(self, script: &str) -> Self {
        self.set("Cmd", json!(["sh", "-c", script]))
    }

    /// Sets a field of the image's configuration, such as `Env`, `Healthcheck`, `StopSignal` or `Volumes`.
    #[must_use]
    pub fn set(mut self, field: &str, value: Value) -> Self {
        self.config[field] = value;
        self
    }

    /// Makes the image declare another architecture, such as `riscv64`.
    #[must_use]
    pub fn architecture(self, architecture: &str) -> Self {
        Self { architecture: architecture.to_owned(), ..self }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// What `docker save` would write.
    pub fn archive(&self) -> Vec<u8> {
        let mut archive = Builder::new(Vec::new());
        let digests: Vec<String> = self.layers.iter().map(|layer| sha256(layer)).collect();
        let files: Vec<String> = digests.iter().map(|digest| format!("{digest}.tar")).collect();
        for (file, layer) in files.iter().zip(&self.layers) {
            append(&mut archive, file, layer);
        }
        let ids: Vec<String> = digests.iter().map(|digest| format!("sha256:{digest}")).collect();
        let config = json!({
            "architecture": self.architecture,
            "os": "linux",
            "created": "2024-01-01T00:00:00Z",
            "config": self.config,
            "rootfs": { "type": "layers", "diff_ids": ids },
            "history": vec![json!({ "created": "2024-01-01T00:00:00Z" }); ids.len()],
        })
        .to_string();
        let config_file = format!("{}.json", sha256(config.as_bytes()));
        append(&mut archive, &config_file, config.as_bytes());
        let manifest = json!([{ "Config": config_file, "RepoTags": [self.name], "Layers": files }]);
        append(&mut archive, "manifest.json", manifest.to_string().as_bytes());
        archive.into_inner().unwrap()
    }
}

fn header(kind: EntryType, mode: u32, size: usize) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(size as u64);
    header
}

fn append(archive: &mut Builder<Vec<u8>>, path: &str, content: &[u8]) {
    archive.append_data(&mut header(EntryType::Regular, 0o755, content.len()), path, content).unwrap();
}

fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref())
}
