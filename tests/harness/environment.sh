# shellcheck shell=bash
# Sourced by the scripts of the tests. Exports the variables that src/test_support/environment.rs describes.

# shellcheck disable=SC2046 # one argument for each line
export $(<"$(dirname "${BASH_SOURCE[0]}")/metadata.env")
export GOMAXPROCS=${GRAVEN_TEST_CORES-8}
[ "$GOMAXPROCS" != machine ] || GOMAXPROCS=$(nproc)
[[ $GOMAXPROCS =~ ^[1-9][0-9]*$ ]] || { echo "GRAVEN_TEST_CORES must be a positive number or machine" >&2; exit 2; }
