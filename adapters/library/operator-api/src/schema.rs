//! Building blocks of the OpenAPI schemas.

use utoipa::PartialSchema;
use utoipa::openapi::path::{Parameter, ParameterBuilder, ParameterIn};
use utoipa::openapi::schema::{ObjectBuilder, Schema, SchemaType, Type};
use utoipa::openapi::{RefOr, Required};

/// A string enum.
pub(crate) fn one_of(values: impl IntoIterator<Item = &'static str>) -> Schema {
    ObjectBuilder::new().schema_type(Type::String).enum_values(Some(values)).into()
}

/// Implements `IntoParams` for a query type, with [`parameters`].
macro_rules! query_parameters {
    ($query:ty) => {
        impl utoipa::IntoParams for $query {
            fn into_params(
                _: impl Fn() -> Option<utoipa::openapi::path::ParameterIn>,
            ) -> Vec<utoipa::openapi::path::Parameter> {
                $crate::schema::parameters::<Self>()
            }
        }
    };
}
pub(crate) use query_parameters;

/// The properties of `T`'s schema, as query parameters.
pub(crate) fn parameters<T: PartialSchema>() -> Vec<Parameter> {
    let RefOr::T(Schema::Object(query)) = T::schema() else {
        return Vec::new();
    };

    let parameter = |(name, schema): (String, RefOr<Schema>)| {
        let mut parameter = ParameterBuilder::new()
            .name(name)
            .parameter_in(ParameterIn::Query)
            .required(Required::False);
        if let RefOr::T(Schema::Object(mut member)) = schema {
            parameter = parameter.description(member.description.take());
            // An optional member has the types `[T, null]`, but a query string has no null.
            if let SchemaType::Array(types) = &member.schema_type {
                member.schema_type = SchemaType::Type(types[0].clone());
            }
            parameter = parameter.schema(Some(RefOr::T(Schema::Object(member))));
        }
        parameter.build()
    };
    query.properties.into_iter().map(parameter).collect()
}

pub(crate) fn sort_orders() -> Schema {
    one_of(["oldest", "newest"])
}
