//! Released names that have been replaced.

impl crate::ConsumerStatus {
    /// [`stall_reasons`](Self::stall_reasons) in the wording of 0.1.3, which programs may match on.
    pub fn reasons(&self) -> Vec<String> {
        let released = |reason: String| {
            reason.replacen("consumption is stalled", "the offset stands still", 1)
        };
        self.stall_reasons().into_iter().map(released).collect()
    }
}
