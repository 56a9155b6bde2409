#!/usr/bin/env bash
# Reads files written by bbolt with Graven, and the reverse. Both must list the same contents, and bbolt's
# consistency check must pass on the files that Graven writes.
#
# usage: tests/compat/bolt.sh BOLT OURS        (the program of tests/compat/go/bolt, and the example bolt)
set -euo pipefail
source "$(dirname "$0")/../harness/environment.sh"

bolt=$1 ours=$2
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT

compare_listings() { # WHAT
	diff <("$bolt" list "$dir/db") <("$ours" list "$dir/db") >"$dir/difference" ||
		{ echo "$1: DIFFERENCE"; head -n 5 "$dir/difference"; exit 1; }
}
first=${GRAVEN_SEED:-1} count=${GRAVEN_SEEDS:-60}
[[ $first =~ ^(0|[1-9][0-9]*)$ && $count =~ ^[1-9][0-9]*$ ]] || { echo "GRAVEN_SEED or GRAVEN_SEEDS is invalid" >&2; exit 2; }
for ((seed = first; seed < first + count; seed++)); do
	for page_bytes in 1024 4096 16384 65536; do
		rm -f "$dir/db"
		"$bolt" make "$seed" "$page_bytes" "$dir/db"
		compare_listings "bbolt's file of seed $seed with pages of $page_bytes bytes"
	done
	"$ours" write "$seed" "$dir/db"
	"$bolt" check "$dir/db"
	compare_listings "Graven's file of seed $seed"
done
echo "$((5 * count)) files are read alike"
