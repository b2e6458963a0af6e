//! Adds JSON members to a released type without changing its Rust fields.

/// Declares a type with the members of `$base` and `$extra` in one JSON object, under `$base`'s
/// schema name.
macro_rules! extended {
    ($(#[$meta:meta])* $name:ident = $base:ident + $extra:ident) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        pub struct $name {
            /// The original members.
            #[serde(flatten)]
            pub base: $base,
            /// The added members, which are all optional.
            #[serde(flatten)]
            pub extra: $extra,
        }

        impl std::ops::Deref for $name {
            type Target = $base;

            fn deref(&self) -> &$base {
                &self.base
            }
        }

        impl utoipa::PartialSchema for $name {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                use utoipa::openapi::{RefOr, Schema};
                let mut schema = $base::schema();
                if let (RefOr::T(Schema::Object(base)), RefOr::T(Schema::Object(extra))) = (&mut schema, $extra::schema()) {
                    base.properties.extend(extra.properties);
                }
                schema
            }
        }

        impl utoipa::ToSchema for $name {
            fn name() -> std::borrow::Cow<'static, str> {
                $base::name()
            }

            fn schemas(schemas: &mut Vec<(String, utoipa::openapi::RefOr<utoipa::openapi::Schema>)>) {
                $base::schemas(schemas);
                $extra::schemas(schemas);
            }
        }
    };
}
pub(crate) use extended;
