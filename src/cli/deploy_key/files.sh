# shellcheck shell=sh
# Reads or replaces the logged-in user's authorized_keys files, for `postroad deploy-key`.
#   read                    prints "NAME VERSION BASE64" for each file that sshd reads by default
#   write NAME VERSION SIZE replaces that version of a file with the input
#   accounts TEXT           as root, prints "USER:HOME" for each account whose files may contain the text
set -eu
PATH=$PATH:/usr/sbin:/usr/bin:/sbin:/bin
umask 077
# The login's working directory may be inaccessible to another account.
cd /
# Always finish a step once it has started, even if the connection is lost.
trap '' HUP INT PIPE
new=
trap 'rm -f "$new"' EXIT

fail() { echo "$*" >&2; exit 1; }

# Resolves symbolic links, so that a link is preserved and its target is replaced.
resolve() {
    path=$HOME/.ssh/$1
    # The target may be on an unmounted disk, which would bring the key back later.
    if [ -L "$path" ] && [ ! -e "$path" ]; then fail "$path is a broken symbolic link"; fi
    readlink -f "$path" || fail "could not resolve $path"
}

version() {
    if [ -f "$1" ]; then
        sum=$(cksum <"$1") || exit
        echo "$sum" | tr ' ' -
    else
        echo none
    fi
}

# Read the version before the content, so that a change in between makes the later write fail.
show() {
    current=$(version "$2")
    content=
    if [ -f "$2" ]; then content=$(base64 <"$2"); fi
    echo "$1 $current $(echo "$content" | tr -d '\n')"
}

read_files() {
    # Without search permission on the directory, the file would appear to be missing.
    [ -x "$HOME" ] || fail "could not access $HOME"
    if [ ! -e "$HOME/.ssh" ] && [ ! -L "$HOME/.ssh" ]; then
        echo "authorized_keys none "
        return
    fi
    [ -x "$HOME/.ssh" ] || fail "could not access $HOME/.ssh"
    first=$(resolve authorized_keys)
    show authorized_keys "$first"
    if [ -f "$HOME/.ssh/authorized_keys2" ]; then
        second=$(resolve authorized_keys2)
        if [ "$second" != "$first" ]; then show authorized_keys2 "$second"; fi
    fi
}

write_file() {
    if [ ! -d "$HOME/.ssh" ]; then
        mkdir "$HOME/.ssh"
        # Under SELinux, sshd only reads files that have the label for SSH keys.
        if command -v restorecon >/dev/null; then restorecon "$HOME/.ssh" || true; fi
    fi
    file=$(resolve "$1")
    directory=$(dirname "$file")
    new=$(mktemp "$directory/.postroad.XXXXXX")
    mode=600
    if [ -e "$file" ]; then
        [ -f "$file" ] || fail "$file is not a regular file"
        mode=$(stat -c %a "$file")
        # Copying preserves the owner, ACL and label. cp does not report it if it cannot preserve the owner.
        cp -a "$file" "$new"
        [ "$(stat -c %u:%g "$new")" = "$(stat -c %u:%g "$file")" ] ||
            fail "this user cannot preserve the ownership of $file"
        chmod u+w "$new"
    fi
    cat >"$new"
    # A lost connection looks like EOF, so check the size.
    [ "$(wc -c <"$new")" -eq "$3" ] || fail "the upload of the new content is incomplete"
    chmod "$mode" "$new"
    sync "$new" 2>/dev/null || sync

    # Serialize concurrent writes. The lock is best effort: it is held briefly, and some file systems have no locks.
    exec 9<"$directory"
    flock -w 10 9 2>/dev/null || true
    # If hosts share a home directory, another host may already have made the same change.
    if [ "$(version "$file")" = "$(version "$new")" ]; then return; fi
    [ "$(version "$file")" = "$2" ] || fail "$file was modified by another process"
    mv -f "$new" "$file"
    # A revoked key must not come back after a power failure.
    sync "$directory" 2>/dev/null || sync
}

# Root cannot read every home directory on NFS. If in doubt, the account is listed, and reads its own files.
may_contain() {
    for directory in "$1" "$1/.ssh"; do
        if [ -d "$directory" ] && [ ! -x "$directory" ]; then return 0; fi
    done
    for file in "$1/.ssh/authorized_keys" "$1/.ssh/authorized_keys2"; do
        [ -f "$file" ] || continue
        status=0
        grep -qF -e "$2" "$file" 2>/dev/null || status=$?
        [ "$status" = 1 ] || return 0
    done
    return 1
}

list_accounts() {
    accounts=$(getent passwd) || fail "could not list the accounts"
    printf '%s\n' "$accounts" | while IFS=: read -r user _ _ _ _ home _; do
        if may_contain "$home" "$1"; then printf '%s:%s\n' "$user" "$home"; fi
    done
}

# Start with a newline, because a login script may have printed an unterminated line.
printf '\npostroad-begins\n'
case $1 in
read) read_files ;;
write) write_file "$2" "$3" "$4" ;;
accounts) list_accounts "$2" ;;
esac
echo postroad-ends
