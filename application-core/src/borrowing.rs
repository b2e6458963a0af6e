//! The bound on handlers that borrow their transaction.

use futures_util::future::BoxFuture;

/// An async function or closure of a borrowed transaction and an input, whose future is `Send`. The
/// `AsyncFn` traits cannot express that bound.
#[diagnostic::on_unimplemented(
    message = "a handler must be an `async fn` or an `async move |tx, input|` closure whose future is `Send`"
)]
pub trait SendHandler<'t, Tx, Input, Output> {
    /// Calls the handler.
    fn start(self, tx: &'t mut Tx, input: Input) -> BoxFuture<'t, Output>;
}

impl<'t, Tx: 't, Input, Output, F, R> SendHandler<'t, Tx, Input, Output> for F
where
    F: FnOnce(&'t mut Tx, Input) -> R,
    R: Future<Output = Output> + Send + 't,
{
    fn start(self, tx: &'t mut Tx, input: Input) -> BoxFuture<'t, Output> {
        Box::pin(self(tx, input))
    }
}
