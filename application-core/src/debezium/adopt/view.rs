//! Plans the takeover of an outbox table that an application polls.
//! A SQL view gives each row's record and status. The result is a `Draft`: either a plan, which
//! maps rows to records, or blocking remarks, each of which names the option at fault.

use super::{Draft, PlanError, Planner, Remark, Request, Table, View};

/// The view is planned like a table of Debezium's event router. These router settings give its
/// columns their meaning, unless the request overrides them.
const SETTINGS: [(&str, &str); 3] = [
    ("table.field.event.key", "key"),
    ("route.by.field", "topic"),
    ("route.topic.replacement", "${routedByValue}"),
];

impl Planner<'_> {
    /// Plans the adoption of `request.table` through a view, whose `row_column` is determined here.
    pub async fn plan_polled(
        &self,
        mut request: Request,
        mut view: View,
    ) -> Result<Draft, PlanError> {
        let table =
            self.tables.describe(&request.table).await?.ok_or(PlanError::NoTable(request.table))?;
        let view_definition = self
            .tables
            .describe(&view.name)
            .await?
            .ok_or_else(|| PlanError::NoTable(view.name.clone()))?;

        view.name.clone_from(&view_definition.name);
        let has_row_id = column_type(&view_definition, "row_id").is_some();
        view.row_column = String::from(if has_row_id { "row_id" } else { "id" });

        let remarks = check_view_columns(&table, &view, &view_definition);
        if !remarks.is_empty() {
            return Ok(Draft { plan: None, remarks });
        }

        for (key, value) in SETTINGS {
            request.config.0.entry(key.to_owned()).or_insert_with(|| value.to_owned());
        }

        // The mapping is planned on the view's columns, and then attached to the table.
        request.table = view_definition.name;
        let mut draft = self.plan(request).await?;
        if let Some(plan) = &mut draft.plan {
            plan.table = table.name;
            plan.source = None;
            plan.mapping.view = Some(view);
        }
        Ok(draft)
    }
}

/// A blocking remark for each column that the view needs and lacks.
fn check_view_columns(table: &Table, view: &View, view_definition: &Table) -> Vec<Remark> {
    let mut remarks = Vec::new();
    for (column, meaning) in [
        ("status", "PENDING, FAILED, DEAD, PUBLISHED or IN_FLIGHT"),
        ("sort_key", "the order in which the poller sends"),
    ] {
        if column_type(view_definition, column).is_none() {
            let text = format!("view {} needs a column {column}: {meaning}", view.name);
            remarks.push(Remark::blocking("--view", text));
        }
    }

    // The view's `row_column` identifies a row of the table by the value of its `table_column`.
    let id_type = column_type(table, &view.table_column);
    if id_type.is_none() || id_type != column_type(view_definition, &view.row_column) {
        let text = format!(
            "view {} needs a column id or row_id with the value and type of column {} of {}",
            view.name, view.table_column, table.name
        );
        remarks.push(Remark::blocking("--id-column", text));
    }
    remarks
}

/// `None` if the table or view has no such column.
fn column_type<'a>(relation: &'a Table, name: &str) -> Option<&'a str> {
    let column = relation.columns.iter().find(|column| column.name == name)?;
    Some(&column.type_name)
}
