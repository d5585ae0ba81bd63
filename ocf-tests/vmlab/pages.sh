#!/bin/bash
# Sourced after servers.sh by the tests that run the commands of a page in docs/. The test sets $page and $section, and defines
# the filter `localize`, which replaces sizes and addresses.

docs=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/../../docs
page='' section=''

# block NUMBER: prints that block of commands of $section in $page, counted from 1, for these machines.
block() {
    awk -v section="## $section" -v wanted="$1" '
        /^## / { is_inside = $0 == section }
        /^    # On / { count += is_inside; is_printed = is_inside && count == wanted }
        !/^    / { is_printed = 0 }
        is_printed { print substr($0, 5) }' "$docs/$page" |
        sed 's/alice/vm1/g; s/bob/vm2/g; s/charlie/vm3/g' | localize
}

# follow NUMBER [VM]: runs a block on the machines that it names, or on that one.
follow() {
    local commands vm
    commands=$(block "$1")
    [[ -n $commands ]] || fail "'$section' has no block $1"
    for vm in ${2:-$(head -n 1 <<<"$commands" | grep -o 'vm[0-9]')}; do
        on "$vm" "set -e; $commands" || fail "block $1 of '$section' on $vm"
    done
}
