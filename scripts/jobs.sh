# Settings and functions for running tests, which `scripts/test` and `scripts/test-released` share.
# A job is a line of arguments for `cargo test`.

# Incremental data slows a first build down. Set CARGO_INCREMENTAL=1 while you edit and test repeatedly.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}

# Most tests wait for a server or a timer, so one test per core would leave the machine idle.
cores=$(getconf _NPROCESSORS_ONLN)
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-4}
parallel_jobs=${ZKLOCK_TEST_JOBS:-$((cores > 4 ? cores / 2 + 1 : 3))}

# Builds the tests that the arguments select, and prints the option that selects each executable.
build_executables() {
    local executables
    executables=$(
        cargo test "$@" --no-run --message-format json-render-diagnostics |
            sed -nE 's/.*"kind":\["(test|bin|example)"\],"crate_types":\["bin"\],"name":"([^"]+)".*"test":true\},"features".*/--\1 \2/p'
    )
    [[ -n $executables ]] || { echo "Cargo listed no test executables." >&2 && exit 1; }
    echo "$executables"
}

# Fails unless one of the given logs shows a test that passed. Cargo reports success when a filter matches nothing.
expect_a_test() {
    grep -q '^test result: ok\. [1-9]' "$@" || { echo "No test passed." && return 1; }
}

# Runs the job with the number $1 and the arguments that follow, and then prints its output in one piece.
run_job() {
    local log=$logs/$1.log start=$SECONDS result=passed
    shift
    cargo test --no-fail-fast "$@" >"$log" 2>&1 </dev/null || result=FAILED
    # A filter must match a test, except for the one that looks for MySQL tests in every target.
    [[ $* != *' -- '* || $* == *--ignored* ]] || expect_a_test "$log" >>"$log" || result=FAILED
    echo "<== $result in $((SECONDS - start)) s: cargo test $*" | cut -c-200 >>"$log"
    flock "$logs" cat "$log"
    [[ $result == passed ]]
}

# Each argument is a list of jobs, which run side by side after the previous list has ended. Cargo itself would run one
# executable after another. Fails if any job fails. A failed test is never repeated, because it may show a rare wrong result.
run_jobs() {
    local status=0 start=$SECONDS list number=1
    export -f run_job expect_a_test
    for list in "$@"; do
        nl -v$number -w1 -s' ' <<<"$list" | xargs -L1 -P "$parallel_jobs" bash -c 'run_job "$@"' job || status=1
        number=$((number + $(wc -l <<<"$list")))
    done
    echo
    # A long log is often cut, so the summary repeats the cause of each failure.
    sed -sn '/^failures:$/,/^test result:/p' "$logs"/*.log | grep -A3 -E '^---- |panicked at |^Error: ' || true
    grep -hE '^test .* FAILED$|^<== FAILED' "$logs"/*.log || true
    awk -v seconds=$((SECONDS - start)) '
        /^test result:/ { passed += $4; failed += $6; ignored += $8 }
        END { printf "In total, %d tests passed, %d failed and %d were ignored, in %d s.\n", passed, failed, ignored, seconds }
    ' "$logs"/*.log
    expect_a_test "$logs"/*.log && return $status
}

# The servers create and delete gigabytes of files, which is faster in memory. Containers often have a small /dev/shm.
has_room_in_memory() {
    df -Pk /dev/shm | awk 'NR == 2 { exit $4 < 8e6 }' &&
        awk '/^MemAvailable:/ { exit $2 < 12e6 }' /proc/meminfo &&
        ! grep -q ' /dev/shm .*noexec' /proc/mounts
}
if [[ -z ${TMPDIR:-} && -w /dev/shm ]] && has_room_in_memory; then
    export TMPDIR=/dev/shm
fi

logs=$(mktemp -d)
export logs
trap 'rm -rf "$logs"' EXIT
shopt -s inherit_errexit
