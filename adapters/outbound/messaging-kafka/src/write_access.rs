//! Implements [`WriteAccess`] by asking Kafka which of the given topics a principal may write to.

use application_core::debezium::cutover::StepError;
use application_core::debezium::cutover::publisher::WriteAccess;
use library_kafka::Connection;

/// Reads write permissions with the relay's login.
#[derive(Debug, Clone)]
pub struct KafkaWriteAccess(pub Connection);

#[async_trait::async_trait]
impl WriteAccess for KafkaWriteAccess {
    async fn writable(
        &self,
        principal: Option<&str>,
        topics: &[String],
    ) -> Result<Vec<String>, StepError> {
        let connection = self.0.clone();
        let principal = principal.map(str::to_owned);
        let topics = topics.to_vec();
        let ask = move || connection.writable_topics(principal.as_deref(), &topics);
        match tokio::task::spawn_blocking(ask).await {
            Ok(Ok(writable)) => Ok(writable),
            Ok(Err(error)) if error.transient => Err(StepError::Unavailable(error.reason)),
            Ok(Err(error)) => Err(StepError::Failed(error.reason)),
            Err(error) => Err(StepError::Failed(error.to_string())),
        }
    }
}
