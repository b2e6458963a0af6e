//! Logs in with a credentials file or an NKey file, and follows the file's renewal.
//!
//! Invariant: a reconnection first offers the credentials that a server last accepted. The file's
//! current ones are offered only after that has failed, so a bad renewal cannot cause an outage.

use crate::files::{invalid, read};
use async_nats::{Auth, AuthError, ConnectOptions};
use library_input::CREDENTIALS;
use nkeys::KeyPair;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A file with a user's seed.
#[derive(Clone, Debug)]
pub(crate) enum SeedFile {
    /// It also has the user's JWT.
    Credentials(PathBuf),
    Nkey(PathBuf),
}

/// Chooses the credentials for each of one client's attempts to connect. Clones share their state.
#[derive(Clone)]
pub(crate) struct Signer {
    file: SeedFile,
    state: Arc<Mutex<State>>,
}

struct State {
    /// The user that a server last accepted, or else the one that was read first.
    accepted: User,
    /// The user of the latest attempt, unless that has succeeded.
    offered: Option<User>,
}

#[derive(Clone)]
struct User {
    jwt: Option<String>,
    key: KeyPair,
}

impl Signer {
    pub(crate) fn open(file: SeedFile) -> io::Result<Self> {
        let state = State { accepted: file.read()?, offered: None };
        Ok(Self { file, state: Arc::new(Mutex::new(state)) })
    }

    /// Client options that log in through this signer.
    pub(crate) fn options(&self) -> ConnectOptions {
        let signer = self.clone();
        ConnectOptions::with_auth_callback(move |nonce| {
            std::future::ready(signer.next_user().sign(&nonce))
        })
    }

    /// Records that the latest attempt has succeeded.
    pub(crate) fn connected(&self) {
        let mut state = self.state();
        if let Some(user) = state.offered.take() {
            state.accepted = user;
        }
    }

    /// While attempts fail, alternates between the last accepted user and the one in the file.
    fn next_user(&self) -> User {
        let mut state = self.state();
        let was_refused = state.offered.as_ref() == Some(&state.accepted);
        let renewed = was_refused.then(|| self.file.read_again()).flatten();

        let user = renewed.unwrap_or_else(|| state.accepted.clone());
        state.offered = Some(user.clone());
        user
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SeedFile {
    fn path(&self) -> &Path {
        let (Self::Credentials(path) | Self::Nkey(path)) = self;
        path
    }

    fn read(&self) -> io::Result<User> {
        let text = read(self.path(), CREDENTIALS)?;
        let (user, problem) = match self {
            Self::Credentials(_) => {
                (parse_credentials(&text), "is not a credentials file with a user JWT and seed")
            }
            Self::Nkey(_) => {
                (parse_nkey(&text), "has no NKey user seed (58 characters, starting with SU)")
            }
        };
        user.ok_or_else(|| invalid(format!("{} {problem}", self.path().display())))
    }

    /// `None` if the file is unusable now, or is a pipe, which can be read only once.
    fn read_again(&self) -> Option<User> {
        self.path().is_file().then(|| self.read().ok()).flatten()
    }
}

impl User {
    fn sign(self, nonce: &[u8]) -> Result<Auth, AuthError> {
        let mut auth = Auth::new();
        auth.signature = Some(self.key.sign(nonce).map_err(AuthError::new)?);
        match self.jwt {
            Some(jwt) => auth.jwt = Some(jwt),
            None => auth.nkey = Some(self.key.public_key()),
        }
        Ok(auth)
    }
}

impl PartialEq for User {
    fn eq(&self, other: &Self) -> bool {
        self.jwt == other.jwt && self.key.public_key() == other.key.public_key()
    }
}

/// Finds the JWT and the seed, each after a line such as `-----BEGIN NATS USER JWT-----`. White
/// space does not matter.
fn parse_credentials(text: &str) -> Option<User> {
    let lines: Vec<_> = text.split(['\r', '\n']).map(str::trim).collect();
    let is_marker = |line: &&str| line.starts_with("---") && line.ends_with("---");
    let blocks: Vec<_> = lines.split(is_marker).skip(1).map(<[_]>::concat).collect();

    let jwt = blocks.iter().find(|block| is_jwt(block))?;
    let key = blocks.iter().find_map(|block| KeyPair::from_seed(block).ok())?;
    Some(User { jwt: Some(jwt.clone()), key })
}

fn is_jwt(text: &str) -> bool {
    let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"-_=".contains(&byte);
    text.split('.').count() == 3 && text.split('.').flat_map(str::bytes).all(is_base64)
}

fn parse_nkey(text: &str) -> Option<User> {
    let mut seeds = text.split_whitespace().filter(|word| word.starts_with("SU"));
    let key = seeds.find_map(|seed| KeyPair::from_seed(seed).ok())?;
    Some(User { jwt: None, key })
}
