//! Plans the takeover of an outbox table that an application polls.
//! A SQL view gives each row's record and status.

use super::{Draft, PlanError, Planner, Remark, Request, View};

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

        let type_in = |relation: &super::Table, name: &str| {
            let column = relation.columns.iter().find(|column| column.name == name);
            column.map(|column| column.type_name.clone())
        };
        view.name.clone_from(&view_definition.name);
        let has_row_id = type_in(&view_definition, "row_id").is_some();
        view.row_column = String::from(if has_row_id { "row_id" } else { "id" });

        let mut problems = Vec::new();
        for (column, meaning) in [
            ("status", "PENDING, FAILED, DEAD, PUBLISHED or IN_FLIGHT"),
            ("sort_key", "the order in which the poller sends"),
        ] {
            if type_in(&view_definition, column).is_none() {
                problems.push((
                    "--view",
                    format!("view {} needs a column {column}: {meaning}", view.name),
                ));
            }
        }

        let id_type = type_in(&table, &view.table_column);
        if id_type.is_none() || id_type != type_in(&view_definition, &view.row_column) {
            let text = format!(
                "view {} needs a column id or row_id with the value and type of column {} of {}",
                view.name, view.table_column, table.name
            );
            problems.push(("--id-column", text));
        }

        if !problems.is_empty() {
            let remark = |(setting, text): (&str, String)| Remark {
                setting: setting.to_owned(),
                text,
                blocking: true,
            };
            let remarks = problems.into_iter().map(remark).collect();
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
