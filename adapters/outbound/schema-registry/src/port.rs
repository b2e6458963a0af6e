//! The registry as the core's catalog sees it.

use crate::{Registry, RegistryError};
use application_core::catalog::registry::{Rules, SchemaRegistry};
use application_core::wire::{RegistrySchema, SchemaId, SchemaPin};

#[async_trait::async_trait]
impl SchemaRegistry for Registry {
    type Error = RegistryError;

    async fn look_up(
        &self,
        subject: &str,
        schema: &RegistrySchema,
        register: bool,
    ) -> Result<(u32, Rules), RegistryError> {
        let (id, rules) = self.id_and_rules(subject, schema, register).await?;
        Ok((id, rules.for_writing()))
    }

    async fn find_id(
        &self,
        subject: &str,
        schema: &RegistrySchema,
    ) -> Result<Option<u32>, RegistryError> {
        optional(self.id_and_rules(subject, schema, false).await.map(|(id, _)| id))
    }

    async fn pinned_schema(
        &self,
        pin: &SchemaPin,
    ) -> Result<Option<(RegistrySchema, Rules)>, RegistryError> {
        let found = self.by_id(SchemaId::Number(pin.id), pin.schema.subject.as_deref());
        Ok(optional(found.await)?.map(|(schema, rules)| (schema, rules.for_writing())))
    }
}

fn optional<T>(result: Result<T, RegistryError>) -> Result<Option<T>, RegistryError> {
    match result {
        Err(RegistryError::NotFound) => Ok(None),
        result => result.map(Some),
    }
}
