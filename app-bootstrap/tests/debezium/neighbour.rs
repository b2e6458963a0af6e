//! An application's own connector works in a database that also has Countersign's schema.

/// Slow tests, which run before a release.
mod release_tier {
    use crate::app::TestApp;
    use crate::connect::{Connect, records, source_config};
    use sqlx::Executor as _;

    /// With only an exclude list, Debezium adds each of our tables to its publication by name,
    /// which PostgreSQL refuses for an unlogged table.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_filtered_publication_with_only_an_exclude_list_can_be_created() {
        let app = TestApp::ready().await;
        let mut session = app.connect().await;
        let tables =
            "CREATE TABLE orders (id integer PRIMARY KEY); CREATE TABLE secrets (id integer)";
        session.execute(tables).await.unwrap();

        // Every table's changes go to the app's topic.
        let mut config = source_config(&app, &app.topic);
        let settings = [
            ("publication.autocreate.mode", "filtered"),
            ("table.exclude.list", "public.secrets"),
            ("transforms", "route"),
            ("transforms.route.type", "org.apache.kafka.connect.transforms.RegexRouter"),
            ("transforms.route.regex", ".*"),
            ("transforms.route.replacement", &app.topic),
        ];
        config.0.extend(settings.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let connect = Connect::new(&app).await;
        connect.start(&app.topic, &config).await;

        // An append inserts a lock, a queue row and an event. Locking the row again is no change.
        app.append([1, 1].into_iter()).await;
        session.execute("INSERT INTO orders VALUES (1)").await.unwrap();

        let records = records(&app, &app.topic, 6).await;
        let changes_of = |table: &str| {
            let source = format!(r#""table":"{table}""#);
            let values = records.iter().filter_map(|record| record.value.as_deref());
            values.filter(|value| String::from_utf8_lossy(value).contains(&source)).count()
        };
        assert_eq!(["outbox_aggregate_lock", "outbox_event", "orders"].map(changes_of), [1, 2, 1]);
    }
}
