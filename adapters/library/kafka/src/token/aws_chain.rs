//! Finds the AWS credentials of the process.
//!
//! Invariant: the first source that is configured decides. Its error is reported, and no later
//! source is asked, because that would log in as another identity. reqsign's default chain
//! continues after an error.

use super::request::with_causes;
use reqsign_aws_v4::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, DefaultCredentialProvider,
    ECSCredentialProvider, EnvCredentialProvider, IMDSv2CredentialProvider,
    ProcessCredentialProvider, SharedConfig,
};
use reqsign_core::{Context, Error, ProvideCredential, ProvideCredentialDyn, Result};

type Source = Box<dyn ProvideCredentialDyn<Credential = Credential>>;

/// One source of credentials, with the name by which errors refer to it.
struct NamedSource {
    name: &'static str,
    source: Source,
    /// Two environment variables that belong together. reqsign silently skips a source that has
    /// only the first.
    variables: Option<[&'static str; 2]>,
}

/// Asks the sources of credentials in turn.
#[derive(Debug)]
pub(super) struct Chain;

impl ProvideCredential for Chain {
    type Credential = Credential;

    async fn provide_credential(&self, context: &Context) -> Result<Option<Credential>> {
        // This leaves the shared profile's static keys, role chains and SSO. reqsign passes on
        // their errors, except those for which `check_profile` tests first.
        let profile = DefaultCredentialProvider::builder()
            .no_env()
            .no_web_identity()
            .no_process()
            .no_ecs()
            .no_imds();
        let web_identity = AssumeRoleWithWebIdentityCredentialProvider::default();

        let sources = [
            NamedSource {
                name: "environment",
                source: Box::new(EnvCredentialProvider::new()),
                variables: Some(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]),
            },
            NamedSource {
                name: "shared profile",
                source: Box::new(Profile(profile.build())),
                variables: None,
            },
            NamedSource {
                name: "web identity",
                source: Box::new(web_identity),
                variables: Some(["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"]),
            },
            NamedSource {
                name: "credential_process",
                source: Box::new(ProcessCredentialProvider::new()),
                variables: None,
            },
            NamedSource {
                name: "container endpoint",
                source: Box::new(ECSCredentialProvider::default()),
                variables: None,
            },
            NamedSource {
                name: "no other source is configured, and instance metadata failed",
                source: Box::new(IMDSv2CredentialProvider::new()),
                variables: None,
            },
        ];

        for NamedSource { name, source, variables } in sources {
            let found = source.provide_credential_dyn(context).await;
            let failed =
                |error: Error| Error::unexpected(format!("{name}: {}", with_causes(&error)));
            if let Some(credential) = found.map_err(failed)? {
                return Ok(Some(credential));
            }

            if let Some([set, missing]) = variables
                && variable(context, set).is_some()
            {
                return Err(Error::config_invalid(format!(
                    "{name}: {set} is set without {missing}; set both or neither"
                )));
            }
        }
        Ok(None)
    }
}

/// The shared profile's credentials, after [`check_profile`] has passed.
#[derive(Debug)]
struct Profile(DefaultCredentialProvider);

impl ProvideCredential for Profile {
    type Credential = Credential;

    async fn provide_credential(&self, context: &Context) -> Result<Option<Credential>> {
        check_profile(context).await?;
        self.0.provide_credential(context).await
    }
}

/// Fails if the shared files are malformed, or lack the profile that `AWS_PROFILE` names.
async fn check_profile(context: &Context) -> Result<()> {
    SharedConfig::new().load(context).await?;
    let Some(name) = variable(context, "AWS_PROFILE").filter(|name| name != "default") else {
        return Ok(());
    };

    for (setting, default, header) in [
        ("AWS_CONFIG_FILE", "~/.aws/config", format!("profile {name}")),
        ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials", name.clone()),
    ] {
        let path = variable(context, setting).unwrap_or_else(|| default.to_owned());
        let Some(path) = context.expand_home_dir(&path) else {
            continue;
        };
        let text = context.file_read_as_string(&path).await.unwrap_or_default();
        let mut headers =
            text.lines().filter_map(|line| line.trim().strip_prefix('[')?.split_once(']'));
        if headers.any(|(found, _)| found.trim() == header) {
            return Ok(());
        }
    }

    Err(Error::config_invalid(format!(
        "no readable AWS config or credentials file has the profile {name}; correct AWS_PROFILE"
    )))
}

fn variable(context: &Context, name: &str) -> Option<String> {
    context.env_var(name).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::super::MskIam;
    use super::super::aws_context::Host;
    use library_http::{Bytes, Request, Response, StatusCode};
    use reqsign_core::{Context, Error, FileRead, HttpSend, Result, StaticEnv};
    use std::sync::{Arc, Mutex};
    use std::time::UNIX_EPOCH;

    /// Every request of a test ends here, so none reaches a network. It records their ports.
    #[derive(Debug, Clone, Default)]
    struct FakeAws(Arc<Mutex<Vec<u16>>>);

    const STS: u16 = 1;
    const CONTAINER: u16 = 2;
    const INSTANCE: u16 = 3;

    impl HttpSend for FakeAws {
        async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
            let port = request.uri().port_u16().unwrap_or(STS);
            self.0.lock().unwrap().push(port);
            let (status, body) = match port {
                STS => (
                    StatusCode::FORBIDDEN,
                    "<ErrorResponse><Error><Code>AccessDenied</Code><Message>not trusted</Message></Error></ErrorResponse>",
                ),
                CONTAINER => (StatusCode::INTERNAL_SERVER_ERROR, "agent is restarting"),
                _ if request.uri().path().ends_with("/node") => (
                    StatusCode::OK,
                    r#"{"Code": "Success", "AccessKeyId": "ASIANODE", "SecretAccessKey": "secret", "Token": "token",
                        "Expiration": "2100-01-01T00:00:00Z"}"#,
                ),
                _ => (StatusCode::OK, "node"),
            };
            Ok(Response::builder().status(status).body(body.into()).unwrap())
        }
    }

    impl FileRead for FakeAws {
        async fn file_read(&self, path: &str) -> Result<Vec<u8>> {
            Ok(Vec::from(match path {
                "/token" => "web-identity-token",
                "/malformed" => "[profile",
                "/config" => {
                    "[profile regional]\nregion = eu-west-1\n[profile helper]\ncredential_process = helper"
                }
                _ => return Err(Error::unexpected("no such file")),
            }))
        }
    }

    /// Fetches a token where the instance has a working role.
    /// Returns the result and the ports that were called.
    async fn fetch(iam: &MskIam, variables: &str) -> (std::result::Result<(), String>, Vec<u16>) {
        let variables = format!(
            "AWS_EC2_METADATA_SERVICE_ENDPOINT=http://127.0.0.1:{INSTANCE} \
             AWS_ENDPOINT_URL_STS=https://127.0.0.1:{STS} {variables}"
        );
        let envs = variables
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()));

        let aws = FakeAws::default();
        let context = Context::new()
            .with_crypto(Host)
            .with_http_send(aws.clone())
            .with_file_read(aws.clone())
            .with_env(StaticEnv { home_dir: None, envs: envs.collect() });
        let result = iam.fetch(&context, UNIX_EPOCH).await.map(drop);
        let ports = aws.0.lock().unwrap().clone();
        (result, ports)
    }

    #[tokio::test]
    async fn uses_the_instance_role_only_if_no_other_source_is_configured() {
        let iam = MskIam::new("eu-west-1").unwrap();
        for variables in ["", "AWS_CONFIG_FILE=/config AWS_PROFILE=regional"] {
            // IMDSv2 takes three requests: for a session token, the role's name and its keys.
            assert_eq!(fetch(&iam, variables).await, (Ok(()), vec![INSTANCE; 3]));
        }
    }

    #[tokio::test]
    async fn stops_at_the_configured_source_and_reports_its_error() {
        let role = "AWS_ROLE_ARN=arn:aws:iam::111122223333:role/relay";
        let cases = [
            (
                format!("{role} AWS_WEB_IDENTITY_TOKEN_FILE=/token"),
                "web identity: AccessDenied: not trusted",
            ),
            (
                format!("{role} AWS_WEB_IDENTITY_TOKEN_FILE=/absent"),
                "web identity: failed to read web identity token file",
            ),
            ("AWS_WEB_IDENTITY_TOKEN_FILE=/token".to_owned(), "is set without AWS_ROLE_ARN"),
            ("AWS_ACCESS_KEY_ID=AKIDEXAMPLE".to_owned(), "is set without AWS_SECRET_ACCESS_KEY"),
            (
                "AWS_CONFIG_FILE=/malformed".to_owned(),
                "shared profile: invalid AWS shared configuration on line 1",
            ),
            ("AWS_CONFIG_FILE=/config AWS_PROFILE=typo".to_owned(), "has the profile typo"),
            ("AWS_CONFIG_FILE=/config AWS_PROFILE=helper".to_owned(), "credential_process: "),
            (
                format!("AWS_CONTAINER_CREDENTIALS_FULL_URI=http://127.0.0.1:{CONTAINER}/"),
                "container endpoint: ECS metadata service error: agent is restarting",
            ),
        ];

        let direct = MskIam::new("eu-west-1").unwrap();
        let assumed = direct.clone().assume_role("arn:aws:iam::111122223333:role/billing");
        for iam in [direct, assumed] {
            for (variables, expected) in &cases {
                let (result, ports) = fetch(&iam, variables).await;
                let error = result.unwrap_err();
                assert!(error.contains(expected), "{variables}: {error}");
                assert!(!error.contains("web-identity-token"), "{error}");
                assert!(!ports.contains(&INSTANCE), "{variables}");
            }
        }
    }
}
