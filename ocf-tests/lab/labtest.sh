#!/bin/bash
# Runs commands in `lab` and `vmlab`, and waits for events. Sourced by the shell tests.

# Several files of one test may source this, and must not reset its settings.
[[ ! -v labtest_directory ]] || return 0
labtest_directory=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
vmlab=$labtest_directory/../vmlab/vmlab

# --- reporting ---

# Seconds since boot. Unlike $SECONDS, this ignores changes of the clock.
now() { cut -d. -f1 /proc/uptime; }
labtest_began=$(now)
# The number of steps so far.
passed=0

# A test may redefine these: what precedes each message, and what is printed after a failure.
context() { :; }
after_failure() { :; }

step() {
    passed=$((passed + 1))
    printf '[%4d s] %s%s\n' "$(($(now) - labtest_began))" "$(context)" "$*"
}

fail() {
    echo "FAILED: $(context)$*" >&2
    after_failure
    exit 1
}

# same WHAT VALUE EXPECTED
same() { [[ $2 == "$3" ]] || fail "$1: '$2' is not '$3'"; }
# like WHAT VALUE PATTERN
like() { [[ $2 =~ $3 ]] || fail "$1: '$2' is not like '$3'"; }

# await SECONDS WHAT COMMAND...: waits until a command succeeds on this machine.
await() {
    local deadline=$(($(now) + $1))
    until "${@:3}"; do
        (($(now) < deadline)) || fail "timed out after $1 s waiting for: $2"
        sleep 0.2
    done
}

# --- the lab $LAB_NAME ---

lab() { "$labtest_directory/lab" "$@"; }

# on_node NODE COMMAND...
on_node() { lab exec "$1" -- "${@:2}"; }

# --- the virtual machines in $VMLAB_STATE ---

# create_vm_state NAME: selects a new set of machines. The caller removes them, and $VMLAB_STATE.
create_vm_state() {
    export VMLAB_CACHE=${VMLAB_CACHE:-/var/tmp/palisade-vmlab}
    VMLAB_STATE=$(mktemp -d "${TMPDIR:-/tmp}/palisade-$1.XXXXXX")
    export VMLAB_STATE
}

# on_vm SECONDS VM SCRIPT
on_vm() { "$vmlab" exec -t "$1" "$2" -- sh -c "$3"; }

# sh_on VM SCRIPT: stops at the first error. Programs that the test has put in /root/bin take precedence.
sh_on() { on_vm 300 "$1" "PATH=/root/bin:\$PATH; set -eu; $2"; }

# other VM: its peer.
other() { if [[ $1 == vm1 ]]; then echo vm2; else echo vm1; fi; }

# await_vm SECONDS VM CONDITION: the loop runs in the machine, which saves starting a job for each probe.
await_vm() {
    local output
    output=$(on_vm "$1" "$2" "until $3; do sleep 0.3; done" 2>&1) ||
        fail "timed out after $1 s waiting on $2 for: $3"$'\n'"$(tail -n 10 <<<"$output")"
}

# await_output SECONDS VM SCRIPT PATTERN: waits until the whole output, joined into one line, matches.
await_output() {
    local deadline=$(($(now) + $1)) output=
    while (($(now) < deadline)); do
        output=$(sh_on "$2" "$3" 2>&1 | tr '\n' ' ' | sed 's/ *$//') || true
        [[ $output =~ ^$4$ ]] && return 0
        sleep 0.2
    done
    fail "timed out after $1 s on $2: '$3' prints '$output', not '$4'"
}
