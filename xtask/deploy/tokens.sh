# Signs operator tokens in place of the identity provider in the chart's example values.
# shellcheck shell=bash

base64url() { basenc --base64url --wrap 0 | tr -d =; }

# Writes signing.key, and its public key to jwks.json.
create_signing_key() {
    local modulus
    openssl genrsa -out signing.key 2048
    modulus=$(openssl rsa -in signing.key -noout -modulus | cut -d = -f 2 | basenc --base16 --decode | base64url)
    jq -cn --arg n "$modulus" '{keys: [{kid: "test", kty: "RSA", alg: "RS256", e: "AQAB", n: $n}]}' > jwks.json
}

token() {
    local header claims signature
    header=$(jq -cjn '{alg: "RS256", kid: "test"}' | base64url)
    claims=$(jq -cjn '{iss: "https://login.example.com", aud: "countersign", sub: "ada", roles: ["on-call"],
        exp: (now + 600 | floor)}' | base64url)
    signature=$(printf %s "$header.$claims" | openssl dgst -sha256 -sign signing.key | base64url)
    echo "$header.$claims.$signature"
}
