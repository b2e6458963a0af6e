//! An application may serialize Avro or Protobuf itself, into its own outbox table that the relay
//! publishes (an adopted table). The bytes must reach Kafka unchanged. This runs the guide's recipe
//! with Confluent's serializers and a real schema registry.

mod release_tier {
    use crate::adopt_fixture::{adopt_command, empty_app, execute, run_expecting_exit};
    use crate::connect::records;
    use crate::server::Server;
    use serde_json::json;
    use testkit::service::registry::{convert, request, write_schema};

    const EXIT_SUCCESS: i32 = 0;
    const GUIDE: &str = include_str!("../../../docs/guides/schema-registry.md");

    /// The recipe's first code block in this language.
    fn guide_block(language: &str) -> &'static str {
        let (_, recipe) = GUIDE.split_once("## Serialize in the application").unwrap();
        recipe.split("```").find_map(|block| block.strip_prefix(language)).unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_adopted_table_carries_avro_and_protobuf_unchanged() {
        let mut registry = Server::start("registry", &[]);
        let (url, app) = (registry.url().await, empty_app().await);
        let mut database = app.connect().await;
        execute(&mut database, guide_block("sql\n")).await;

        let formats =
            ["avro", "protobuf"].map(|format| (format, format!("{}.{format}", app.topic)));
        for (_, topic) in &formats {
            app.create_topic(topic, 1).await;
            // Turns the guide's first shell command into arguments for this topic.
            let plan = guide_block("sh\n")
                .replace("\\\n", "")
                .replace(['\'', '"'], "")
                .replace("$KAFKA", &app.brokers)
                .replace("orders", topic);
            app.run(&plan.lines().next().unwrap().split_whitespace().skip(1).collect::<Vec<_>>());
        }

        app.run(&["migrate"]);
        let _relay = app.serve();
        run_expecting_exit(EXIT_SUCCESS, &mut adopt_command(&app, &["apply", "outbox"]));

        for (format, topic) in &formats {
            // `convert` runs Confluent's serializer on a payload, or its deserializer on bytes.
            let (schema, payload) = (write_schema(&app, format, 1), json!({"item": "café"}));
            let encoded = convert(&app, &url, &[request(topic, &schema, &payload)]).remove(0);
            let bytes: Vec<u8> = serde_json::from_value(encoded).unwrap();
            let written: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            let insert = format!(
                r"INSERT INTO outbox (aggregatetype, aggregateid, payload) VALUES ('{topic}', 'order-1', '\x{written}')"
            );
            execute(&mut database, &insert).await;

            let value = records(&app, topic, 1).await.remove(0).value.unwrap();
            assert_eq!(value, bytes);
            assert_eq!(convert(&app, &url, &[request(topic, &schema, &json!(value))]), [payload]);
        }
    }
}
