#!/usr/bin/env bash
# Tries the same certificates, TLS versions and cipher suites against etcd and Graven. Both must accept and reject the
# same connections.
#
# usage: tests/compat/tls.sh ETCD GRAVEN        (needs openssl and curl)
set -euo pipefail
source "$(dirname "$0")/../harness/environment.sh"

dir=$(mktemp -d)
pids=()
finish() {
	[ ${#pids[@]} -eq 0 ] || kill "${pids[@]}" 2>/dev/null || true
	wait 2>/dev/null || true
	rm -rf "$dir"
}
trap finish EXIT
cd "$dir"

key=(-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes)
make_ca() { # NAME
	openssl req -x509 "${key[@]}" -keyout "$1.key" -out "$1.pem" -subj "/CN=$1" -days 30 2>/dev/null
}
certificate() { # NAME CA USAGE SERIAL DAYS [HOSTS]
	openssl req "${key[@]}" -keyout "$1.key" -out "$1.csr" -subj "/CN=$1" 2>/dev/null
	printf 'subjectAltName=%s\nextendedKeyUsage=%s\n' "${6:-DNS:$1.example,DNS:localhost,IP:127.0.0.1}" "$3" >"$1.ext"
	openssl x509 -req -in "$1.csr" -CA "$2.pem" -CAkey "$2.key" -set_serial "$4" -days "$5" -extfile "$1.ext" \
		-out "$1.pem" 2>/dev/null
}
make_ca ours
make_ca others
certificate server ours serverAuth,clientAuth 1 30
certificate good ours clientAuth 2 30
certificate revoked ours clientAuth 3 30
certificate wrong-usage ours serverAuth 4 30
certificate other-name ours clientAuth 5 30
certificate other-authority others clientAuth 6 30
certificate expired ours clientAuth 7 0
certificate elsewhere ours clientAuth 8 30 IP:192.0.2.1
printf 'R\t%s\t%s\t03\tunknown\t/CN=revoked\n' 400101000000Z 240101000000Z >index
printf '[ca]\ndefault_ca=d\n[d]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=30\ncrlnumber=number\n' >ca.conf
echo 01 >number
openssl ca -config ca.conf -gencrl -cert ours.pem -keyfile ours.key -out crl.pem 2>/dev/null
openssl crl -in crl.pem -outform DER -out crl.der

start() { # PROGRAM FLAGS...: sets $address to the member's address
	local program=$1 log
	shift
	log=$(mktemp -p "$dir")
	"$program" --data-dir "$log.data" --listen-peer-urls http://127.0.0.1:0 --listen-client-urls https://127.0.0.1:0 \
		--advertise-client-urls https://127.0.0.1:1 --cert-file server.pem --key-file server.key "$@" >"$log" 2>&1 &
	pids+=($!)
	for _ in $(seq 2400); do
		address=$(sed -n '/serving client traffic securely/s/.*"address":"\([^"]*\)".*/\1/p' "$log")
		[ -z "$address" ] || return 0
		sleep 0.05
	done
	cat "$log" >&2
	return 1
}

results=()
try_connect() { # WHAT CURL-ARGUMENTS...
	local what=$1 result=refused
	shift
	if curl --silent --max-time 60 --output /dev/null --cacert ours.pem "$@" "https://$address/version"; then
		result=accepted
	fi
	results+=("$what: $result")
}

member() { # PROGRAM
	local name version suite
	results=()
	start "$1" --client-cert-auth --trusted-ca-file ours.pem --client-crl-file crl.der \
		--client-cert-allowed-hostname good.example,revoked.example,wrong-usage.example,expired.example
	try_connect none
	for name in good revoked wrong-usage other-name other-authority expired; do
		try_connect "$name" --cert "$name.pem" --key "$name.key"
	done
	start "$1" --cipher-suites TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305
	for version in 1.2 1.3; do try_connect "TLS $version" "--tlsv$version" --tls-max "$version"; done
	for suite in ECDHE-ECDSA-AES128-GCM-SHA256 ECDHE-ECDSA-AES256-GCM-SHA384 ECDHE-ECDSA-CHACHA20-POLY1305; do
		try_connect "$suite" --tls-max 1.2 --ciphers "$suite"
	done
	try_connect "HTTP/1.1" --http1.1
	start "$1" --tls-min-version TLS1.3
	for version in 1.2 1.3; do try_connect "TLS $version of 1.3 only" "--tlsv$version" --tls-max "$version"; done
	for name in false true; do
		# A connection in TIME_WAIT keeps the kernel from assigning the port to another test.
		address=127.0.0.1:$(python3 -c 'import socket; s = socket.create_server(("127.0.0.1", 0))
c = socket.create_connection(s.getsockname()); s.accept()[0].close(); print(s.getsockname()[1])')
		peers "$1" "$address" "$name"
		try_connect "peer good" --http1.1 --cert good.pem --key good.key
		try_connect "peer from elsewhere, skipping the check: $name" --http1.1 --cert elsewhere.pem --key elsewhere.key
		try_connect "peer without a certificate" --http1.1
	done
	printf '%s\n' "${results[@]}"
}

peers() { # PROGRAM ADDRESS SKIP: starts a member that requires peer certificates at ADDRESS
	local url=https://$2
	start "$1" --listen-peer-urls "$url" --initial-advertise-peer-urls "$url" --initial-cluster "default=$url" \
		--peer-cert-file server.pem --peer-key-file server.key --peer-trusted-ca-file ours.pem --peer-client-cert-auth \
		"--peer-skip-client-san-verification=$3"
	address=$2
}

member "$1" >etcd.txt
member "$2" >graven.txt
cat etcd.txt
# The comparison is meaningless if all connections are accepted or all are rejected.
grep -q 'good: accepted' etcd.txt && grep -q 'revoked: refused' etcd.txt
diff etcd.txt graven.txt
