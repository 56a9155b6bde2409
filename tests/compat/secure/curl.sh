#!/usr/bin/env bash
# The JSON gateway as a script uses it, with a certificate and a login.
#
# usage: curl.sh HOST:PORT CERTIFICATES        (see serve.py)
#
# The expected responses come from etcd 3.7.1, which passes the same script.
set -euo pipefail

endpoint=$1
pki=$2
checks=0
token=

send() { # CERTIFICATE PATH BODY [CURL-ARGUMENTS...]
	local name=$1 path=$2 body=$3
	shift 3
	curl --silent --show-error --max-time 60 --cacert "$pki/ours.pem" --cert "$pki/$name.pem" --key "$pki/$name.key" \
		${token:+--header "Authorization: $token"} "$@" --data "$body" "https://$endpoint/v3/$path"
}
expect_equal() { # WHAT EXPECTED ACTUAL
	checks=$((checks + 1))
	[ "$2" = "$3" ] && return
	printf 'curl tour: %s\n--- expected\n%s\n--- got\n%s\n' "$1" "$2" "$3" >&2
	exit 1
}
expect_output() { # EXPECTED PATH BODY: ignores the header (ids differ between clusters) and spaces (some versions add them)
	expect_equal "$2 $3" "$1" "$(send nameless "$2" "$3" | tr -d ' ' | sed -E 's/"header":\{[^}]*\},?//g')"
}
expect_error() { # STATUS TEXT PATH BODY
	expect_equal "$3 $4" "$1 $2" "$(send nameless "$3" "$4" --write-out '\n%{http_code}' |
		sed -nE 's/.*"message": ?"([^"]*)".*/\1/; H; ${ x; s/^\n(.*)\n(.*)$/\2 \1/p }')"
}
field() { sed -nE "s/.*\"$1\": ?\"([^\"]*)\".*/\1/p"; } # NAME: prints the last such field of a response
b64() { printf %s "$1" | base64; }
login() { printf '{"name":"%s","password":"%s"}' "$1" "$2"; }

a=$(b64 tour/a)
one=$(b64 one)
two=$(b64 two)
name=$(b64 tour/name)

expect_error 400 "etcdserver: user name is empty" kv/range "{\"key\":\"$a\"}"
expect_error 400 "etcdserver: authentication failed, invalid user ID or password" auth/authenticate "$(login tour wrong)"
root=$(send nameless auth/authenticate "$(login root secret)" | field token)
token=$(send nameless auth/authenticate "$(login tour secret)" | field token)

expect_output '{}' kv/put "{\"key\":\"$a\",\"value\":\"$one\"}"
expect_error 403 "etcdserver: permission denied" kv/put "{\"key\":\"$(b64 other)\",\"value\":\"$one\"}"
expect_error 403 "etcdserver: permission denied" kv/range "{\"key\":\"$a\",\"range_end\":\"$(b64 u)\"}"
expect_output '{"succeeded":true,"responses":[{"response_put":{}},{"response_range":{"kvs":[{"key":"'"$a"'","create_revision":"2","mod_revision":"3","version":"2","value":"'"$two"'"}],"count":"1"}}]}' \
	kv/txn "{\"compare\":[{\"key\":\"$a\",\"target\":\"VALUE\",\"value\":\"$one\"}],\"success\":[{\"request_put\":{\"key\":\"$a\",\"value\":\"$two\"}},{\"request_range\":{\"key\":\"$a\"}}]}"

expect_output '{"ID":"77","TTL":"60"}' lease/grant '{"TTL":60,"ID":77}'
expect_output '{}' kv/put "{\"key\":\"$(b64 tour/leased)\",\"lease\":77}"
expect_output '{"result":{"ID":"77","TTL":"60"}}' lease/keepalive '{"ID":77}'
expect_output '{}' lease/revoke '{"ID":77}'
expect_error 404 "etcdserver: requested lease not found" lease/revoke '{"ID":77}'

lock=$(send nameless lock/lock "{\"name\":\"$name\"}" | field key)
expect_equal "a lock's key" "tour/name/" "$(base64 -d <<<"$lock" | sed -E 's/[0-9a-f]+$//')"
expect_output '{}' lock/unlock "{\"key\":\"$lock\"}"
leader=$(send nameless election/campaign "{\"name\":\"$name\",\"value\":\"$one\"}" | sed -E 's/.*"leader": ?(\{[^}]*\}).*/\1/')
expect_equal "the leader's value" "$one" "$(send nameless election/leader "{\"name\":\"$name\"}" | field value)"
expect_output '{}' election/resign "{\"leader\":$leader}"
expect_error 500 "election: no leader" election/leader "{\"name\":\"$name\"}"

# The script does not wait for this curl, which exits when the server stops.
expect_equal "a watch from the past" "$one $two" "$(sed -nE '/"events"/{s/.*"value": ?"([^"]*)".*"value": ?"([^"]*)".*/\1 \2/p;q}' \
	< <(send nameless watch "{\"create_request\":{\"key\":\"$a\",\"start_revision\":1}}" --no-buffer 2>/dev/null))"

# A password change invalidates existing tokens.
token=$root expect_output '{}' auth/user/changepw '{"name":"tour","password":"other"}'
expect_error 401 "etcdserver: invalid auth token" kv/range "{\"key\":\"$a\"}"
expect_error 400 "etcdserver: authentication failed, invalid user ID or password" auth/authenticate "$(login tour secret)"
token=$(send nameless auth/authenticate "$(login tour other)" | field token)
expect_output '{"kvs":[{"key":"'"$a"'","create_revision":"2","mod_revision":"3","version":"2","value":"'"$two"'"}],"count":"1"}' \
	kv/range "{\"key\":\"$a\"}"
echo "curl tour: $checks checks passed"
