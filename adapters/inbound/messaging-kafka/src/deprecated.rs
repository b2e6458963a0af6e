//! Released names that have been replaced.

/// The former name of [`ConsumerStatus`](crate::ConsumerStatus).
#[deprecated(note = "renamed to `ConsumerStatus`")]
pub type Standing = crate::ConsumerStatus;

impl crate::KafkaConsumer {
    /// The former name of [`status`](Self::status).
    #[deprecated(note = "renamed to `status`")]
    pub fn standing(&self) -> std::sync::Arc<crate::ConsumerStatus> {
        self.status()
    }
}
