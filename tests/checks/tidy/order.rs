//! Checks the layering of files and folders. Finds what each file imports from its own crate, and reports upward
//! imports and import cycles.

use std::collections::{BTreeMap, BTreeSet};

use postroad_test_support::source::{Source, in_word};

use super::{
    Violation,
    rules::{ACTORS, CYCLE_FILES_MAX, DECISIONS, ORDER, Order, REGISTERED},
    violation,
};

/// The parts of a path, such as `relays`, `view`.
type Path<'a> = Vec<&'a str>;

/// A file of a crate.
struct File<'a> {
    source: &'a Source,
    order: &'static Order,
    /// The file's module path, which is empty for `lib.rs`.
    module: Path<'a>,
    tokens: Vec<(usize, &'a str)>,
}

/// All files, and the file of each module.
struct Tree<'a> {
    files: Vec<File<'a>>,
    modules: BTreeMap<(&'static str, Path<'a>), usize>,
}

/// The names that `use` brings into a file. Importing one of them from that file counts as importing its defining file.
type Names<'a> = BTreeMap<&'a str, Path<'a>>;

/// The identifiers, `::` and punctuation of non-test code, each with its line number.
fn tokens(source: &Source) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    for line in source.lines.iter().filter(|line| !line.test) {
        let mut rest = line.code.trim_start();
        while let Some(first) = rest.chars().next() {
            let end = match first {
                _ if in_word(first) => rest.find(|ch| !in_word(ch)).unwrap_or(rest.len()),
                ':' if rest.starts_with("::") => 2,
                _ => first.len_utf8(),
            };
            found.push((line.number, &rest[..end]));
            rest = rest[end..].trim_start();
        }
    }
    found
}

/// Parses the `use` tree or single path at `at`, and adds its paths with the prefix `before`. Returns where it ends.
fn paths<'a>(tokens: &[(usize, &'a str)], mut at: usize, before: &[&'a str], found: &mut Vec<Path<'a>>) -> usize {
    let token = |at: usize| tokens.get(at).map_or("}", |(_, token)| *token);
    let mut path = before.to_vec();
    loop {
        if token(at) == "{" {
            at += 1;
            while token(at) != "}" {
                at = paths(tokens, at, &path, found);
                while !matches!(token(at), "," | "}") {
                    at += 1;
                }
                at += usize::from(token(at) == ",");
            }
            return at + 1;
        }
        if token(at).starts_with(in_word) {
            if token(at) != "self" || path.is_empty() {
                path.push(token(at));
            }
            at += 1;
            if token(at) == "::" {
                at += 1;
                continue;
            }
        }
        found.push(path);
        return at;
    }
}

impl<'a> Tree<'a> {
    fn new(sources: &'a [Source]) -> Self {
        let file = |source: &'a Source| {
            let order = ORDER.iter().find(|order| source.path.starts_with(order.source))?;
            let module = source.path[order.source.len()..].strip_suffix(".rs").filter(|module| *module != "main")?;
            let module = if module == "lib" { Vec::new() } else { module.split('/').collect() };
            let tokens = tokens(source);
            (!tokens.is_empty()).then_some(File { source, order, module, tokens })
        };
        let files: Vec<File<'a>> = sources.iter().filter_map(file).collect();
        let place = |(index, file): (usize, &File<'a>)| ((file.order.source, file.module.clone()), index);
        let modules = files.iter().enumerate().map(place).collect();
        Self { files, modules }
    }

    /// Resolves a path relative to the crate root, or returns `None` for a path in another crate.
    fn resolve_from_root(&self, file: &File<'a>, path: &[&'a str]) -> Option<Path<'a>> {
        let super_count = path.iter().take_while(|part| **part == "super").count();
        let child = || [&file.module[..], &path[..1]].concat();
        match path[0] {
            "crate" => Some(path[1..].to_vec()),
            "self" => Some([&file.module[..], &path[1..]].concat()),
            "super" => {
                Some([&file.module[..file.module.len().saturating_sub(super_count)], &path[super_count..]].concat())
            }
            _ if self.modules.contains_key(&(file.order.source, child())) => Some([&file.module[..], path].concat()),
            _ => None,
        }
    }

    /// The file in which `path` is defined.
    fn find(&self, names: &[Names<'a>], order: &'static Order, path: &[&'a str], hops: usize) -> Option<usize> {
        let known = |end: usize| self.modules.get(&(order.source, path[..end].to_vec())).map(|file| (end, *file));
        let (end, file) = (0..=path.len()).rev().find_map(known)?;
        let imported = path.get(end).and_then(|name| names[file].get(name));
        match imported.filter(|imported| hops > 0 && imported[..] != path[..=end]) {
            Some(imported) => self.find(names, order, &[&imported[..], &path[end + 1..]].concat(), hops - 1),
            None => Some(file),
        }
    }

    /// The files that each file imports, with the line of the first import.
    fn imports(self) -> (Vec<File<'a>>, Vec<BTreeMap<usize, usize>>) {
        let mut names = vec![Names::new(); self.files.len()];
        let mut wanted = Vec::new();
        for (number, file) in self.files.iter().enumerate() {
            let token = |at: usize| file.tokens.get(at).map_or("", |(_, token)| *token);
            let mut at = 0;
            while at < file.tokens.len() {
                let before = if at == 0 { "" } else { token(at - 1) };
                // `pub(in path)` imports nothing.
                let is_visibility = before == "in" && at > 1 && token(at - 2) == "(";
                if token(at + 1) != "::" || !token(at).starts_with(in_word) || before == "::" || is_visibility {
                    at += 1;
                    continue;
                }
                let line = file.tokens[at].0;
                let mut found = Vec::new();
                let exported = before == "use" && at > 1 && matches!(token(at - 2), "pub" | ")");
                at = paths(&file.tokens, at, &[], &mut found).max(at + 1);
                for path in found.iter().filter_map(|path| self.resolve_from_root(file, path)) {
                    let Some(name) = path.last().copied() else { continue };
                    if before == "use" {
                        names[number].insert(name, path.clone());
                    }
                    if REGISTERED.contains(&name) {
                        continue;
                    }
                    // A file does not depend on an item that it only re-exports.
                    if !exported || file.tokens.iter().filter(|(_, token)| *token == name).count() > 1 {
                        wanted.push((number, line, path));
                    }
                }
            }
        }
        let mut imports = vec![BTreeMap::new(); self.files.len()];
        for (number, line, path) in wanted {
            let target = self.find(&names, self.files[number].order, &path, 9).filter(|target| *target != number);
            target.map(|target| imports[number].entry(target).or_insert(line));
        }
        (self.files, imports)
    }
}

/// The layer of a file's folder, and the group of folders in that layer that may import it.
fn layer<'a>(file: &File<'a>) -> Option<(usize, &'a str)> {
    let folder = *file.module.first()?;
    let layers = || file.order.layers.iter().enumerate();
    let group = |layer: &'static str| layer.split(' ').find(|group| group.split('+').any(|name| name == folder));
    let named = layers().find_map(|(index, layer)| Some((index, group(layer)?)));
    named.or_else(|| layers().find_map(|(index, layer)| (*layer == "*").then_some((index, folder))))
}

/// Finds every import of a folder that is not in a lower layer.
fn upwards(files: &[File<'_>], imports: &[BTreeMap<usize, usize>]) -> Vec<Violation> {
    let mut found = Vec::new();
    for (file, targets) in files.iter().zip(imports) {
        let Some(folder) = file.module.first() else { continue };
        let Some(own) = layer(file) else {
            let what = format!("`{folder}` has no place in the order");
            found.push(violation(file.source, 1, what, file.order.why, "name it in ORDER"));
            continue;
        };
        for (target, line) in targets {
            let target = &files[*target];
            if layer(target).is_some_and(|other| other.0 > own.0 || other.0 == own.0 && other.1 != own.1) {
                let what = format!("`{folder}` imports `{}`, which is not below it", target.module.join("::"));
                let instead = "move what both need below them, or hand it over as an argument";
                found.push(violation(file.source, *line, what, file.order.why, instead));
            }
        }
    }
    found
}

/// Whether a crate's folder is in the layer of its capabilities. That is the case unless the order lists it explicitly.
fn is_unnamed(source: &str, folder: &str) -> bool {
    let layers = ORDER.iter().filter(|order| order.source == source).flat_map(|order| order.layers);
    !layers.flat_map(|layer| layer.split([' ', '+'])).any(|name| name == folder)
}

/// Finds every place where the actors of one capability refer to the decision logic of another.
fn foreign_decisions(files: &[File<'_>]) -> Vec<Violation> {
    let (library, decisions) = DECISIONS;
    let exists = |folder: &str| files.iter().any(|file| file.order.source == decisions && file.module == [folder]);
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.order.source == ACTORS) {
        let is_capability = |own: &&&str| is_unnamed(ACTORS, own) && is_unnamed(decisions, own);
        let Some(own) = file.module.first().filter(is_capability) else { continue };
        for (index, (line, _)) in file.tokens.iter().enumerate().filter(|(_, (_, token))| *token == library) {
            let mut named = Vec::new();
            paths(&file.tokens, index, &[], &mut named);
            let folders: BTreeSet<&str> = named.iter().filter_map(|path| path.get(1).copied()).collect();
            for other in
                folders.into_iter().filter(|other| other != own && is_unnamed(decisions, other) && exists(other))
            {
                let what = format!("`{own}` names `{library}::{other}`, which is another capability");
                let instead = "put a trait below both, as `relay_call` and `routed_link` are";
                found.push(violation(file.source, *line, what, file.order.why, instead));
            }
        }
    }
    found
}

/// Every file that `from` imports, directly or transitively.
fn reach(from: usize, imports: &[BTreeMap<usize, usize>]) -> BTreeSet<usize> {
    let mut seen = BTreeSet::new();
    let mut next = vec![from];
    while let Some(file) = next.pop() {
        next.extend(imports[file].keys().filter(|target| seen.insert(**target)));
    }
    seen
}

/// Whether all files are in one folder. The file with the folder's name next to it counts as part of the folder.
fn in_one_folder(files: &[&File<'_>]) -> bool {
    let own = &files[0].module;
    let is_in_folder = |file: &File<'_>, folder: &[&str]| {
        file.module == folder || file.module.split_last().is_some_and(|(_, above)| above == folder)
    };
    (own.len().saturating_sub(1)..=own.len()).any(|end| files.iter().all(|file| is_in_folder(file, &own[..end])))
}

/// Finds every import cycle that is too large or spans several folders.
fn import_cycles(files: &[File<'_>], imports: &[BTreeMap<usize, usize>]) -> Vec<Violation> {
    let reached: Vec<BTreeSet<usize>> = (0..files.len()).map(|file| reach(file, imports)).collect();
    let mut found = Vec::new();
    for (first, others) in reached.iter().enumerate() {
        let cycle: Vec<usize> = others.iter().copied().filter(|other| reached[*other].contains(&first)).collect();
        // Report each cycle once, for its first file.
        if cycle.first() != Some(&first) {
            continue;
        }
        let members: Vec<&File<'_>> = cycle.iter().map(|file| &files[*file]).collect();
        let names: Vec<&str> = members.iter().map(|file| file.source.path.as_str()).collect();
        let (why, what) = if members.len() > CYCLE_FILES_MAX {
            ("nobody can read one without all others", format!("a circle of {} files", members.len()))
        } else if in_one_folder(&members) {
            continue;
        } else {
            ("neither folder can be understood or changed alone", "a circle between folders".to_owned())
        };
        let instead = "move what they share into a file that imports none of them";
        found.push(violation(members[0].source, 1, format!("{what}: {}", names.join(", ")), why, instead));
    }
    found
}

/// All violations of the layering of files and folders.
pub(crate) fn order(sources: &[Source]) -> Vec<Violation> {
    let (files, imports) = Tree::new(sources).imports();
    let mut found = upwards(&files, &imports);
    found.extend(import_cycles(&files, &imports));
    found.extend(foreign_decisions(&files));
    found
}
