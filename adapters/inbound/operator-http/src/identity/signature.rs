//! Signatures of tokens, checked with ring.
//!
//! The JWT library verifies only through a process-wide provider, which belongs to the program that
//! embeds this crate.
//!
//! Invariant: this module only verifies, and supports no symmetric algorithm.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyAlgorithm};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, Header};
use ring::signature as ring;

/// The algorithms allowed for a key. A token's header cannot add to them.
pub(super) fn algorithms(key: &Jwk) -> Vec<Algorithm> {
    let mut allowed = match &key.algorithm {
        AlgorithmParameters::RSA(_) => vec![Algorithm::RS256, Algorithm::PS256],
        AlgorithmParameters::EllipticCurve(curve) if curve.curve == EllipticCurve::P256 => {
            vec![Algorithm::ES256]
        }
        AlgorithmParameters::OctetKeyPair(pair) if pair.curve == EllipticCurve::Ed25519 => {
            vec![Algorithm::EdDSA]
        }
        _ => Vec::new(),
    };
    if let Some(named) = key.common.key_algorithm {
        allowed.retain(|algorithm| KeyAlgorithm::from(*algorithm) == named);
    }
    allowed
}

/// Whether the header requires no extension (RFC 7515, section 4.1.11), apart from the default
/// encoding of the payload.
pub(super) fn is_supported(header: &Header) -> bool {
    match (header.extras.get::<bool>("b64"), &header.crit) {
        (Ok(None | Some(true)), None) => true,
        (Ok(Some(true)), Some(critical)) => *critical == ["b64"],
        _ => false,
    }
}

/// Whether the key allows the algorithm, and has signed the token with it.
pub(super) fn verify(token: &str, algorithm: Algorithm, key: &Jwk) -> bool {
    let (message, signature) = token.rsplit_once('.').unwrap_or_default();
    let (Ok(signature), Ok(decoded)) =
        (URL_SAFE_NO_PAD.decode(signature), DecodingKey::from_jwk(key))
    else {
        return false;
    };

    let message = message.as_bytes();
    let checked = match (algorithm, decoded.kind()) {
        _ if !algorithms(key).contains(&algorithm) => return false,
        (Algorithm::RS256, DecodingKeyKind::RsaModulusExponent { n, e }) => {
            ring::RsaPublicKeyComponents { n, e }.verify(
                &ring::RSA_PKCS1_2048_8192_SHA256,
                message,
                &signature,
            )
        }
        (Algorithm::PS256, DecodingKeyKind::RsaModulusExponent { n, e }) => {
            ring::RsaPublicKeyComponents { n, e }.verify(
                &ring::RSA_PSS_2048_8192_SHA256,
                message,
                &signature,
            )
        }
        (Algorithm::ES256, DecodingKeyKind::SecretOrDer(point)) => {
            ring::UnparsedPublicKey::new(&ring::ECDSA_P256_SHA256_FIXED, point)
                .verify(message, &signature)
        }
        (Algorithm::EdDSA, DecodingKeyKind::SecretOrDer(key)) => {
            ring::UnparsedPublicKey::new(&ring::ED25519, key).verify(message, &signature)
        }
        _ => return false,
    };
    checked.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 7515, appendix A.2.
    const KEY: &str = r#"{"kty":"RSA","n":"ofgWCuLjybRlzo0tZWJjNiuSfb4p4fAkd_wWJcyQoTbji9k0l8W26mPddxHmfHQp-Vaw-4qPCJrcS2mJPMEzP1Pt0Bm4d4QlL-yRT-SFd2lZS-pCgNMsD1W_YpRPEwOWvG6b32690r2jZ47soMZo9wGzjb_7OMg0LOL-bSf63kpaSHSXndS5z5rexMdbBYUsLA9e-KXBdQOS-UTo7WTBEMa2R2CapHg665xsmtdVMTBQY4uDZlxvb3qCo5ZwKh9kG4LT6_I5IhlJH7aGhyxXFvUK-DWNmoudF8NAco9_h9iaGNj8q2ethFkMLs91kzk2PAcDTW9gb54h4FRWyuXpoQ","e":"AQAB"}"#;
    const MESSAGE: &str = "eyJhbGciOiJSUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ";
    const SIGNATURE: &str = "cC4hiUPoj9Eetdgtv3hF80EGrhuB__dzERat0XF9g2VtQgr9PJbu3XOiZj5RZmh7AAuHIm4Bh-0Qc_lF5YKt_O8W2Fp5jujGbds9uJdbF9CUAr7t1dnZcAcQjbKBYNX4BAynRFdiuB--f_nZLgrnbyTyWzO75vRK5h6xBArLIARNPvkSjtQBMHlb1L07Qe7K0GarZRmB_eSN9383LcOLn6_dO--xi12jzDwusC-eOkHWEsqtFZESc6BfI7noOPqvhJ1phCnvWh6IeYI2w9QOYEUipUTI8np6LbgGY9Fs98rqVt5AXLIhWkWywlVmtVrBp0igcN_IoypGlUPQGe77Rw";

    #[test]
    fn verifies_the_rfc_example_only_with_its_algorithm() {
        let key: Jwk = serde_json::from_str(KEY).expect("a key");
        assert_eq!(algorithms(&key), [Algorithm::RS256, Algorithm::PS256]);
        let verifies =
            |message: &str, algorithm| verify(&format!("{message}.{SIGNATURE}"), algorithm, &key);
        assert!(verifies(MESSAGE, Algorithm::RS256));
        assert!(!verifies(&MESSAGE[1..], Algorithm::RS256));
        for other in [Algorithm::PS256, Algorithm::HS256, Algorithm::ES256] {
            assert!(!verifies(MESSAGE, other), "{other:?}");
        }
    }

    #[test]
    fn symmetric_and_unsupported_keys_allow_no_algorithm() {
        for key in [
            r#"{"kty":"oct","k":"c2VjcmV0","alg":"HS256"}"#,
            r#"{"kty":"EC","crv":"P-256","x":"AA","y":"AA","alg":"ES384"}"#,
            r#"{"kty":"unheard-of"}"#,
        ] {
            let key: Jwk = serde_json::from_str(key).expect("a key");
            assert_eq!(algorithms(&key), [], "{key:?}");
        }
    }
}
