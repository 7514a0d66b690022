# shellcheck shell=sh
# Shared by examples/lab/run and staging/run, which set `root` to the repository.
target=$(realpath -m "${CARGO_TARGET_DIR:-${root:?}/target}")
export PYTHONDONTWRITEBYTECODE=1

missing() {
    echo "$0: $1" >&2
    exit 1
}
python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null ||
    missing "Python 3.11 or later is missing; install the package python3"

# Builds arqon and the audio operators and sets ARQON_PROGRAM, unless that already names a binary.
build_binaries() { # debug|release AUDIO_DEVICE
    if [ -n "${ARQON_PROGRAM:-}" ]; then
        beside=$(dirname "$(realpath -m "$ARQON_PROGRAM")")
        for binary in "$ARQON_PROGRAM" "$beside/nvm-operator" "$beside/bowlnet-operator"; do
            [ -x "$binary" ] || missing "$binary is missing; unset ARQON_PROGRAM to build it"
        done
        return
    fi
    command -v cargo >/dev/null || missing "cargo is missing; install Rust 1.95 or later"
    command -v cc >/dev/null || missing "a C compiler is missing; install the package build-essential (Fedora: gcc)"
    features=""
    case $2 in *cpal*)
        command -v pkg-config >/dev/null || missing "pkg-config is missing; install the package pkg-config"
        pkg-config --exists alsa || missing "the ALSA headers are missing; install the package libasound2-dev (Fedora: alsa-lib-devel)"
        features=nvm-operator/cpal
        ;;
    esac
    profile=$1
    [ "$1" != debug ] || profile=dev
    cargo build --profile "$profile" --locked --manifest-path "$root/Cargo.toml" --target-dir "$target" \
        -p arqon-cli -p nvm-operator -p bowlnet-operator --features "$features"
    export ARQON_PROGRAM="$target/$1/arqon"
}
