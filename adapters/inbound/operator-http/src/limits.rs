//! The limits on requests, which the listener, the authentication layer and the session routes
//! share. A *principal* is an authenticated caller.

/// The number of request slots. Further requests wait.
pub(crate) const MAX_REQUESTS: usize = 256;
/// The default rate limit of a principal, and of a WebSocket.
pub(crate) const REQUESTS_PER_SECOND: u32 = 50;

/// The limits of one process's session routes.
#[derive(Debug, Clone, Copy)]
pub struct SessionLimits {
    /// The rate limit of each principal and each WebSocket.
    pub requests_per_second: u32,
    /// Concurrent WebSockets and event streams. Each polls the store about once a second.
    pub followers: u32,
    /// How many of those one principal may have.
    pub followers_per_principal: Option<u32>,
}

impl Default for SessionLimits {
    fn default() -> Self {
        Self {
            requests_per_second: REQUESTS_PER_SECOND,
            followers: 64,
            followers_per_principal: None,
        }
    }
}
