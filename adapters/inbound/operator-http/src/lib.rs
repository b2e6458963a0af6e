//! The operator HTTP API and its client, the web console, the session endpoint and the local status
//! socket.
//!
//! `docs/guides/concepts.md` and the modules of `application-core` define the shared terms, and
//! `application-core/sessions/src/lib.rs` those of command sessions.
//!
//! Invariant: the local Unix socket is read-only and open only to the process's own user. On the
//! operator endpoint, everything but the sign-in page, static assets and runbooks needs a
//! principal.
#![forbid(unsafe_code)]

pub mod api;
mod caller;
mod client;
mod console;
mod ended_sessions;
mod guard;
mod history;
mod identity;
mod inbox;
mod installation;
mod limits;
mod listener;
mod operator;
mod remote;
mod request_scope;
mod routers;
mod server;
mod sessions;
mod status;

pub use api::Api;
pub use application_core::advice;
pub use caller::Caller;
pub use client::{fetch, sockets};
pub use identity::{Authenticator, Issuer, KeySource, Tokens};
pub use identity::{SignIn, SsoClient};
pub use installation::Installation;
pub use library_operator_api::CallError;
pub use limits::SessionLimits;
pub use listener::OperatorServer;
pub use operator::api::findings::{About, Finding, Findings};
pub use request_scope::is_handling_request;
pub use routers::{local, sessions, surface};
pub use server::{Answer, Body, LocalServer, Page, pages};
pub use sessions::REPLY_SCHEMA;
pub use sessions::{SESSIONS, work};
