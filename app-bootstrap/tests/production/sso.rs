//! Single sign-on in Chromium, against a real OpenID Connect provider.
//! `browser/sso.mjs` has the cases.

use crate::authority::Authority;
use crate::deployment::Deployment;
use rcgen::ExtendedKeyUsagePurpose::ServerAuth;
use std::process::Command;

const SCRIPT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../adapters/inbound/operator-http/browser/test.sh");

#[test]
fn operators_sign_in_through_a_provider_or_a_proxy() {
    let deployment = Deployment::new("sso");
    let ca = Authority::create("SSO CA");
    let (certificate, key) = ca.issue("localhost", ServerAuth);
    deployment.secret("sso.crt", &certificate);
    deployment.secret("sso.key", &key);
    deployment.secret("system-cas", &(ca.pem + &deployment.https.ca));
    deployment.run("contracts publish");

    let status = Command::new(SCRIPT)
        .arg("sso")
        .env("DEPLOYMENT", deployment.path(""))
        .env("NODE_EXTRA_CA_CERTS", deployment.path("system-cas"))
        .status();
    assert!(status.unwrap().success());
}
