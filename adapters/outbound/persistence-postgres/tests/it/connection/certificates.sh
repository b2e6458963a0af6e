#!/usr/bin/env bash
# Writes the certificates of the TLS tests to the current directory.
set -euo pipefail

request() {
    openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$1.key" -subj "/CN=$2" "${@:3}"
}

# issue NAME COMMON_NAME ISSUER [EXTENSION]
issue() {
    local extensions=()
    if [ $# = 4 ]; then
        echo "$4" > "$1.ext"
        extensions=(-extfile "$1.ext")
    fi
    request "$1" "$2" | openssl x509 -req -CA "$3.crt" -CAkey "$3.key" -CAcreateserial -out "$1.crt" "${extensions[@]}"
}

request public-ca public-ca -x509 -out public-ca.crt
request private-ca private-ca -x509 -out private-ca.crt
request self-signed localhost -x509 -out self-signed.crt
cat public-ca.crt private-ca.crt > bundle.crt
echo "not a certificate" > garbage.crt

issue public server public-ca subjectAltName=DNS:localhost
issue common-name 127.0.0.1 private-ca
issue instance shop:orders private-ca
issue both shop:orders private-ca subjectAltName=DNS:my_db.test
issue dotted server private-ca 'subjectAltName=DNS:db.test.,DNS:*.psc.test.,DNS:*.'
issue dotted-common-name db.test. private-ca subjectAltName=IP:::1
issue odd '*.db.test' private-ca 'subjectAltName=DNS:a*.db.test,DNS:a.*.test,DNS:*,DNS:127.0.0.1,DNS:*.TEST'
issue client certified private-ca extendedKeyUsage=clientAuth
issue intermediate intermediate private-ca basicConstraints=critical,CA:TRUE
issue chained localhost intermediate 'subjectAltName=DNS:*.db.test,IP:127.0.0.1'
cat intermediate.crt >> chained.crt

touch index
printf '[issuer]\ndatabase = index\ndefault_md = sha256\ndefault_crl_days = 30\n' > ca.cnf
ca=(openssl ca -config ca.cnf -name issuer -cert public-ca.crt -keyfile public-ca.key)
"${ca[@]}" -gencrl -out empty.crl
"${ca[@]}" -revoke public.crt
"${ca[@]}" -gencrl -out revoked.crl
