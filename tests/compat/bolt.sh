#!/usr/bin/env bash
# Files that bbolt has written, read by graven-bolt, and the other way round: both must list the same, and bbolt's own
# check must find nothing in what graven-bolt has written.
#
# usage: tests/compat/bolt.sh BOLT OURS        (the program of tests/compat/go/bolt, and the example of graven-bolt)
set -euo pipefail

bolt=$1 ours=$2
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT

same() { # WHAT
	diff <("$bolt" list "$dir/db") <("$ours" list "$dir/db") >"$dir/difference" ||
		{ echo "$1: DIFFERENCE"; head -n 5 "$dir/difference"; exit 1; }
}
for seed in $(seq 60); do
	for page_bytes in 1024 4096 16384 65536; do
		rm -f "$dir/db"
		"$bolt" make "$seed" "$page_bytes" "$dir/db"
		same "bbolt's file of seed $seed with pages of $page_bytes bytes"
	done
	"$ours" write "$seed" "$dir/db"
	"$bolt" check "$dir/db"
	same "graven-bolt's file of seed $seed"
done
echo "300 files are read alike"
