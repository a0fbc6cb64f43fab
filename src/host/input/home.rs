//! Expands `~` in paths. Normally only a shell does this, and even a shell does not expand it after `--flag=`.

use std::{
    env, io,
    path::{Component, Path, PathBuf},
};

use nix::unistd::{Uid, User};

/// Replaces a leading `~`, `~USER`, `$HOME` or `${HOME}` with the home directory.
///
/// If only the literal path exists, it is returned unchanged, because earlier releases stored a node's keys in a
/// directory named `~`.
///
/// # Errors
/// Fails if the home directory cannot be determined.
pub fn expand_home(path: &Path) -> io::Result<PathBuf> {
    let mut parts = path.components();
    let Some(Component::Normal(first)) = parts.next() else { return Ok(path.to_owned()) };
    let rest = parts.as_path();
    let is_bare = rest.as_os_str().is_empty();
    let home_of = |user: nix::Result<Option<User>>| user.ok().flatten().map(|user| user.dir);
    let home = match first.to_str().unwrap_or_default() {
        "~" | "$HOME" | "${HOME}" => {
            let named = env::var_os("HOME").map(PathBuf::from).filter(|home| home.is_absolute());
            named.or_else(|| home_of(User::from_uid(Uid::effective()))).ok_or("this user has no home directory")
        }
        first => match first.strip_prefix('~').map(|user| home_of(User::from_name(user))) {
            Some(Some(home)) => Ok(home),
            Some(None) if !is_bare => Err("the name after ~ is not a known user; use ~/ for your own home directory"),
            _ => return Ok(path.to_owned()),
        },
    };
    match home.map(|home| if is_bare { home } else { home.join(rest) }) {
        Ok(expanded) if expanded.exists() || !path.exists() => Ok(expanded),
        Err(why) if !path.exists() => Err(io::Error::new(io::ErrorKind::NotFound, why)),
        _ => Ok(path.to_owned()),
    }
}
