//! Builds the schemas that `contracts add` generates, as JSON that keeps its members in a readable
//! order.

use serde::{Serialize, Serializer};

/// The JSON values that schemas need.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Json {
    Bool(bool),
    Number(i64),
    Text(String),
    List(Vec<Json>),
    Object(Vec<(String, Json)>),
}

impl From<&str> for Json {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Bool(value) => value.serialize(serializer),
            Self::Number(value) => value.serialize(serializer),
            Self::Text(value) => value.serialize(serializer),
            Self::List(items) => items.serialize(serializer),
            Self::Object(members) => {
                serializer.collect_map(members.iter().map(|(name, value)| (name, value)))
            }
        }
    }
}

/// An object of these members.
pub(super) fn object<const N: usize>(members: [(&str, Json); N]) -> Json {
    Json::Object(members.map(|(name, value)| (name.to_owned(), value)).into())
}

/// A schema of one type.
pub(super) fn kind(name: &str) -> Json {
    object([("type", name.into())])
}

/// A string schema with a format.
pub(super) fn text_of(format: &str) -> Json {
    object([("type", "string".into()), ("format", format.into())])
}

/// The schema of a decimal number in a string.
pub(super) fn decimal() -> Json {
    object([("type", "string".into()), ("pattern", "^-?[0-9]+(\\.[0-9]+)?$".into())])
}

/// The empty schema, a placeholder that the user must fill in.
pub(super) fn unknown() -> Json {
    Json::Object(Vec::new())
}

/// The same schema, or null.
pub(super) fn nullable(schema: Json) -> Json {
    let Json::Object(mut members) = schema else {
        return schema;
    };
    if members.is_empty() {
        return unknown();
    }

    // Add null to the type, unless the schema has an `enum`, which would still reject it. The
    // builders in this file put `type` first. Any other schema is wrapped in `anyOf`.
    if let [(name, Json::Text(one)), rest @ ..] = members.as_mut_slice()
        && name == "type"
        && rest.iter().all(|(name, _)| name != "enum")
    {
        let both = Json::List(vec![one.as_str().into(), "null".into()]);
        members[0].1 = both;
        return Json::Object(members);
    }
    object([("anyOf", Json::List(vec![Json::Object(members), kind("null")]))])
}

/// The fields of an object.
#[derive(Debug, Clone)]
pub(super) struct Fields {
    pub(super) properties: Vec<(String, Json)>,
    pub(super) required: Vec<Json>,
    /// The schema of additional properties; `false` allows none.
    pub(super) further: Json,
}

impl Fields {
    /// No fields, and no additional properties.
    pub(super) fn none() -> Self {
        Self { properties: Vec::new(), required: Vec::new(), further: Json::Bool(false) }
    }

    pub(super) fn add_required(&mut self, name: &str, schema: Json) {
        self.required.push(name.into());
        self.properties.push((name.to_owned(), schema));
    }

    pub(super) fn add(&mut self, name: &str, schema: Json, required: bool) {
        self.properties.push((name.to_owned(), schema));
        if required {
            self.required.push(name.into());
        }
    }

    /// Finishes the object's schema. It accepts undeclared properties only as `further` allows.
    pub(super) fn closed(self) -> Json {
        let mut members = vec![
            ("type".to_owned(), "object".into()),
            ("properties".to_owned(), Json::Object(self.properties)),
        ];
        if !self.required.is_empty() {
            members.push(("required".to_owned(), Json::List(self.required)));
        }
        members.push(("additionalProperties".to_owned(), self.further));
        Json::Object(members)
    }
}
