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

impl crate::ConsumerStatus {
    /// [`stall_reasons`](Self::stall_reasons) in the wording of 0.1.3, which programs may match on.
    pub fn reasons(&self) -> Vec<String> {
        let released = |reason: String| {
            reason.replacen("consumption is stalled", "the offset stands still", 1)
        };
        self.stall_reasons().into_iter().map(released).collect()
    }
}
