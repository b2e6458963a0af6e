//! The text forms of Kafka Connect values: those of `JsonConverter`, and the `toString` that
//! `StringConverter` uses.

/// A JSON string. Unlike `serde_json`, Jackson writes upper-case escapes and escapes surrogate
/// pairs.
pub(crate) fn quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');

    for letter in text.chars() {
        match letter {
            '"' => quoted += r#"\""#,
            '\\' => quoted += r"\\",
            '\u{8}' => quoted += r"\b",
            '\t' => quoted += r"\t",
            '\n' => quoted += r"\n",
            '\u{c}' => quoted += r"\f",
            '\r' => quoted += r"\r",
            ' '..='\u{ffff}' => quoted.push(letter),
            _ => {
                for unit in letter.encode_utf16(&mut [0; 2]) {
                    quoted += &format!(r"\u{unit:04X}");
                }
            }
        }
    }
    quoted + "\""
}

/// `Double.toString`, for a finite number.
pub(super) fn double(number: f64) -> String {
    // Java uses scientific notation outside this range, and always writes a fractional digit.
    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return format!("{number:?}");
    }
    let text = format!("{number:E}");
    if text.contains('.') { text } else { text.replace('E', ".0E") }
}

/// A struct, as JSON or else in the `toString` form `Struct{a=1}`, which omits null fields.
pub(super) fn struct_value<'a>(
    fields: impl Iterator<Item = (&'a str, Option<String>)>,
    json: bool,
) -> String {
    let field = |(name, value): (&str, Option<String>)| {
        if json {
            Some(format!("{}:{}", quote(name), value.as_deref().unwrap_or("null")))
        } else {
            Some(format!("{name}={}", value?))
        }
    };
    let fields: Vec<_> = fields.filter_map(field).collect();
    let prefix = if json { "" } else { "Struct" };
    format!("{prefix}{{{}}}", fields.join(","))
}

/// A struct's schema, from the name and schema of each field. Every schema here is JSON text
/// without its outer braces.
pub(super) fn struct_schema(
    fields: Vec<(&str, String)>,
    optional: bool,
    name: Option<&str>,
) -> String {
    let field = |(name, members)| format!(r#"{{{members},"field":{}}}"#, quote(name));
    let fields: Vec<_> = fields.into_iter().map(field).collect();
    let name = name.map(|name| format!(r#","name":{}"#, quote(name)));
    format!(
        r#""type":"struct","fields":[{}],"optional":{optional}{}"#,
        fields.join(","),
        name.unwrap_or_default()
    )
}
