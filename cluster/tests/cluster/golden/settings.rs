//! Golden bytes for a workload with process settings and secrets, which were added in level 2.

use postroad_cluster::{
    command::Action,
    id::{SecretKeyId, Version},
    workload::{
        WorkloadAction,
        record::{ProgramSpec, WorkloadRecords, WorkloadSpec},
        request::ReplicaProtocol,
        secret::{Ciphertext, Sealed, SecretAction, SecretRecords, SecretTarget, SecretUse, SecretVersion},
        settings::{ProcessSettings, ProcessSignal},
    },
};
use postroad_core::{level::Level, time::WallTime};

use super::{Golden, command, name};

const LEVEL: Level = Level(2);

fn spec() -> WorkloadSpec {
    let text = |text: &str| Some(text.to_owned());
    let settings = ProcessSettings {
        user: text("web"),
        group: text("www"),
        workdir: text("/srv"),
        env_file: text("/etc/api"),
        stop_signal: Some(ProcessSignal::Quit),
        reload_signal: Some(ProcessSignal::Usr2),
    };
    let secrets = vec![
        SecretUse { name: name("key"), target: SecretTarget::File("tls".to_owned()), version: Some(Version(8)) },
        SecretUse { name: name("token"), target: SecretTarget::Variable("TOKEN".to_owned()), version: None },
    ];
    WorkloadSpec {
        program: ProgramSpec { settings, secrets, ..ProgramSpec::default() },
        prove_after_seconds: Some(20),
        protocol: ReplicaProtocol::H2c,
        ..WorkloadSpec::default()
    }
}

pub(super) fn check(golden: &mut Golden) {
    let reapply = SecretAction::Reapply { name: name("token"), version: Version(8) };
    for (text, action) in [
        ("workload.add.settings", WorkloadAction::Put { name: name("api"), spec: Box::new(spec()), changed: None }),
        ("secret.reapply", WorkloadAction::Secret(reapply)),
    ] {
        golden.check_since(LEVEL, &format!("command.{text}"), &command(Action::Capability(action.into())));
    }
    let sealed = Sealed { key: SecretKeyId(7), ciphertext: Ciphertext(vec![1, 2]) };
    let versions = [(Version(8), SecretVersion { sealed, set: WallTime(5), is_text: true })].into();
    let secrets = SecretRecords([(name("token"), versions)].into());
    golden.check_since(LEVEL, "workload.records.secrets", &WorkloadRecords { secrets, ..WorkloadRecords::default() });
}
