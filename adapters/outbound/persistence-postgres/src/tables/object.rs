//! A line of `objects.sql`: a table, view or sequence, or a part of a table.

use std::sync::LazyLock;

/// The objects that the migrations create.
pub(super) static EXPECTED: LazyLock<Vec<Object<'static>>> =
    LazyLock::new(|| include_str!("expected.tsv").lines().filter_map(Object::parse).collect());

/// Whether a migration creates the table, view or sequence.
pub(super) fn is_ours(relation: &str) -> bool {
    EXPECTED.iter().any(|object| object.is_relation() && object.name == relation)
}

/// A table with its parts, or a view, as the migrations create it.
pub(super) fn expected_parts<'a>(relation: &str) -> impl Iterator<Item = Object<'a>> {
    let belongs =
        move |it: &Object<'_>| it.table == relation || it.kind == "view" && it.name == relation;
    EXPECTED.iter().copied().filter(belongs)
}

/// Names are SQL identifiers, quoted where necessary, and without the schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Object<'a> {
    pub(super) kind: &'a str,
    /// The table that it is or belongs to; empty for a view or a sequence.
    pub(super) table: &'a str,
    pub(super) name: &'a str,
    pub(super) definition: Definition<'a>,
}

/// An absent text is empty, and `columns` are separated by commas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Definition<'a> {
    /// That of an identity column has no `start`.
    Sequence {
        options: &'a str,
        start: &'a str,
    },
    Table {
        partition_key: &'a str,
        parent: &'a str,
        bound: &'a str,
    },
    Column(Column<'a>),
    Constraint {
        text: &'a str,
        columns: &'a str,
    },
    /// One with an expression has no `columns`.
    Index {
        is_unique: bool,
        text: &'a str,
        columns: &'a str,
        is_valid: bool,
    },
    Trigger {
        text: &'a str,
        is_enabled: bool,
    },
    View {
        is_invoker: bool,
        query: &'a str,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Column<'a> {
    /// With its collation.
    pub(super) data_type: &'a str,
    pub(super) is_required: bool,
    /// The clause that begins with `DEFAULT` or `GENERATED`.
    pub(super) source: &'a str,
}

impl<'a> Object<'a> {
    /// Parses the tab-separated kind, table and name, and up to four fields that depend on the
    /// kind. Most flags are set by any text: `NOT NULL`, uniqueness, an invalid index and a
    /// disabled trigger. Returns `None` for a comment.
    pub(super) fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.split('\t');
        let [kind, table, name, first, second, third, fourth] =
            std::array::from_fn(|_| fields.next().unwrap_or_default());

        let definition = match kind {
            "sequence" => Definition::Sequence { options: first, start: second },
            "table" => Definition::Table { partition_key: first, parent: second, bound: third },
            "column" => Definition::Column(Column {
                data_type: first,
                is_required: !second.is_empty(),
                source: third,
            }),
            "constraint" => Definition::Constraint { text: first, columns: second },
            "index" => Definition::Index {
                is_unique: !first.is_empty(),
                text: second,
                columns: third,
                is_valid: fourth.is_empty(),
            },
            "trigger" => Definition::Trigger { text: first, is_enabled: second.is_empty() },
            "view" => Definition::View { is_invoker: first == "true", query: second },
            _ => return None,
        };
        Some(Self { kind, table, name, definition })
    }

    pub(super) fn is_relation(&self) -> bool {
        matches!(self.kind, "table" | "view" | "sequence")
    }

    pub(super) fn is_column(&self) -> bool {
        self.kind == "column"
    }

    /// The table that it is a partition of.
    pub(super) fn parent(&self) -> Option<&'a str> {
        match self.definition {
            Definition::Table { parent, .. } => parent.strip_prefix("countersign."),
            _ => None,
        }
    }

    /// Its kind and name, for a message.
    pub(super) fn label(&self) -> String {
        let Self { kind, table, name, .. } = self;
        if self.is_relation() {
            format!("{kind} countersign.{name}")
        } else {
            format!("{kind} {name} on countersign.{table}")
        }
    }

    /// The statement that applies `action` to its table.
    pub(super) fn alter_table(&self, action: impl std::fmt::Display) -> String {
        format!("ALTER TABLE countersign.{} {action}", self.table)
    }

    /// The statement that creates it. A table is created without its parts.
    pub(super) fn create(&self) -> String {
        let Self { table, name, .. } = self;
        match self.definition {
            Definition::Sequence { options, start } => {
                format!("CREATE SEQUENCE countersign.{name} {options} START {start}")
            }
            Definition::Table { parent: "", .. } => format!("CREATE TABLE countersign.{name} ()"),
            Definition::Table { parent, bound, .. } => {
                format!("CREATE TABLE countersign.{name} PARTITION OF {parent} {bound}")
            }
            Definition::Column(Column { data_type, is_required, source }) => {
                let required = if is_required { " NOT NULL" } else { "" };
                let action = format!("ADD COLUMN {name} {data_type}{required} {source}");
                self.alter_table(action.trim_end())
            }
            Definition::Constraint { text, .. } => {
                // Rows from the time without it must not keep it from checking new ones.
                let can_skip_validation =
                    text.starts_with("CHECK") || text.starts_with("FOREIGN KEY");
                let validity = if can_skip_validation { " NOT VALID" } else { "" };
                self.alter_table(format_args!("ADD CONSTRAINT {name} {text}{validity}"))
            }
            Definition::Index { is_unique, text, .. } => {
                let unique = if is_unique { "UNIQUE " } else { "" };
                format!("CREATE {unique}INDEX {name} ON countersign.{table} {text}")
            }
            Definition::Trigger { text, .. } => format!("CREATE {text}"),
            Definition::View { is_invoker, query } => {
                let options = if is_invoker { " WITH (security_invoker)" } else { "" };
                format!("CREATE VIEW countersign.{name}{options} AS {query}")
            }
        }
    }

    /// The statement that removes a constraint, an index or a trigger.
    pub(super) fn remove(&self) -> String {
        let Self { table, name, .. } = self;
        match self.definition {
            Definition::Index { .. } => format!("DROP INDEX countersign.{name}"),
            Definition::Trigger { .. } => format!("DROP TRIGGER {name} ON countersign.{table}"),
            _ => self.alter_table(format_args!("DROP CONSTRAINT {name}")),
        }
    }

    /// The columns of a primary key, a unique constraint or a unique index.
    pub(super) fn unique_columns(&self) -> Option<&'a str> {
        match self.definition {
            Definition::Constraint { text, columns } => {
                (text.starts_with("PRIMARY KEY") || text.starts_with("UNIQUE")).then_some(columns)
            }
            Definition::Index { is_unique, columns, .. } => is_unique.then_some(columns),
            _ => None,
        }
    }
}
