//! The I/O and hashing that reqsign's AWS credential chain leaves to its host.
//!
//! Invariant: this runs on a token refresh thread, so a blocking file read delays nothing else.

use super::request::send;
use library_http::{Bytes, Request, Response};
use library_input::CREDENTIALS;
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{
    CommandExecute, CommandOutput, Context, Error, FileRead, HttpSend, OsEnv, Result,
};
use ring::{digest, hmac};
use std::io;
use std::process::Stdio;
use tokio::io::{AsyncRead, AsyncReadExt as _};

#[derive(Debug)]
pub(super) struct Host;

pub(super) fn from_environment() -> Context {
    Context::new()
        .with_env(OsEnv)
        .with_file_read(Host)
        .with_http_send(Host)
        .with_command_execute(Host)
        .with_crypto(Host)
}

impl FileRead for Host {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>> {
        Ok(CREDENTIALS.read_to_string(path)?.into_bytes())
    }
}

impl HttpSend for Host {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        send(request).await.map_err(|error| Error::unexpected(error.to_string()))
    }
}

/// Runs the `credential_process` of an AWS profile.
impl CommandExecute for Host {
    async fn command_execute(&self, program: &str, args: &[&str]) -> Result<CommandOutput> {
        let mut child = tokio::process::Command::new(program)
            .args(args)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let (stdout, stderr) =
            tokio::try_join!(output(child.stdout.take()), output(child.stderr.take()))?;
        Ok(CommandOutput { status: child.wait().await?.code().unwrap_or(-1), stdout, stderr })
    }
}

/// Reads a child's pipe to its end, and fails beyond the size limit for credentials.
async fn output(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        let mut limited = pipe.take(CREDENTIALS.bytes() as u64 + 1);
        limited.read_to_end(&mut bytes).await?;
    }
    CREDENTIALS.admit(bytes.len()).map(|()| bytes)
}

impl CryptoProvider for Host {
    fn sha1(&self, input: &[u8]) -> Result<[u8; 20]> {
        array(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, input))
    }

    fn sha256(&self, input: &[u8]) -> Result<[u8; 32]> {
        array(digest::digest(&digest::SHA256, input))
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> Result<[u8; 20]> {
        array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key), input))
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> Result<[u8; 32]> {
        array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input))
    }
}

fn array<const N: usize>(digest: impl AsRef<[u8]>) -> Result<[u8; N]> {
    digest.as_ref().try_into().map_err(|_| Error::unexpected("unexpected digest length"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn refuses_an_endless_file_or_credential_process() {
        let output = Host.command_execute("echo", &["key"]).await.unwrap();
        assert_eq!((output.status, &output.stdout[..]), (0, &b"key\n"[..]));
        for error in [
            Host.file_read("/dev/zero").await.unwrap_err(),
            Host.command_execute("yes", &[]).await.unwrap_err(),
        ] {
            let error = crate::token::request::with_causes(&error);
            assert!(error.contains("exceeds the limit of 4 MiB"), "{error}");
        }
    }
}
