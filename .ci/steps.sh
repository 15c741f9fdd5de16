# Functions that run the steps of a CI script. After a failure, the last line of output is `ci: FAILED at STEP`.
scratch=$(mktemp -d)
step="setup"
started=$SECONDS
declare -A job_of=()

run() {
    step="$*"
    echo "== $step (at $((SECONDS - started)) s)"
    "$@"
}

# Run a command beside the following steps. `join NAME` waits for it and prints its output.
start() {
    "${@:2}" >"$scratch/$1.log" 2>&1 &
    job_of[$1]=$!
}

join() {
    local status=0
    wait "${job_of[$1]}" || status=$?
    unset "job_of[$1]"
    cat "$scratch/$1.log"
    return "$status"
}

finish() {
    local status=$? name
    for name in "${!job_of[@]}"; do
        echo "== background step $name"
        join "$name" || echo "background step $name failed with status $?"
    done
    rm -rf "$scratch"
    [ "$status" -eq 0 ] || echo "ci: FAILED at $step"
    exit "$status"
}
trap finish EXIT
