//! Selects the events that a consumer receives.
//!
//! Invariant: events are matched by their exact concrete type. A subscription owns its filter, so
//! the filter cannot change after subscribing.

use std::any::TypeId;

use crate::schema::Event;

/// The wanted kinds of events. An empty filter wants all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    wanted: Vec<TypeId>,
}

impl Filter {
    /// Every event.
    pub const fn all() -> Filter {
        Filter { wanted: Vec::new() }
    }

    /// Events of the type `E` alone.
    pub fn only<E: Event>() -> Filter {
        Filter::all().and::<E>()
    }

    /// Adds events of type `E`. On an empty filter this equals [`Filter::only`].
    #[must_use]
    pub fn and<E: Event>(mut self) -> Filter {
        self.wanted.push(TypeId::of::<E>());
        self
    }

    pub(super) fn wants(&self, event: TypeId) -> bool {
        self.wanted.is_empty() || self.wanted.contains(&event)
    }
}
