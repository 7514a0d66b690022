# shellcheck shell=sh
# Functions that the scripts in this directory share. They act on the Helm release $release in $namespace.
# shellcheck disable=SC2154

fail() {
    echo "$(basename "$0"): $*" >&2
    exit 1
}

usage() {
    echo "usage: $0 $*" >&2
    exit 2
}

kube() {
    kubectl --namespace "$namespace" "$@"
}

# Prints a JSONPath expression over the nodes' StatefulSet.
nodes() {
    kube get statefulset "$release-node" --output "jsonpath=$1"
}

# Runs `arqon health` in a node's pod: health POD FLAGS...
health() {
    health_pod=$1
    shift
    kube exec "$health_pod" --container node -- arqon health --config /etc/arqonbus/config.toml "$@"
}

# Prints the cluster's status as JSON. It succeeds without a quorum too, because a deployment may be the repair.
cluster_status() {
    document=$(arqon cluster status --json) || [ -n "$document" ] || return
    printf '%s\n' "$document"
}

# Runs a command until it succeeds, and leaves its output in $output. After TIMEOUT seconds, fails with that output.
wait_for() {
    deadline=$(($(date +%s) + ${TIMEOUT:-900}))
    reported=
    until output=$("$@" 2>&1); do
        [ "$(date +%s)" -lt "$deadline" ] || fail "gave up after ${TIMEOUT:-900} s: $output"
        [ "$output" = "$reported" ] || echo "waiting: $output" >&2
        reported=$output
        sleep 1
    done
}

# Selects the release of an environment directory such as production/.
use_environment() {
    [ -f "$1/values.yaml" ] || fail "$1/values.yaml does not exist; name an environment directory, such as staging"
    release=${RELEASE:-arqonbus}
    namespace=${NAMESPACE:-arqonbus-$(basename "$(cd "$1" && pwd)")}
}

# Runs a Helm command with the chart and the values of an environment directory: with_values DIRECTORY COMMAND...
with_values() {
    values_directory=$1
    shift
    for values_file in "$values_directory"/operators/*.yaml "$values_directory"/operators/*.yml; do
        [ ! -f "$values_file" ] || set -- "$@" --values "$values_file"
    done
    helm "$@" "$release" "$(dirname "$0")/../helm" --namespace "$namespace" --values "$values_directory/values.yaml"
}

# Prints TYPE@VERSION for each operator in the manifests on standard input.
operator_versions() {
    sed -n 's|^ *arqonbus/version: "\(.*\)"$|\1|p'
}

# Releases APP@VERSION with the environment's release file, if it has one: release_app DIRECTORY APP@VERSION
release_app() {
    app_file=$1/apps/${2%%@*}.toml
    [ -f "$app_file" ] || app_file=
    arqon app release "$2" ${app_file:+--file "$app_file"}
}

a_node_is_ready() {
    ready_count=$(nodes '{.status.readyReplicas}') || return
    [ "${ready_count:-0}" -gt 0 ] || { echo "no node is ready; see kubectl --namespace $namespace get pods" && false; }
}

require_token() {
    [ -n "${ARQON_TOKEN:-}${ARQON_TOKEN_FILE:-}" ] || fail "set ARQON_TOKEN or ARQON_TOKEN_FILE to an administrator's token"
}

# Points `arqon` at the release, unless ARQON_SERVER and ARQON_CA are set. Its names resolve only inside Kubernetes.
connect() {
    require_token
    domain=$(nodes '{.metadata.annotations.arqonbus/domain}')
    wait_for a_node_is_ready
    export ARQON_SERVER="${ARQON_SERVER:-$release-node.$domain:7700}"
    if [ -z "${ARQON_CA:-}" ]; then
        ARQON_CA=$(mktemp)
        export ARQON_CA
        trap 'rm -f "$ARQON_CA"' EXIT
        kube get secret "$(nodes '{.metadata.annotations.arqonbus/tls-secret}')" \
            --output 'go-template={{index .data "ca.crt" | base64decode}}' >"$ARQON_CA"
    fi
    # A Service routes to a pod a moment after it becomes ready.
    wait_for cluster_status
}
