//! Released names of renamed types. Each module here is re-exported by the module of the same name.

pub(crate) mod root {
    /// Renamed to [`Authenticator`](crate::Authenticator).
    #[deprecated(note = "renamed to `Authenticator`")]
    pub type Doorkeeper = crate::Authenticator;
}

pub(crate) mod api {
    pub use crate::history::api::{republish, search as history};
    pub use crate::inbox::api::{attempts, bulk_records, records as inbox, replay, subscriptions};
    pub use crate::operator::api::{
        audit, bulk, causes, event_actions, findings, payload, throughput,
    };

    /// Renamed to [`ApiError`](crate::api::ApiError).
    #[deprecated(note = "renamed to `ApiError`")]
    pub type No = crate::api::ApiError;
}

pub(crate) mod bulk {
    /// Renamed to [`EventSelection`](crate::operator::api::bulk::EventSelection).
    #[deprecated(note = "renamed to `EventSelection`")]
    pub type Selected = crate::operator::api::bulk::EventSelection;
}

pub(crate) mod view {
    /// Renamed to [`OutboxStatus`](crate::api::view::OutboxStatus).
    #[deprecated(note = "renamed to `OutboxStatus`")]
    pub type Standing = crate::api::view::OutboxStatus;

    /// Renamed to [`EventDetails`](crate::api::view::EventDetails).
    #[deprecated(note = "renamed to `EventDetails`")]
    pub type Story = crate::api::view::EventDetails;

    /// Renamed to [`HistoryEntry`](crate::api::view::HistoryEntry).
    #[deprecated(note = "renamed to `HistoryEntry`")]
    pub type Happening = crate::api::view::HistoryEntry;

    /// Renamed to [`PauseLine`](crate::api::view::PauseLine).
    #[deprecated(note = "renamed to `PauseLine`")]
    pub type FenceLine = crate::api::view::PauseLine;
}

pub(crate) mod wire {
    /// Renamed to [`EventActionRequest`](crate::api::wire::EventActionRequest).
    #[deprecated(note = "renamed to `EventActionRequest`")]
    pub type DispositionOrder = crate::api::wire::EventActionRequest;

    /// Renamed to [`RecordActionRequest`](crate::api::wire::RecordActionRequest).
    #[deprecated(note = "renamed to `RecordActionRequest`")]
    pub type HeldOrder = crate::api::wire::RecordActionRequest;

    /// Renamed to [`ReplayRequest`](crate::api::wire::ReplayRequest).
    #[deprecated(note = "renamed to `ReplayRequest`")]
    pub type ReplayOrder = crate::api::wire::ReplayRequest;

    /// Renamed to [`BulkRequest`](crate::api::wire::BulkRequest).
    #[deprecated(note = "renamed to `BulkRequest`")]
    pub type BulkOrder = crate::api::wire::BulkRequest;

    /// Renamed to [`StepRequest`](crate::api::wire::StepRequest).
    #[deprecated(note = "renamed to `StepRequest`")]
    pub type StepOrder = crate::api::wire::StepRequest;

    /// Renamed to [`RebindRequest`](crate::api::wire::RebindRequest).
    #[deprecated(note = "renamed to `RebindRequest`")]
    pub type RebindOrder = crate::api::wire::RebindRequest;

    /// Renamed to [`LegalHoldRequest`](crate::api::wire::LegalHoldRequest).
    #[deprecated(note = "renamed to `LegalHoldRequest`")]
    pub type LegalHoldOrder = crate::api::wire::LegalHoldRequest;

    /// Renamed to [`PayloadRequest`](crate::api::wire::PayloadRequest).
    #[deprecated(note = "renamed to `PayloadRequest`")]
    pub type PayloadOrder = crate::api::wire::PayloadRequest;

    /// Renamed to [`PauseRequest`](crate::api::wire::PauseRequest).
    #[deprecated(note = "renamed to `PauseRequest`")]
    pub type FenceOrder = crate::api::wire::PauseRequest;

    /// Renamed to [`FreezeRequest`](crate::api::wire::FreezeRequest).
    #[deprecated(note = "renamed to `FreezeRequest`")]
    pub type AdmissionOrder = crate::api::wire::FreezeRequest;

    /// Renamed to [`EpochRequest`](crate::api::wire::EpochRequest).
    #[deprecated(note = "renamed to `EpochRequest`")]
    pub type EpochOrder = crate::api::wire::EpochRequest;
}
