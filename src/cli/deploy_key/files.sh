# shellcheck shell=sh
# Reads or replaces the files of authorized keys of the user who has logged in, for `postroad deploy-key`.
#   read                    prints "NAME VERSION BASE64" for each file that sshd reads by default
#   write NAME VERSION SIZE replaces that version of a file with the input
set -eu
PATH=$PATH:/usr/sbin:/usr/bin:/sbin:/bin
umask 077
# A step that has begun is finished, even if nobody listens any more.
trap '' HUP INT PIPE
new=
trap 'rm -f "$new"' EXIT

fail() { echo "$*" >&2; exit 1; }

# The file behind a name, so that a symbolic link stays one.
resolve() {
    path=$HOME/.ssh/$1
    # Its disk may be unmounted, and bring the key back later.
    if [ -L "$path" ] && [ ! -e "$path" ]; then fail "the symbolic link $path leads nowhere"; fi
    readlink -f "$path" || fail "cannot follow the path $path"
}

version() {
    if [ -f "$1" ]; then
        sum=$(cksum <"$1") || exit
        echo "$sum" | tr ' ' -
    else
        echo none
    fi
}

# The version is taken first, so that a change between the two readings stops the later write.
show() {
    seen=$(version "$2")
    content=
    if [ -f "$2" ]; then content=$(base64 <"$2"); fi
    echo "$1 $seen $(echo "$content" | tr -d '\n')"
}

read_files() {
    # In a directory that cannot be searched, a file would seem to be missing.
    [ -x "$HOME" ] || fail "cannot look into $HOME"
    if [ ! -e "$HOME/.ssh" ] && [ ! -L "$HOME/.ssh" ]; then
        echo "authorized_keys none "
        return
    fi
    [ -x "$HOME/.ssh" ] || fail "cannot look into $HOME/.ssh"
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
        # Under SELinux, sshd reads only what has the label for keys.
        if command -v restorecon >/dev/null; then restorecon "$HOME/.ssh" || true; fi
    fi
    file=$(resolve "$1")
    directory=$(dirname "$file")
    new=$(mktemp "$directory/.postroad.XXXXXX")
    mode=600
    if [ -e "$file" ]; then
        [ -f "$file" ] || fail "$file is not a regular file"
        mode=$(stat -c %a "$file")
        # The copy brings the owner, the access list and the label. Without the right to keep an owner, cp is silent.
        cp -a "$file" "$new"
        [ "$(stat -c %u:%g "$new")" = "$(stat -c %u:%g "$file")" ] || fail "this login cannot keep the owner of $file"
        chmod u+w "$new"
    fi
    cat >"$new"
    # A lost connection looks like the end of the input, so the size tells them apart.
    [ "$(wc -c <"$new")" -eq "$3" ] || fail "the new content arrived incomplete"
    chmod "$mode" "$new"
    sync "$new" 2>/dev/null || sync

    # Two of these commands take turns. Each holds the lock for a moment, and some file systems have no locks.
    exec 9<"$directory"
    flock -w 10 9 2>/dev/null || true
    # Hosts that share a home directory get the same change, and the first one has made it.
    if [ "$(version "$file")" = "$(version "$new")" ]; then return; fi
    [ "$(version "$file")" = "$2" ] || fail "something else has just changed $file"
    mv -f "$new" "$file"
    # A revoked key must not return after a power cut.
    sync "$directory" 2>/dev/null || sync
}

# A login's scripts may have printed half a line.
printf '\npostroad-begins\n'
case $1 in
read) read_files ;;
write) write_file "$2" "$3" "$4" ;;
esac
echo postroad-ends
