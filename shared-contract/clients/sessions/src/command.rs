//! A command as its handler sees it.

use crate::{Error, InvalidOutput, Principal};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use sessions_core::Execution;
use std::sync::Arc;

/// An admitted command. The updates and state that it records are saved only if it completes.
pub struct Command<Input> {
    /// The client's input.
    pub input: Input,
    pub(crate) execution: Arc<Execution>,
}

impl<Input> Command<Input> {
    /// The client's command id. It is unique in the database, so it can be an external system's
    /// idempotency key.
    pub fn id(&self) -> &str {
        self.execution.command.id.as_str()
    }

    /// The session's id.
    pub fn session_id(&self) -> &str {
        self.execution.command.session.as_str()
    }

    /// The caller that submitted the command, as authenticated at admission.
    pub fn principal(&self) -> &Principal {
        &self.execution.principal
    }

    /// The attempt's number, from 1.
    pub fn attempt(&self) -> u32 {
        self.execution.attempt
    }

    /// Records an `application` update, which precedes the outcome in the session's history.
    ///
    /// # Errors
    /// The name does not match `[a-z][a-z0-9_.-]*`, or the data breaks the payload limits.
    pub fn emit(&self, name: &str, data: impl Serialize) -> Result<(), InvalidOutput> {
        let data = to_value("update", data)?;
        self.execution.emit(name, &data).map_err(InvalidOutput::new)
    }

    /// The session's state, which is `{}` at first.
    ///
    /// # Errors
    /// The state cannot be deserialized into `State`.
    pub fn state<State: DeserializeOwned>(&self) -> Result<State, Error> {
        // serde's own message may quote a value.
        serde_json::from_str(&self.execution.state()).map_err(|_| {
            let target = std::any::type_name::<State>();
            format!("the session's state cannot be deserialized into {target}").into()
        })
    }

    /// Replaces the session's state, which `view.read` returns.
    ///
    /// # Errors
    /// The state breaks the payload limits.
    pub fn set_state(&self, state: impl Serialize) -> Result<(), InvalidOutput> {
        let state = to_value("state", state)?;
        self.execution.set_state(&state).map_err(InvalidOutput::new)
    }

    /// Whether a client has asked to cancel the command.
    pub fn is_cancelled(&self) -> bool {
        self.execution.is_cancelled()
    }

    /// Returns when a client asks to cancel the command. An
    /// [external handler](crate::Actor::handle_external) then undoes its effect and returns
    /// [`Cancelled`](crate::Cancelled), or finishes anyway.
    pub async fn cancelled(&self) {
        self.execution.cancelled().await;
    }
}

/// Serializes a handler's value. `what` names it in the error, which never quotes the value.
pub(crate) fn to_value(what: &str, value: impl Serialize) -> Result<Value, InvalidOutput> {
    let value = serde_json::to_value(value);
    value.map_err(|_| InvalidOutput::new(format!("{what}: it cannot be serialized as JSON")))
}
