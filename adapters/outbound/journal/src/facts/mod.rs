//! The events and codecs of a *fact journal*, which stores typed domain events instead of the
//! relay's envelopes.
//!
//! | event | version | values |
//! |---|---|---|
//! | [`AssetOwnerRegistered`] | 1 | 7 |
//! | [`JournalFormatVersionChanged`] | 1 | 5 |
//!
//! The first four values of each are the event's [`Occurrence`].
//!
//! Invariant: the stored format is pinned by `golden/facts.journal`, which an independent script
//! generates. To change a payload, add a version and a codec, and keep the old codec.

mod asset_owner;
mod format;
mod occurrence;

use std::sync::{Arc, LazyLock};

pub use asset_owner::{AssetOwnerRegistered, AssetOwnerRegisteredV1, AssetOwnerType};
pub use format::{JournalFormatVersionChanged, JournalFormatVersionChangedV1, SUPPORTED_FORMAT};
pub use occurrence::Occurrence;

use crate::schema::{Entry, Registry};

static REGISTRY: LazyLock<Arc<Registry>> = LazyLock::new(|| {
    let entries =
        [Entry::writing(AssetOwnerRegisteredV1), Entry::writing(JournalFormatVersionChangedV1)];
    Arc::new(Registry::new(entries).expect("two events, each with one version"))
});

/// The registry of a fact journal's file.
pub fn registry() -> Arc<Registry> {
    Arc::clone(&REGISTRY)
}

#[cfg(test)]
mod tests;
