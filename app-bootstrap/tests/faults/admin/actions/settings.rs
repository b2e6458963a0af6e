//! Server and topic settings that are wrong for a while.

use crate::admin::world::World;
use crate::scene::eventually;
use rdkafka::admin::{AdminOptions, AlterConfig, ResourceSpecifier};

/// Makes the server read-only by default, as a provider does when the disk fills up, and writable again.
pub(super) async fn make_read_only(world: &mut World, _: usize) {
    for (value, is_reported) in [("on", true), ("DEFAULT", false)] {
        let set = format!("ALTER SYSTEM SET default_transaction_read_only = {value}");
        world.sql.execute(&set).await;
        world.sql.execute("SELECT pg_reload_conf()").await;
        await_reports(world, "DATABASE_READ_ONLY", is_reported).await;
    }
}

/// Sets a retention that is too short to be safe, though longer than a run, and resets it.
pub(super) async fn shorten_retention(world: &mut World, _: usize) {
    let (admin, options) = (world.scene.admin(), AdminOptions::new());
    let topic = ResourceSpecifier::Topic(&world.scene.topic);
    world.await_startup().await;
    for (millis, is_reported) in [("7200000", true), ("604800000", false)] {
        let change = AlterConfig::new(topic).set("retention.ms", millis);
        let altered = admin.alter_configs([&change], &options).await.unwrap();
        assert!(altered[0].is_ok(), "{altered:?}");
        eventually("the topic has its new retention", async || {
            let described = admin
                .describe_configs([&topic], &options)
                .await
                .ok()?
                .pop()?
                .ok()?;
            (described.get("retention.ms")?.value.as_deref() == Some(millis)).then_some(())
        })
        .await;
        // A reload checks the topics at once, instead of within a minute.
        for process in &world.processes {
            process.signal("-HUP");
        }
        await_reports(world, "TOPIC_NOT_DURABLE", is_reported).await;
    }
}

/// Waits until every process reports a finding, or none does.
async fn await_reports(world: &World, code: &str, is_reported: bool) {
    for process in &world.processes {
        eventually(&format!("{code} is reported: {is_reported}"), async || {
            let readiness = world.readiness(process)?;
            let mut reasons = readiness["reasons"].as_array()?.iter();
            (reasons.any(|reason| reason["code"] == code) == is_reported).then_some(())
        })
        .await;
    }
}
