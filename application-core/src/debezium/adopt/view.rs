//! Plans the takeover of an outbox table that an application polls.
//! A SQL view gives each row's record and status.

use super::{Draft, PlanError, Planner, Remark, Request, View};

/// The router settings that give the view's columns their meaning, unless the request overrides
/// them.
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
        let declared = self
            .tables
            .describe(&view.name)
            .await?
            .ok_or_else(|| PlanError::NoTable(view.name.clone()))?;

        let type_in = |relation: &super::Table, name: &str| {
            let column = relation.columns.iter().find(|column| column.name == name);
            column.map(|column| column.type_name.clone())
        };
        view.name.clone_from(&declared.name);
        view.row_column = type_in(&declared, "row_id").map_or("id", |_| "row_id").to_owned();

        let mut problems = Vec::new();
        for (column, meaning) in [
            ("status", "PENDING, FAILED, DEAD, PUBLISHED or IN_FLIGHT"),
            ("sort_key", "the order in which the poller sends"),
        ] {
            if type_in(&declared, column).is_none() {
                problems.push((
                    "--view",
                    format!("view {} needs a column {column}: {meaning}", view.name),
                ));
            }
        }

        let id_type = type_in(&table, &view.table_column);
        if id_type.is_none() || id_type != type_in(&declared, &view.row_column) {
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

        request.table = declared.name;
        let mut draft = self.plan(request).await?;
        if let Some(plan) = &mut draft.plan {
            (plan.table, plan.source, plan.mapping.view) = (table.name, None, Some(view));
        }
        Ok(draft)
    }
}
