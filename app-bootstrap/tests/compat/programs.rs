//! The newest release's Rust examples and client tests must compile unchanged against the current
//! crates, and pass. `release_tier.rs` applies the same macro to older releases.

pub(crate) const NEWEST: &str = "fc547777";
/// 0.1.8, the last release whose `app-bootstrap` must compile against the current crates.
/// Later ones use hidden items that may change.
pub(crate) const LAST_APPLICATION: &str = "fc547777";

/// One test per Rust program of a release, so that they run in parallel.
macro_rules! tests {
    ($commit:expr) => {
        crate::programs::tests! { $commit;
            rust_orders_example_passes = rust::run_example("orders", "tests/orders.rs"),
            rust_printing_example_passes = rust::run_example("printing", "tests/printing.rs"),
            rust_portfolio_example_passes = rust::run_example("portfolio", "tests/input.rs"),
            rust_append_client_passes = rust::run_client("rust", ""),
            // The consumer's remaining tests take minutes, so they are only compiled.
            // Each release has one of these two names.
            rust_consumer_client_passes = rust::run_client("consumer", "applying::a_repetition applying::duplicates")
        }
    };
    ($commit:expr; $($name:ident = $module:ident::$check:ident($($argument:literal),*)),+) => {
        $(#[test]
        fn $name() {
            crate::$module::$check($commit, $($argument),*);
        })+
    };
}
pub(crate) use tests;

tests!(NEWEST);

#[test]
fn rust_application_compiles() {
    crate::rust::check_application(LAST_APPLICATION);
}
