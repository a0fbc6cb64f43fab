//! `postroad init`: creates a cluster with this host as its first node.

pub(super) mod remote;

use std::{
    fs::{File, OpenOptions},
    io::{self, Write},
    num::NonZeroU32,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use clap::Args;
use postroad_actors::setup::{self, Initialized};
use postroad_cluster::{id::Name, limits::AUTHORITY_SEAL_ROUNDS};
use postroad_core::time::Entropy;
use postroad_host::{
    config::Config,
    output::{errors::Failure, result::Output, shell::quoted_path},
    system::{entropy::SystemEntropy, owner},
};
use serde_json::json;
use tokio::runtime::Handle;

use super::{Context, host_port, name_or_host, passphrase, service::advice::Advice};
use crate::boot;

pub(super) const ROUNDS: NonZeroU32 = NonZeroU32::new(AUTHORITY_SEAL_ROUNDS).expect("the limit is not zero");

/// Create a cluster with this host as its first node
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad init harbour --name ams-1 --advertise ams-1.example.com:9443 --authority \
                        harbour.authority\n\n\
                        The authority is the cluster's root CA: its root certificate and key. You need it to \
                        promote control nodes and to restore a backup. Store it in a safe place that is not on this \
                        host.")]
pub struct Command {
    /// The cluster's name
    #[arg(value_name = "CLUSTER")]
    cluster: Name,
    /// This node's name [default: node.name in the configuration, otherwise the host name]
    #[arg(long, value_name = "NAME")]
    name: Option<Name>,
    /// The address at which other nodes reach this node [default: relay.advertised in the configuration]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    advertise: Option<String>,
    /// The file to write the encrypted authority to, which must not exist yet
    #[arg(long, value_name = "FILE")]
    authority: PathBuf,
    /// Read the passphrase from this file instead of prompting for it
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

impl Command {
    /// Creates the cluster.
    ///
    /// # Errors
    /// Fails if the data directory already belongs to a node, the authority file exists, or the passphrase is empty.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let config = context.load_config()?.config;
        let name = name_or_host(self.name.as_ref(), &config)?;
        let advertised = self.advertise.clone().or_else(|| config.relay.advertised.clone()).ok_or_else(|| {
            Failure::usage("the first node needs an advertised address, because it is a control node")
                .hint("Add --advertise HOST:9443")
        })?;
        boot::check_advertised(&config, &advertised)?;
        let passphrase = passphrase::choose(self.passphrase_file.as_deref())?;
        let mut file = create(&self.authority, "--authority")?;
        let created = context.block_on(create_cluster(&config, &self.cluster, &name, &advertised));
        let created = match created {
            Ok(created) => created,
            Err(failure) => {
                // Remove the empty file that was created above.
                let _ = std::fs::remove_file(&self.authority);
                return Err(failure);
            }
        };
        let sealed = created.authority.seal(&passphrase, ROUNDS, &SystemEntropy as &dyn Entropy);
        write(&mut file, &sealed, &self.authority).map_err(|error| {
            let authority = self.authority.display();
            let data = quoted_path(&config.node.data);
            Failure::failed("AUTHORITY_UNWRITTEN", format!("could not write the authority to {authority}: {error}"))
                .hint(format!("The cluster is unusable without it. Move {data} away and create the cluster again"))
        })?;
        Ok(self.output(context, &config, &created, &name))
    }

    fn output(&self, context: &Context, config: &Config, created: &Initialized, name: &Name) -> Output {
        let cluster = &self.cluster;
        let fingerprint = created.authority.fingerprint();
        let advice = Advice::new(context.global.config.as_ref(), context.global.data.as_ref(), config);
        let authority = quoted_path(&self.authority);
        let start = advice.start_steps();
        let postroad = advice.postroad();
        let human = format!(
            "created cluster {cluster}; this node is {name} ({node}), its first control node and relay\n\n\
             \x20 authority    {authority}, encrypted with the passphrase. Move it to a safe place off this host.\n\
             \x20              It is the cluster's root CA. You need it to add control nodes and to restore a \
             backup.\n\
             \x20              Anyone with the file and its passphrase controls the cluster.\n\
             \x20 fingerprint  {fingerprint}\n\n\
             Next:\n\
             {start}\n\
             \x20 {postroad} token create --role control\n\
             \x20     invites a second control node; with three, the cluster survives the loss of one\n\
             \x20 {postroad} status\n\
             \x20     shows whether the cluster is healthy",
            node = created.node,
        );
        let data = json!({
            "cluster": cluster,
            "node": name,
            "id": created.node,
            "fingerprint": fingerprint,
            "authority": self.authority.to_string_lossy(),
        });
        Output::new(data, human)
    }
}

async fn create_cluster(
    config: &Config,
    cluster: &Name,
    name: &Name,
    advertised: &str,
) -> Result<Initialized, Failure> {
    let _owner = owner::act_as(&config.node.data)?;
    let mut opened = boot::open(config, &Handle::current())?;
    opened.settings.advertised = Some(advertised.to_owned());
    let boot::OpenedNode { ports, settings, databases } = &opened;
    let created = setup::init(ports, settings, databases, cluster.clone(), name.clone()).await;
    created.map_err(|error| boot::setup_failure(&error))
}

/// Creates the authority file. This happens before the cluster is created, because a cluster is useless without it.
pub(super) fn create(path: &Path, flag: &str) -> Result<File, Failure> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(|error| {
        let shown = path.display();
        if error.kind() == io::ErrorKind::AlreadyExists {
            return Failure::refused("AUTHORITY_EXISTS", format!("{shown} already exists and was not overwritten"))
                .hint(format!("Choose another file with {flag}"));
        }
        Failure::failed("AUTHORITY_UNWRITTEN", format!("could not create the authority file {shown}: {error}"))
    })
}

pub(super) fn write(file: &mut File, sealed: &[u8], path: &Path) -> io::Result<()> {
    file.write_all(sealed)?;
    file.sync_all()?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(parent)?.sync_all()
}
