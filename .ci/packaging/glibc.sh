#!/usr/bin/env bash
# Fails if a binary needs a newer glibc than Ubuntu 22.04 has, or would need one if it were built against a newer glibc.
# src/build.rs prevents that.
#
#   .ci/packaging/glibc.sh PROGRAM [DIRECTORY]    DIRECTORY has libc.so.6 and libm.so.6 of a newer glibc
set -euo pipefail
export LC_ALL=C

program=$1
newer=${2:-}
is_old='^(GLIBC_2\.([0-9]|[12][0-9]|3[0-5])(\.[0-9]+)?|GCC_[34]\.[0-9.]+)$'

# The symbols that the binary imports, as NAME@VERSION.
imports() { readelf --wide --dyn-syms "$program" | awk '$7 == "UND" && $8 != "" { print $8 }'; }

find_needs() {
    readelf --wide --dynamic "$program" | awk '/NEEDED/ && !/\[(libc|libm|libgcc_s|ld-linux-.*)\.so/ { print $NF }'
    readelf --wide --version-info "$program" | old=$is_old awk '$2 == "Name:" && $3 !~ ENVIRON["old"] { print $3 }'
    # A weak symbol that is missing from this glibc is unversioned here, but a newer glibc would give it a version.
    imports | awk '!/@|^(__wrap_|_ITM_|__gmon_start__$)/'
    if [ -n "$newer" ]; then
        # The linker picks a function's default version, marked @@. C code gets the __isoc23_ variant if there is one.
        readelf --wide --dyn-syms "$newer/libc.so.6" "$newer/libm.so.6" | old=$is_old awk '
            NR == FNR { sub(/@.*/, ""); used[$0]; next }
            split($8, part, "@@") == 2 && part[2] !~ ENVIRON["old"] {
                sub(/^__isoc23_/, "", part[1])
                if (part[1] in used) print $8
            }' <(imports | sed 's/^__isoc99_//') -
    fi
}

shopt -s inherit_errexit
needs=$(find_needs)
if [ -n "$needs" ]; then
    printf '%s\n' "$program needs these, or would with a newer glibc, and then does not start on Ubuntu 22.04:" "$needs" >&2
    exit 1
fi
