#!/usr/bin/env bash
# Runs every graven-bench workload against an independent server, then some with a password.
# All requests must succeed and all responses must be correct. Speed is not checked.
#
# usage: load.sh GRAVEN-BENCH ETCDCTL ENDPOINT
set -euo pipefail
source "$(dirname "$0")/../harness/environment.sh"

bench=$1
endpoint=$3

load() { # ARGUMENTS...
	local out
	if ! out=$("$bench" "$@" --endpoints "$endpoint" --total "${total:-1500}" --connections 3 --clients 30 --warm-up 0 2>&1) ||
		! grep -q '^failures: none$' <<<"$out"; then
		printf 'graven-bench %s\n%s\n' "$*" "$out" >&2
		exit 1
	fi
}

load put --keys kubernetes --distribution zipf --value-size 0-2000
load put --value-size 100000 --key-space 10
load range --fill --key-space 300
load range --serializable --key-space 300
load range key- --prefix --limit 50
load range "" --prefix --count-only
load txn-put --operations 8
load txn-mixed --operations 4 --reads 30
load mixed --reads 70
load put --rate 3000
load lease --keep-alives 3 --keys-per-lease 2 --ttl 30
load lease --rate 1000
for isolation in serializable-snapshots serializable repeatable-reads; do
	total=500 load stm --verify --isolation "$isolation" --keys-per-txn 2 --txn-keyspace 50
done
total=500 load stm --isolation read-committed --txn-keyspace 5
total=4 load snapshot --streams 2
watching="--streams 5 --watchers 60 --watched-keys 12"
# shellcheck disable=SC2086
{
	load watch $watching
	load watch $watching --prev-kv --rate 2000 --value-size 16-4000
	load watch $watching --keys kubernetes --distribution zipf --threads 3
	total=300 load watch-latency --rate 1000 --prev-kv
	load watch-get $watching --fill --key-space 300 --serializable
	load watch-get $watching --history 400 --key-space 300
}
load kubernetes --allow-other-keys --prefix /cluster --nodes 30 --pods-per-node 10 --speed 300 --page 40 --compact-every 500ms

ctl() { "$etcdctl" --endpoints "$endpoint" --dial-timeout=60s --command-timeout=60s "$@" >/dev/null; }
etcdctl=$2
ctl user add root:secret
ctl user grant-role root root
ctl auth enable
load put --user root:secret
load range --user root:secret
load watch --user root:secret
total=300 load kubernetes --allow-other-keys --user root:secret --prefix /cluster --nodes 10 --pods-per-node 2 --speed 300
if out=$("$bench" put --user root:wrong --endpoints "$endpoint" 2>&1); then
	echo "a wrong password was not rejected" >&2
	exit 1
fi
grep -q 'check the name and the password' <<<"$out"
ctl --user root:secret auth disable
