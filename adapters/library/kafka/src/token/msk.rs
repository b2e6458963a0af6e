//! Tokens for Amazon MSK's IAM access control: a presigned `kafka-cluster:Connect` URL in
//! base64url.
//!
//! reqsign finds the credentials. AWS's `aws-sigv4` signs, because reqsign presigns with
//! `UNSIGNED-PAYLOAD` and AWS's MSK signers hash the empty body.
//!
//! Invariant: a token is refreshed before the credentials that signed it expire.

use super::aws_chain::Chain;
use super::request::{Token, with_causes};
use crate::login::LoginError;
use aws_sigv4::http_request::{
    SignableBody, SignableRequest, SignatureLocation, SigningSettings, sign,
};
use aws_sigv4::sign::v4::SigningParams;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, Credential, RequestSigner, StaticCredentialProvider,
};
use reqsign_core::{Context, ProvideCredential as _, Signer};
use std::time::{Duration, SystemTime};
use url::Url;

const LIFETIME: Duration = Duration::from_mins(15);

/// An IAM identity from the AWS credential chain: environment, shared profile, web identity,
/// container, instance.
#[derive(Debug, Clone)]
pub struct MskIam {
    region: String,
    role_arn: Option<String>,
}

impl MskIam {
    /// A value that is equal for two logins that get their tokens in the same way.
    pub(super) fn settings(&self) -> impl PartialEq {
        let Self { region, role_arn } = self;
        (region, role_arn)
    }

    /// Signs for a cluster in `region`.
    pub fn new(region: &str) -> Result<Self, LoginError> {
        if region.is_empty()
            || !region.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        {
            return Err(LoginError::Region);
        }
        Ok(Self { region: region.to_owned(), role_arn: None })
    }

    /// Uses the chain's credentials to assume this role, and logs in as the role.
    #[must_use]
    pub fn assume_role(mut self, role_arn: &str) -> Self {
        self.role_arn = Some(role_arn.to_owned());
        self
    }

    pub(super) async fn fetch(&self, context: &Context, now: SystemTime) -> Result<Token, String> {
        let credential = self
            .credential(context)
            .await
            .map_err(|error| format!("cannot load AWS credentials: {}", with_causes(&error)))?
            .ok_or(
                "found no AWS credentials in the environment, shared profile, \
                    web identity, container or instance",
            )?;

        let remaining = credential
            .expires_in
            .map_or(Ok(LIFETIME), |expiry| expiry.as_system_time().duration_since(now))
            .map_err(|_| "the AWS credentials have expired")?;

        let url = self
            .presign(credential, now)
            .map_err(|error| format!("cannot sign the MSK IAM token: {error}"))?;
        Ok(Token {
            value: URL_SAFE_NO_PAD.encode(url.as_str()).into(),
            issued: now,
            lifetime: remaining.min(LIFETIME),
            extensions: Vec::new(),
        })
    }

    async fn credential(&self, context: &Context) -> reqsign_core::Result<Option<Credential>> {
        // Loaded first, because the STS signer would drop the error of its credential source.
        let source = Chain.provide_credential(context).await?;
        let (Some(role_arn), Some(source)) = (&self.role_arn, &source) else {
            return Ok(source);
        };

        let mut keys =
            StaticCredentialProvider::new(&source.access_key_id, &source.secret_access_key);
        if let Some(token) = &source.session_token {
            keys = keys.with_session_token(token);
        }

        let sts = Signer::new(context.clone(), keys, RequestSigner::new("sts", &self.region));
        AssumeRoleCredentialProvider::new(role_arn.clone(), sts)
            // The name is part of the principal, which must not change when a connection
            // reauthenticates.
            .with_role_session_name("countersign".to_owned())
            .with_region(self.region.clone())
            .with_regional_sts_endpoint()
            .provide_credential(context)
            .await
    }

    fn presign(
        &self,
        credential: Credential,
        now: SystemTime,
    ) -> Result<Url, Box<dyn std::error::Error>> {
        let region = &self.region;
        let mut url = Url::parse(&format!(
            "https://kafka.{region}.amazonaws.com/?Action=kafka-cluster%3AConnect"
        ))?;
        let identity = aws_credential_types::Credentials::new(
            credential.access_key_id,
            credential.secret_access_key,
            credential.session_token,
            None,
            "countersign",
        )
        .into();

        let mut settings = SigningSettings::default();
        settings.signature_location = SignatureLocation::QueryParams;
        settings.expires_in = Some(LIFETIME);

        let parameters = SigningParams::builder()
            .identity(&identity)
            .region(region)
            .name("kafka-cluster")
            .time(now)
            .settings(settings)
            .build()?;

        let request = SignableRequest::new(
            "GET",
            url.as_str(),
            std::iter::empty(),
            SignableBody::Bytes(&[]),
        )?;

        // The signer traces the canonical request, which contains the session token.
        let silent = tracing::subscriber::NoSubscriber::new();
        let signed =
            tracing::subscriber::with_default(silent, || sign(request, &parameters.into()))?;
        url.query_pairs_mut()
            .extend_pairs(signed.output().params())
            .append_pair("User-Agent", "countersign");
        Ok(url)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::token::aws_context::Host;
    use library_http::{Bytes, Request, Response};
    use reqsign_core::{HttpSend, StaticEnv};
    use secrecy::ExposeSecret as _;
    use std::collections::BTreeMap;
    use std::time::UNIX_EPOCH;

    const KEYS: [(&str, &str); 3] = [
        ("AWS_ACCESS_KEY_ID", "AKIDEXAMPLE"),
        ("AWS_SECRET_ACCESS_KEY", "example-secret"),
        ("AWS_SESSION_TOKEN", "session/token+="),
    ];

    /// A context without network, files or the process's environment.
    fn context(variables: &[(&str, &str)]) -> Context {
        let variables = variables.iter().chain(&[("AWS_EC2_METADATA_DISABLED", "true")]);
        let envs = variables.map(|&(name, value)| (name.into(), value.into())).collect();
        Context::new().with_crypto(Host).with_env(StaticEnv { home_dir: None, envs })
    }

    fn query(token: &Token) -> BTreeMap<String, String> {
        let url = URL_SAFE_NO_PAD.decode(token.value.expose_secret()).unwrap();
        let query = url.strip_prefix(b"https://kafka.eu-west-1.amazonaws.com/?").unwrap();
        url::form_urlencoded::parse(query).into_owned().collect()
    }

    /// Except for the user agent, aws-msk-iam-sasl-signer-python 1.0.2 produced these values from
    /// the same inputs.
    #[tokio::test]
    async fn token_matches_the_aws_signer() {
        let now = UNIX_EPOCH + Duration::from_secs(1_798_197_068);
        let token = MskIam::new("eu-west-1").unwrap().fetch(&context(&KEYS), now).await.unwrap();
        let expected = [
            ("Action", "kafka-cluster:Connect"),
            ("User-Agent", "countersign"),
            ("X-Amz-Algorithm", "AWS4-HMAC-SHA256"),
            ("X-Amz-Credential", "AKIDEXAMPLE/20261225/eu-west-1/kafka-cluster/aws4_request"),
            ("X-Amz-Date", "20261225T111108Z"),
            ("X-Amz-Expires", "900"),
            ("X-Amz-Security-Token", "session/token+="),
            ("X-Amz-Signature", "16554f808602029f1a72c94491562fff17d3601ddbdfbd6acf45891c9897454a"),
            ("X-Amz-SignedHeaders", "host"),
        ];
        assert_eq!(query(&token), expected.map(|(name, value)| (name.into(), value.into())).into());
        assert_eq!(token.lifetime, LIFETIME);
    }

    #[tokio::test]
    async fn reports_missing_credentials() {
        let result = MskIam::new("eu-west-1").unwrap().fetch(&context(&[]), UNIX_EPOCH).await;
        let error = result.unwrap_err();
        assert!(error.starts_with("found no AWS credentials"), "{error}");
    }

    #[derive(Debug)]
    struct FakeSts;

    impl HttpSend for FakeSts {
        async fn http_send(
            &self,
            request: Request<Bytes>,
        ) -> reqsign_core::Result<Response<Bytes>> {
            assert_eq!(request.uri().host(), Some("sts.eu-west-1.amazonaws.com"));
            assert!(format!("{request:?}").contains("billing"));
            let body = "<AssumeRoleResponse><AssumeRoleResult><Credentials>\
                <AccessKeyId>ASIAEXAMPLEROLE00000</AccessKeyId><SecretAccessKey>role-secret</SecretAccessKey>\
                <SessionToken>role-session</SessionToken><Expiration>2100-01-01T00:05:00Z</Expiration>\
                </Credentials></AssumeRoleResult></AssumeRoleResponse>";
            Ok(Response::new(body.into()))
        }
    }

    #[tokio::test]
    async fn signs_as_the_assumed_role_until_it_expires() {
        let iam =
            MskIam::new("eu-west-1").unwrap().assume_role("arn:aws:iam::111122223333:role/billing");
        let year_2100 = UNIX_EPOCH + Duration::from_secs(4_102_444_800);
        let token = iam.fetch(&context(&KEYS).with_http_send(FakeSts), year_2100).await.unwrap();
        assert_eq!(query(&token)["X-Amz-Security-Token"], "role-session");
        assert_eq!(token.lifetime, Duration::from_mins(5));
    }
}
