//! `postroad export`: writes a cluster's configuration to files.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use clap::Args;
use postroad_api::{Failure, Output, format::plural, types::Workload};
use postroad_client::{options::Argument, plan::update};
use postroad_cluster::{
    id::Name,
    printable::{printable, some},
    setting::shown_name,
    workload::container::ContainerKind,
};
use postroad_host::{
    config::{keys::Schema, media::table},
    output::shell::quoted_path,
};
use serde_json::json;

use super::{
    cluster::{Cluster, Configuration},
    directory::Files,
    forms::{self, BALANCER, CLUSTER, CLUSTER_FILE, Kind, LINK, MEDIA_FILE, SERVER},
    needs::{self, Prerequisites, Project},
};
use crate::cli::{
    Context, confirm,
    options::file::{
        Source,
        write::{self, Entry},
    },
    workload::file::{FORM, declared},
};

/// Write the cluster's links, workloads, balancers, health servers and settings to files
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad export fleet\n\n\
                        The files contain only the names of secrets and of Compose files, not their contents. The \
                        file needs.txt lists what else a new cluster needs. If the directory already contains \
                        files, the command asks before changing them, updates only the keys that differ, and never \
                        deletes a file.")]
pub struct Command {
    /// The output directory, which is created if it does not exist
    directory: PathBuf,
    /// Do not ask before changing files that differ from the cluster
    #[arg(long)]
    yes: bool,
}

/// The files to write.
struct Export<'a> {
    directory: &'a Path,
    files: &'a Files,
    /// Files that do not exist yet or are entirely generated.
    new: Vec<(PathBuf, String)>,
    /// Existing files, which the operator may have edited.
    changed: Vec<(PathBuf, String)>,
    unchanged: u64,
    /// The nodes that the files refer to.
    nodes: BTreeSet<String>,
    warnings: Vec<String>,
}

impl Command {
    /// Runs the command.
    ///
    /// # Errors
    /// Fails if no control node is reachable, the directory has invalid files, or a file cannot be written.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let directory = &self.directory;
        let files = if directory.exists() { Files::read(directory)? } else { Files::default() };
        let cluster = Cluster::read(&context.client()?)?;
        let warnings = cluster.stale_warning.iter().chain(&files.warnings).cloned().collect();
        let new = Vec::new();
        let changed = Vec::new();
        let nodes = BTreeSet::new();
        let mut export = Export { directory, files: &files, new, changed, unchanged: 0, nodes, warnings };
        let needs = export.gather(context, &cluster)?;
        let paths = |all: &[(PathBuf, String)]| -> Vec<String> {
            all.iter().map(|(path, _)| printable(&path.to_string_lossy()).into_owned()).collect()
        };
        let new = paths(&export.new);
        let changed = paths(&export.changed);
        if !changed.is_empty() {
            let what = format!("values that differ from the cluster will be overwritten in {}", some(&changed));
            let path = quoted_path(directory);
            let hint = format!(
                "To see the differences: postroad plan {path}. To overwrite the files with the cluster's values, add \
                 --yes"
            );
            confirm(self.yes, &what).map_err(|failure| failure.hint(hint).details(json!({ "files": changed })))?;
        }
        for (path, text) in export.new.iter().chain(&export.changed) {
            store(path, text).map_err(|error| {
                Failure::failed("FILE_UNWRITABLE", format!("could not write {}: {error}", path.display()))
                    .hint("Fix the problem and run this command again")
            })?;
        }
        let mut lines: Vec<String> = new.iter().map(|path| format!("wrote {path}")).collect();
        lines.extend(changed.iter().map(|path| format!("changed {path}")));
        lines.extend((export.unchanged > 0).then(|| format!("{} unchanged", plural(export.unchanged, "file"))));
        lines.push(format!("{} now contains the configuration of {}", directory.display(), cluster.name));
        let needed = needs.text();
        lines.extend((!needed.is_empty()).then(|| format!("\nTo apply it to a new cluster, you also need:\n{needed}")));
        let data = json!({ "cluster": cluster.name, "written": new, "changed": changed, "needs": needs.json() });
        Ok(Output::new(data, lines.join("\n")).warn(export.warnings))
    }
}

/// Replaces a file atomically, preserving symbolic links and permissions.
fn store(path: &Path, text: &str) -> io::Result<()> {
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let unfinished = path.with_file_name(format!(".{}.new", path.file_name().unwrap_or_default().display()));
    fs::write(&unfinished, text)?;
    if let Ok(metadata) = fs::metadata(&path) {
        fs::set_permissions(&unfinished, metadata.permissions())?;
    }
    fs::rename(unfinished, path)
}

impl Export<'_> {
    fn gather(&mut self, context: &Context, cluster: &Cluster) -> Result<Prerequisites, Failure> {
        let current = &cluster.configuration;
        let files = self.files;
        self.settings(current)?;
        for (name, link) in &current.links {
            let old = files.links.get(name).map(|(_, link)| forms::link_entries(link));
            self.resource(Kind::Link, name, LINK.schema, old, &forms::link_entries(link))?;
        }
        for (name, balancer) in &current.balancers {
            let old = files.balancers.get(name).map(|(_, balancer)| forms::balancer_entries(balancer));
            self.resource(Kind::Balancer, name, BALANCER.schema, old, &forms::balancer_entries(balancer))?;
        }
        for (name, server) in &current.servers {
            let old = files.servers.get(name).map(|(_, server)| forms::server_entries(server));
            self.resource(Kind::Server, name, SERVER.schema, old, &forms::server_entries(&server.spec))?;
        }
        let mut projects = BTreeMap::new();
        for (name, workload) in &current.workloads {
            projects.extend(self.workload(context, workload)?.map(|project| (name, project)));
        }
        match (&current.media, &files.media) {
            (Some(new), Some((_, old))) if new == old => self.unchanged += 1,
            (Some(new), Some((path, _))) => self.changed.push((path.clone(), table::write(new))),
            (Some(new), None) => self.new.push((self.directory.join(MEDIA_FILE), table::write(new))),
            (None, _) => {}
        }
        for (kind, name, source) in
            files.resources().filter(|resource| current.resources().all(|known| known != (resource.0, resource.1)))
        {
            let title = kind.title(name.as_str());
            let path = source.path.display();
            self.warnings.push(
                printable(&format!("{title} does not exist in the cluster. Delete {path}, or apply will add it"))
                    .into(),
            );
        }
        let needs = Prerequisites::collect(cluster, std::mem::take(&mut self.nodes), &projects);
        let path = self.directory.join(needs::FILE);
        let text = format!("{}\n{}", needs::FIRST_LINE, needs.text());
        match fs::read(&path).map(|old| String::from_utf8_lossy(&old).replace(['\r', '\u{feff}'], "")) {
            Ok(old) if old == text => self.unchanged += 1,
            Ok(old) if !old.starts_with(needs::FIRST_LINE) => self.changed.push((path, text)),
            _ => self.new.push((path, text)),
        }
        Ok(needs)
    }

    fn settings(&mut self, current: &Configuration) -> Result<(), Failure> {
        let source = self.files.cluster.as_ref();
        // The API does not return the root certificate, so leave its key unchanged.
        let flag_value =
            source.iter().flat_map(|source| &source.values).filter(|flag_value| flag_value.flag != "acme-ca");
        let old: Vec<Argument> =
            flag_value.map(|flag_value| Argument::new(flag_value.flag, &flag_value.value)).collect();
        let mut new = Vec::new();
        if let Some(directory) = &current.acme {
            new.extend([Argument::new("acme", directory), Argument::new("acme-agree-terms", "")]);
        }
        let adopted = current.workloads.values().filter(|workload| needs::is_adopted_container(&workload.spec));
        new.extend(adopted.map(|workload| Argument::new("adopted", workload.name.as_str())));
        // Keep the mark on a workload that has a file but has not been adopted yet.
        let waits = |name: &str| {
            name.parse()
                .is_ok_and(|name| self.files.workloads.contains_key(&name) && !current.workloads.contains_key(&name))
        };
        new.extend(old.iter().filter(|argument| argument.flag == "adopted" && waits(argument.text())).cloned());
        for (name, setting) in &current.settings {
            let keys = old
                .iter()
                .filter(|argument| argument.flag == "settings")
                .filter_map(|argument| argument.text().split('=').next());
            let written = keys.into_iter().find(|key| shown_name(key) == name);
            if written.is_some() || setting.value != setting.default {
                new.push(Argument::new("settings", &format!("{}={}", written.unwrap_or(name), setting.value)));
            }
        }
        let old = forms::entries(&CLUSTER, &old);
        let new = forms::entries(&CLUSTER, &new);
        if let Some(source) = source {
            return self.edit(source, CLUSTER.schema, &old, &new).map(drop);
        }
        let main = new.first().map_or("settings", |entry| entry.section);
        let is_section_missing = main != "settings" && new.iter().all(|entry| entry.section == main);
        let empty = if is_section_missing { "\n[settings]\n" } else { "" };
        let heading = "# The settings that differ from their defaults. See them all: postroad setting list\n";
        let text = [heading, &write::text(main, None, &new), empty].concat();
        self.new.push((self.directory.join(CLUSTER_FILE), text));
        Ok(())
    }

    /// Exports a workload. Returns its Compose project, if it has one.
    fn workload(&mut self, context: &Context, workload: &Workload) -> Result<Option<Project>, Failure> {
        let name = &workload.name;
        let source = self.files.workloads.get(name).map(|(source, _)| source);
        let mut old = source.map(|source| declared::arguments(context, source, workload)).transpose()?;
        let mut new = declared::portable_arguments(workload);
        let folder = source.and_then(|source| source.path.parent()).unwrap_or(self.directory);
        let relative =
            |path: &str| Path::new(path).strip_prefix(folder).unwrap_or(Path::new(path)).display().to_string();
        let listed = |flag: &'static str| -> Vec<String> {
            source.iter().flat_map(|source| source.all(flag)).map(|flag_value| relative(&flag_value.value)).collect()
        };
        let mut files = listed("compose");
        let listed_variables = listed("variables");
        let required = source.iter().flat_map(|source| source.all("require-variables"));
        let mut required: BTreeSet<String> = required.map(|flag_value| flag_value.value.clone()).collect();
        if let Some(old) = &mut old {
            old.extend(required.iter().map(|name| Argument::new("require-variables", name)));
            old.extend(files.iter().map(|file| Argument::new("compose", file)));
            old.extend(listed_variables.iter().map(|file| Argument::new("variables", file)));
        }
        let mut project = None;
        if workload.spec.kind() == Some(ContainerKind::Compose) {
            let origin = update::origin(&context.client()?, workload)?;
            if files.is_empty() {
                files = compose_files(name, &origin.files);
            }
            new.extend(files.iter().map(|file| Argument::new("compose", file)));
            let variables = match &origin.variables {
                Some(recorded) => variables_files(folder, &files[0], &recorded.files, listed_variables),
                None => listed_variables,
            };
            new.extend(variables.iter().map(|file| Argument::new("variables", file)));
            if let Some(recorded) = &origin.variables {
                required = recorded.names.union(&recorded.env_files).cloned().collect();
                // The key cannot express such a file name.
                required.retain(|name| !name.contains([' ', ',']));
            }
            new.extend(required.iter().map(|name| Argument::new("require-variables", name)));
            project = Some(Project { files, variables, origin });
        }
        let old = old.map(|old| forms::entries(&FORM, &old));
        let new = forms::entries(&FORM, &new);
        self.resource(Kind::Workload, name, FORM.schema, old, &new)?;
        Ok(project)
    }

    /// Exports a resource. `old` holds the entries of its existing file, if any.
    fn resource(
        &mut self,
        kind: Kind,
        name: &Name,
        schema: &Schema,
        old: Option<Vec<Entry>>,
        new: &[Entry],
    ) -> Result<(), Failure> {
        let (path, text) = if let Some((source, old)) = self.files.source(kind, name.as_str()).zip(old) {
            (source.path.clone(), self.edit(source, schema, &old, new)?)
        } else {
            let folder = self.directory.join(kind.folder());
            // A file with that name may already describe another resource.
            let mut paths = (1..=u32::MAX)
                .map(|number| if number == 1 { format!("{name}.toml") } else { format!("{name}.{number}.toml") });
            let path =
                folder.join(paths.find(|file| folder.join(file).symlink_metadata().is_err()).unwrap_or_default());
            let text = write::text(kind.as_str(), Some(name), new);
            self.new.push((path.clone(), text.clone()));
            (path, text)
        };
        // Parse the result, because the API accepts some values that flags and files do not.
        let mut read = Files::default();
        for error in read.add_resource(kind, &path, &text).err().unwrap_or_default() {
            self.warnings.push(format!("apply will fail until you fix this: {error}"));
        }
        self.nodes.extend(
            read.sources()
                .flat_map(|source| &source.values)
                .filter_map(|flag_value| flag_value.node().map(str::to_owned)),
        );
        Ok(())
    }

    /// Updates the keys that differ, and returns the file's new text.
    fn edit(&mut self, source: &Source, schema: &Schema, old: &[Entry], new: &[Entry]) -> Result<String, Failure> {
        if old == new {
            self.unchanged += 1;
            return Ok(source.text.clone());
        }
        let text = write::edited(schema, &source.text, old, new).ok_or_else(|| {
            Failure::failed("FILE_UNWRITABLE", format!("could not update the keys in {}", source.path.display()))
                .hint("Move the file away and run this command again")
        })?;
        let uses_crlf = fs::read(&source.path).is_ok_and(|bytes| bytes.contains(&b'\r'));
        self.changed.push((source.path.clone(), if uses_crlf { text.replace('\n', "\r\n") } else { text.clone() }));
        Ok(text)
    }
}

/// Returns the expected paths of a project's files. The cluster stores only their names, so they go in a folder named
/// after the workload, which Compose uses as the project name.
fn compose_files(workload: &Name, names: &[String]) -> Vec<String> {
    if names.is_empty() {
        return vec![format!("{workload}/compose.yaml")];
    }
    let path = |(index, name): (usize, &String)| {
        let folder = if names[..index].contains(name) { format!("{}/", index + 1) } else { String::new() };
        format!("{workload}/{folder}{}", name.replace('/', "_"))
    };
    names.iter().enumerate().map(path).collect()
}

/// Returns the `variables` key of a workload file in `folder`. The `recorded` names are relative to the directory of the
/// first Compose file. The paths that the file has `listed` are kept if they refer to the same files.
fn variables_files(folder: &Path, compose: &str, recorded: &[String], listed: Vec<String>) -> Vec<String> {
    let in_project = |name: &str| Path::new(compose).with_file_name(name).display().to_string();
    let paths: Vec<String> = recorded.iter().map(String::as_str).map(in_project).collect();
    let resolve = |paths: &[String]| -> Vec<PathBuf> {
        let joined = paths.iter().map(|path| folder.join(path));
        joined.map(|path| fs::canonicalize(&path).unwrap_or(path)).collect()
    };
    let in_use = if paths.is_empty() { resolve(&[in_project(".env")]) } else { resolve(&paths) };
    if resolve(&listed) == in_use { listed } else { paths }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_key_is_relative_to_the_workload_file_and_keeps_its_spelling() {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        for (recorded, listed, expected) in [
            ("", "", ""),
            (".env.staging", "", "shop/.env.staging"),
            (".env env/staging", "", "shop/.env shop/env/staging"),
            ("/etc/shop.env", "", "/etc/shop.env"),
            (".env.staging", "./shop/.env.staging", "./shop/.env.staging"),
            (".env.staging", "shop/.env.test", "shop/.env.staging"),
            ("", "shop/.env", "shop/.env"),
            ("", "shop/.env.staging", ""),
        ] {
            let found = variables_files(Path::new("fleet"), "shop/compose.yaml", &words(recorded), words(listed));
            assert_eq!(found.join(" "), expected, "{recorded} and {listed}");
        }
    }
}
