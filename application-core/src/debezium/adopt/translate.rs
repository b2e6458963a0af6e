//! Translates the settings of Debezium's outbox event router and of the converters into a
//! [`Mapping`], with which the relay produces the same records from the table's rows. Whatever it
//! cannot reproduce becomes a [`Remark`], and a blocking one prevents the relay from taking over.
//!
//! The *envelope* here is Debezium's: the columns that the record's value has beside the payload.
//!
//! The router is documented
//! at <https://debezium.io/documentation/reference/stable/transformations/outbox-event-router.html>.

use super::column::{ColumnError, TimeMode};
use super::route::Pattern;
use super::{Field, Header, Kind, Mapping, Remark, Route, Settings, Source, Table};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The `digits` that make a date be written as Kafka's default header converter writes it.
const JAVA_DATE_DIGITS: i32 = 3;

/// A column that the record's value has beside the payload.
struct ValueField {
    /// Its name in the value.
    name: String,
    field: Field,
    /// The members of its Kafka Connect schema.
    schema: String,
}

/// The result of a translation. The mapping is usable only if no remark is blocking.
#[derive(Debug)]
pub struct Translation {
    /// The mapping, without topics.
    pub mapping: Mapping,
    /// The slot and publication, if the settings are those of a connector.
    pub source: Option<Source>,
    /// The topic of all rows, if the route has no variable part.
    pub constant_topic: Option<String>,
    /// The prefix of the connector's own topics.
    pub topic_prefix: String,
    /// Every difference from the connector.
    pub remarks: Vec<Remark>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Converter {
    String,
    /// The default for headers, which differs from `String` in its dates.
    SimpleHeader,
    Json {
        schemas: bool,
    },
    Bytes,
}

struct Translator<'a> {
    table: &'a Table,
    /// The connector's properties.
    /// `take` consumes one, `block` reports one that prevents adoption, and `note` warns.
    settings: Settings,
    /// The prefix of the router's properties.
    router: String,
    /// The connector's `time.precision.mode`; `None` if its value is not recognized.
    time: Option<TimeMode>,
}

/// Translates settings. Unless they include `connector.class`, the router's properties have no
/// prefix and the converters default to strings.
pub fn translate(table: &Table, mut settings: Settings) -> Translation {
    let class = settings.take("connector.class");
    if class.as_ref().is_some_and(|class| !class.ends_with("PostgresConnector")) {
        settings.block("connector.class", "only Debezium's PostgreSQL connector can be replaced");
    }

    let is_connector = class.is_some();
    let time = settings.take_or("time.precision.mode", "adaptive");
    let mut translator = Translator {
        table,
        router: if is_connector { find_router(&mut settings) } else { String::new() },
        time: TimeMode::parse(&time),
        settings,
    };
    let source = translator.source(is_connector);
    let topic_prefix = translator.settings.take("topic.prefix");

    // Before Debezium 2.0, which introduced topic.prefix, this setting also named the key's column.
    let default_key = match topic_prefix {
        None => translator.take("table.field.event.payload.id"),
        Some(_) => None,
    };
    let default_key = default_key.as_deref().unwrap_or("aggregateid");
    let topic_prefix = topic_prefix
        .or_else(|| translator.settings.take("database.server.name"))
        .unwrap_or_default();
    let (mapping, constant_topic) = translator.mapping(is_connector, &topic_prefix, default_key);

    Translation {
        mapping,
        source,
        constant_topic,
        topic_prefix,
        remarks: translator.settings.finish(is_connector),
    }
}

/// Returns the prefix of the event router's properties, and rejects all other transformations.
fn find_router(settings: &mut Settings) -> String {
    let mut router = None;
    let aliases = settings.take("transforms").unwrap_or_default();
    for alias in aliases.split(',').map(str::trim).filter(|alias| !alias.is_empty()) {
        let prefix = format!("transforms.{alias}.");
        let key = format!("transforms.{alias}.type");
        if router.is_none() && settings.take_is(&key, "io.debezium.transforms.outbox.EventRouter") {
            router = Some(prefix);
        } else {
            settings.block(
                &key,
                "only the outbox event router is reproduced, not other transformations",
            );
            settings.take_all(&prefix);
        }
    }

    router.unwrap_or_else(|| {
        settings.block("transforms", "the connector does not use the outbox event router");
        String::new()
    })
}

impl Translator<'_> {
    /// The full name of one of the router's properties. The next three methods take short names.
    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.router)
    }

    fn take(&mut self, name: &str) -> Option<String> {
        self.settings.take(&self.key(name))
    }

    fn take_is(&mut self, name: &str, value: &str) -> bool {
        self.settings.take_is(&self.key(name), value)
    }

    fn block(&mut self, name: &str, text: impl Into<String>) {
        self.settings.block(&self.key(name), text);
    }

    /// The slot and publication from which the unpublished rows will be read, if there are any.
    fn source(&mut self, is_connector: bool) -> Option<Source> {
        let table = self.table;
        let settings = &mut self.settings;
        let slot = settings.take("slot.name");
        if !is_connector && slot.is_none() {
            if !table.publications.is_empty() && !table.slots.is_empty() {
                let text = format!(
                    "a connector may be publishing this table from one of the slots {}; pass --connector, or set \
                     slot.name and publication.name",
                    table.slots.join(", ")
                );
                settings.block("slot.name", text);
            }
            return None;
        }

        if !settings.take_is("plugin.name", "pgoutput") && is_connector {
            settings.block(
                "plugin.name",
                "the handover reads the unpublished rows from the connector's slot, and can \
                 decode only pgoutput. Debezium's default is decoderbufs, and a slot cannot \
                 change its plugin, so move the connector to a pgoutput slot first",
            );
        }

        if settings.take_is("slot.drop.on.stop", "true") {
            let text = "stopping or reconfiguring the connector drops its slot and the unpublished rows. Leave it running \
                        until `adopt apply`, which copies the slot first, stops it or asks you to";
            settings.note("slot.drop.on.stop", text);
        }

        if settings.take_is("provide.transaction.metadata", "true") {
            settings.block(
                "provide.transaction.metadata",
                "the transaction topic would get no more records",
            );
        }

        Some(Source {
            slot: slot.unwrap_or_else(|| "debezium".to_owned()),
            publication: self.publication(is_connector),
            connector: None,
        })
    }

    /// The publication's name. Checks that the connector reads all of this table and no other.
    fn publication(&mut self, is_connector: bool) -> String {
        let table = self.table;
        let settings = &mut self.settings;
        let name = settings.take_or("publication.name", "dbz_publication");
        let publication = table.publications.iter().find(|publication| publication.name == name);
        match publication {
            None => settings
                .block("publication.name", "the publication does not carry this table's inserts"),
            Some(one) if one.filtered => {
                settings.block("publication.name", "the publication's row filter is not reproduced")
            }
            Some(_) => {}
        }

        let included = settings.take("table.include.list");
        let only_this = included
            .is_some_and(|list| list.replace('\\', "").eq_ignore_ascii_case(&table.debezium_name));
        if is_connector
            && !only_this
            && publication.is_some_and(|publication| publication.other_tables)
        {
            let text = format!(
                "the connector may capture other tables, which stopping it would cut off; restrict it to {} and its partitions",
                table.debezium_name
            );
            settings.block("table.include.list", text);
        }
        name
    }

    /// Reads `key.converter`, `header.converter` or `value.converter`, with its options.
    fn converter(&mut self, key: &str, is_connector: bool) -> Converter {
        let class = self.settings.take(key);
        let schemas = !self.settings.take_is(&format!("{key}.schemas.enable"), "false");
        // The router has replaced nulls before a converter sees them, and no supported type is a
        // decimal.
        for unused in
            ["replace.null.with.default", "decimal.format", "schemas.cache.size", "plugin.version"]
        {
            self.settings.take(&format!("{key}.{unused}"));
        }

        let name = class.as_deref().and_then(|class| class.rsplit('.').next());
        if matches!(name, Some("StringConverter" | "JsonConverter")) {
            self.check_text_converter_options(key);
        }

        match name {
            None | Some("SimpleHeaderConverter") if key == "header.converter" => {
                if name.is_none() && is_connector {
                    let text = "the plan assumes Kafka Connect's default; if the Connect worker sets another converter, \
                                pass --set header.converter=CLASS";
                    self.settings.note(key, text);
                }
                return Converter::SimpleHeader;
            }
            Some("StringConverter" | "SimpleHeaderConverter") => return Converter::String,
            Some("JsonConverter") => return Converter::Json { schemas },
            Some("BinaryDataConverter" | "ByteArrayConverter" | "ByteBufferConverter")
                if key == "value.converter" =>
            {
                self.settings.take_all("value.converter.delegate.");
                return Converter::Bytes;
            }
            Some(_) => {
                self.settings.take_all(&format!("{key}."));
                self.settings.block(
                    key,
                    "only the string and JSON converters, and binary payloads, are reproduced; \
                     for Avro or Protobuf, serialize into a bytea column, \
                     as docs/guides/schema-registry.md describes",
                );
            }
            None if is_connector => {
                let text = format!(
                    "the connector inherits this from its Connect worker, whose settings cannot be read; pass --set {key}=CLASS \
                     and, for JSON, --set {key}.schemas.enable=BOOLEAN"
                );
                self.settings.block(key, text);
            }
            None => {}
        }
        Converter::String
    }

    /// Consumes a string or JSON converter's remaining options, of which only the encoding matters.
    fn check_text_converter_options(&mut self, key: &str) {
        let encoding = format!("{key}.converter.encoding");
        let charset = self.settings.take_or(&encoding, "UTF8").replace('-', "");
        if !charset.eq_ignore_ascii_case("UTF8") {
            self.settings.block(&encoding, "records are always encoded in UTF-8");
        }

        for unused in self.settings.take_all(&format!("{key}.")) {
            if unused.ends_with(".encoding") {
                self.settings.block(&unused, "records are always encoded in UTF-8");
            } else {
                self.settings
                    .note(&unused, "the converter ignores this setting, and so does the plan");
            }
        }
    }

    /// A column and its schema. After a problem it returns a placeholder, so that the other
    /// problems are found too.
    fn field(&mut self, setting: &str, name: &str) -> (Field, String) {
        let field = match self.table.columns.iter().find(|column| column.name == name) {
            None => Err(ColumnError::Missing {
                table: self.table.name.clone(),
                column: name.to_owned(),
            }),
            Some(column) if column.is_temporal() && self.time.is_none() => {
                Err(ColumnError::TimeMode(name.to_owned()))
            }
            Some(column) => column.field(self.time.unwrap_or(TimeMode::Adaptive)),
        };

        field.unwrap_or_else(|problem| {
            self.block(setting, problem.to_string());
            (Field::text(name), String::new())
        })
    }

    fn configured_field(&mut self, setting: &str, default: &str) -> (Field, String) {
        let name = self.take(setting).unwrap_or_else(|| default.to_owned());
        self.field(setting, &name)
    }

    /// The topic rule, and the topic if it is the same for all rows.
    fn route(&mut self) -> (Route, Option<String>) {
        let (field, _) = self.configured_field("route.by.field", "aggregatetype");
        let regex = self.take("route.topic.regex");
        let regex = regex.as_deref().unwrap_or("(?<routedByValue>.*)");
        let replacement = self.take("route.topic.replacement");
        let replacement = replacement.as_deref().unwrap_or("outbox.event.${routedByValue}");

        let mut route = Route { field, pattern: String::new(), replacement: String::new() };
        let mut constant = None;
        match Pattern::translate(regex) {
            Err(problem) => self.block("route.topic.regex", problem.to_string()),
            Ok(pattern) => match pattern.replacement(replacement) {
                Err(problem) => self.block("route.topic.replacement", problem.to_string()),
                Ok(translated) => {
                    (route.pattern, route.replacement) = (pattern.text, translated.text);
                    constant = translated.constant;
                }
            },
        }

        if regex.contains('|') {
            let text = "where two alternatives match, Java takes the first and PostgreSQL the longest; check the topics";
            self.settings.note(&self.key("route.topic.regex"), text);
        }
        (route, constant)
    }

    fn timestamp(&mut self) -> Option<Field> {
        const SETTING: &str = "table.field.event.timestamp";
        let name = self.take(SETTING)?;
        // A record's timestamp is in milliseconds in every mode.
        let time = self.time.replace(TimeMode::Adaptive);
        let (field, schema) = self.field(SETTING, &name);
        self.time = time;
        if !schema.is_empty() && !matches!(field.kind, Kind::Millis | Kind::Micros | Kind::Zoned) {
            self.block(SETTING, format!("column {name} must be a timestamp"));
        }
        Some(field)
    }

    /// The additional headers, and the additional fields of the value.
    fn additional_fields(&mut self, converter: Converter) -> (Vec<Header>, Vec<ValueField>) {
        const SETTING: &str = "table.fields.additional.placement";
        // `|` does not short-circuit, so both settings are consumed.
        let ignore_missing = self.take_is("table.field.additional.missing", "ignore")
            | self.take_is("table.fields.additional.error.on.missing", "false");

        let mut headers = Vec::new();
        let mut envelope = Vec::new();
        for entry in self.take(SETTING).iter().flat_map(|list| list.split(',')) {
            // An entry is `column:placement`, or `column:placement:name`.
            let mut parts = entry.split(':').map(str::trim);
            let column = parts.next().unwrap_or_default();
            let placement = parts.next().unwrap_or_default().to_ascii_lowercase();
            let name = parts.next().unwrap_or(column).to_owned();
            if ignore_missing
                && !self.table.columns.iter().any(|candidate| candidate.name == column)
            {
                continue;
            }

            let (field, schema) = self.field(SETTING, column);
            match placement.as_str() {
                "header" => {
                    headers.push(Header { name, field: self.convert((field, schema), converter) })
                }
                "envelope" => envelope.push(ValueField { name, field, schema }),
                _ => self.block(
                    SETTING,
                    format!("column {column} must be placed in `header` or `envelope`"),
                ),
            }
        }
        (headers, envelope)
    }

    fn mapping(
        &mut self,
        is_connector: bool,
        topic_prefix: &str,
        default_key: &str,
    ) -> (Mapping, Option<String>) {
        let key_converter = self.converter("key.converter", is_connector);
        let header_converter = self.converter("header.converter", is_connector);
        let (id, id_schema) = self.configured_field("table.field.event.id", "id");
        let mut headers = vec![Header {
            name: "id".to_owned(),
            field: self.convert((id.clone(), id_schema), header_converter),
        }];
        let (additional, envelope) = self.additional_fields(header_converter);
        headers.extend(additional);
        let (route, constant_topic) = self.route();
        let (payload, encoding) = self.value(is_connector, &envelope, topic_prefix);

        // The router reads neither of these for an insert.
        self.take("table.field.event.type");
        self.take("table.op.invalid.behavior");
        if self.take("predicate").is_some() {
            self.take("negate");
            let text = "the router is assumed to apply to every row of this table";
            self.settings.note(&self.key("predicate"), text);
        }

        for key in self.settings.take_all(&self.key("tracing.")) {
            let text = "the router's spans and trace headers are not reproduced; it adds them only if the Connect worker has OpenTelemetry";
            self.settings.block(&key, text);
        }

        let key = self.configured_field("table.field.event.key", default_key);
        let mapping = Mapping {
            id,
            key: self.convert(key, key_converter),
            payload,
            route,
            topics: BTreeMap::new(),
            headers,
            timestamp: self.timestamp(),
            envelope: envelope.into_iter().map(|added| added.field).collect(),
            encoding,
            view: None,
        };
        (mapping, constant_topic)
    }

    /// The payload column and the `encoding` that turns it into the value.
    fn value(
        &mut self,
        is_connector: bool,
        envelope: &[ValueField],
        topic_prefix: &str,
    ) -> (Field, Option<Value>) {
        const SETTING: &str = "table.field.event.payload";
        let converter = self.converter("value.converter", is_connector);
        let name = self.take(SETTING).unwrap_or_else(|| "payload".to_owned());
        let tombstone = self.take_is("route.tombstone.on.empty.payload", "true");
        let expand = self.take_is("table.expand.json.payload", "true");
        let nulls = self.take_is("table.json.payload.null.behavior", "optional_bytes");
        let empty_arrays =
            self.take_is("table.json.payload.empty.array.behavior", "optional_string");

        let has_schema_version = self.take("table.field.event.schema.version").is_some();
        let adjusts_schema_names =
            self.settings.take_or("schema.name.adjustment.mode", "none") != "none";
        let raw_bytes = self.settings.take_or("binary.handling.mode", "bytes") == "bytes";
        let is_bytea = self
            .table
            .columns
            .iter()
            .any(|column| column.name == name && column.type_name == "bytea");

        if converter == Converter::Bytes {
            if !(is_bytea && raw_bytes && envelope.is_empty()) {
                let text = "a binary converter needs a bytea payload, binary.handling.mode=bytes and no envelope fields";
                self.settings.block("value.converter", text);
            }
            return (
                Field::text(&name),
                Some(json!({ "converter": "bytes", "tombstone": tombstone })),
            );
        }

        let (payload, schema) = self.field(SETTING, &name);
        if payload.kind != Kind::Text {
            self.block(SETTING, format!("column {name} must be text or JSON"));
        }

        for ValueField { field, .. } in envelope {
            self.check_date(field, converter);
        }

        let schemas = converter == Converter::Json { schemas: true };
        let mut encoding = serde_json::Map::new();
        if converter != Converter::String {
            encoding.insert("converter".to_owned(), json!("json"));
        }
        if schemas {
            encoding.insert("schema".to_owned(), json!(schema));
        }
        if tombstone {
            encoding.insert("tombstone".to_owned(), json!(true));
        }
        if expand {
            let options = json!({ "name": name, "nulls": nulls, "emptyArrays": empty_arrays });
            encoding.insert("expand".to_owned(), options);
        }
        if !envelope.is_empty() {
            let describe = |ValueField { name, field, schema }: &ValueField| {
                let schema = schemas.then_some(schema);
                json!({ "name": name, "string": field.kind.is_string(), "schema": schema })
            };
            let fields: Vec<_> = envelope.iter().map(describe).collect();
            let namespace = format!("{topic_prefix}.{}", self.table.debezium_name);
            encoding
                .insert("envelope".to_owned(), json!({ "namespace": namespace, "fields": fields }));
        }

        if schemas && !envelope.is_empty() {
            if has_schema_version {
                self.block(
                    "table.field.event.schema.version",
                    "the version of the value's schema is not reproduced",
                );
            }

            if adjusts_schema_names {
                self.settings.block("schema.name.adjustment.mode", "schema names are not adjusted");
            }

            let text = "the value's schema is named after each row's own route; Debezium reuses the first one that it saw";
            self.settings.note(&self.key("table.fields.additional.placement"), text);
        }
        (payload, (!encoding.is_empty()).then(|| encoding.into()))
    }

    /// Applies a key or header converter to a column and its schema.
    fn convert(&mut self, (field, schema): (Field, String), converter: Converter) -> Field {
        self.check_date(&field, converter);
        match converter {
            Converter::Json { schemas } => {
                Field { json: true, schema: schemas.then_some(schema), ..field }
            }
            Converter::SimpleHeader if self.is_java_date(&field) => Field {
                digits: Some(JAVA_DATE_DIGITS),
                default: field.default.as_ref().map(|_| "00:00:00.000Z".to_owned()),
                ..field
            },
            _ => field,
        }
    }

    /// Whether the converter receives the column as a `java.util.Date`.
    fn is_java_date(&self, field: &Field) -> bool {
        self.time == Some(TimeMode::Connect) && matches!(field.kind, Kind::Date | Kind::Millis)
    }

    fn check_date(&mut self, field: &Field, converter: Converter) {
        if converter == Converter::String && self.is_java_date(field) {
            let text = format!(
                "the string converter writes column {} in the Connect worker's time zone, which is not reproduced",
                field.column
            );
            self.settings.block("time.precision.mode", text);
        }
    }
}
