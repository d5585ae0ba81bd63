#!/bin/bash
# The functions that the scripts in this directory use. They run on a lab node, where the first failed command fails the test.
set -Eeu
trap 'echo "failed: $BASH_COMMAND (line $LINENO)" >&2' ERR
export OCF_ROOT=/usr/lib/ocf
cd /
mkdir -p /run/resource-agents

# resource TYPE NAME=VALUE...: selects what the other functions act on.
resource() {
    type=$1 parameters=("${@:2}")
}

# expect CODE ACTION [NAME=VALUE...]: runs an action of $provider's agent. The action may also be "probe".
expect() {
    local code=0 began=${EPOCHREALTIME/./} all=("${parameters[@]}" "${@:3}")
    [[ $2 != monitor ]] || all+=(CRM_meta_interval=5000)
    env OCF_RESOURCE_INSTANCE=test OCF_RESKEY_CRM_meta_timeout=60000 "${all[@]/#/OCF_RESKEY_}" \
        "$OCF_ROOT/resource.d/${provider:-palisade}/$type" "${2/probe/monitor}" >/tmp/output 2>&1 || code=$?
    took_ms=$(((${EPOCHREALTIME/./} - began) / 1000))
    echo "${provider:-palisade}:$type ${*:2}: $code in $took_ms ms $(tail -n 1 /tmp/output)"
    ((code == $1))
}

# reason PATTERN: checks the exit reason of the last action.
reason() { grep -q "^ocf-exit-reason:.*$1" /tmp/output; }

# The last action did not wait for its timeout.
was_quick() { ((took_ms < 15000)); }

passes_ocf_tester() {
    local options=() parameter
    for parameter in "${parameters[@]}"; do options+=(-o "$parameter"); done
    ocf-tester -n test "${options[@]}" "$OCF_ROOT/resource.d/palisade/$type"
}

not() { ! "$@"; }

await() {
    local end=$((SECONDS + 60))
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < end)) || { echo "timed out: $*" >&2 && return 1; }
        sleep 0.05
    done
}

is_alive() { grep -qs '^State:.[^Z]' "/proc/$1/status"; }

# sleeper COMMAND...: runs a command that ends by executing its arguments, and sets $pid once it has.
sleeper() {
    "$@" sleep 600 >/dev/null 2>&1 &
    pid=$!
    await grep -x sleep "/proc/$pid/comm"
}

# hang PID: holds the main thread of a process without a stop signal, until $pid is killed. The request is PTRACE_ATTACH.
hang() {
    sleeper python3 -c 'import ctypes, os, sys
assert ctypes.CDLL(None).ptrace(16, int(sys.argv[1]), 0, 0) == 0
os.execvp(sys.argv[2], sys.argv[2:])' "$1"
}
