//! Implements the [`SchemaRegistry`] trait, through which event types get their schema ids, with
//! the registry client. `Rules` describes the rules that the registry attaches to a schema, such as
//! field encryption, which Countersign does not run when it writes a record.

use crate::{Registry, RegistryError};
use application_core::catalog::registry::{Rules, SchemaRegistry};
use application_core::wire::{RegistrySchema, SchemaId, SchemaPin};

#[async_trait::async_trait]
impl SchemaRegistry for Registry {
    type Error = RegistryError;

    /// The schema's id and rules under a subject. With `register`, a missing schema is registered.
    async fn look_up(
        &self,
        subject: &str,
        schema: &RegistrySchema,
        register: bool,
    ) -> Result<(u32, Rules), RegistryError> {
        let (id, rules) = self.id_and_rules(subject, schema, register).await?;
        Ok((id, self.for_writing(subject, &rules)))
    }

    async fn find_id(
        &self,
        subject: &str,
        schema: &RegistrySchema,
    ) -> Result<Option<u32>, RegistryError> {
        let register = false;
        none_if_not_found(self.id_and_rules(subject, schema, register).await.map(|(id, _)| id))
    }

    /// The schema that the registry has under a *pin*: the id that was stored for an event type.
    async fn pinned_schema(
        &self,
        pin: &SchemaPin,
    ) -> Result<Option<(RegistrySchema, Rules)>, RegistryError> {
        let subject = pin.schema.subject.as_deref();
        let found = none_if_not_found(self.by_id(SchemaId::Number(pin.id), subject).await)?;
        let subject = subject.unwrap_or_default();
        Ok(found.map(|(schema, rules)| (schema, self.for_writing(subject, &rules))))
    }

    async fn latest_rules(&self, subject: &str) -> Result<Rules, RegistryError> {
        let rules = none_if_not_found(self.latest_rule_set(subject).await)?;
        Ok(self.for_writing(subject, &rules.unwrap_or_default()))
    }
}

fn none_if_not_found<T>(result: Result<T, RegistryError>) -> Result<Option<T>, RegistryError> {
    match result {
        Err(RegistryError::NotFound) => Ok(None),
        result => result.map(Some),
    }
}
