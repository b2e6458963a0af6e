//! `countersign preflight`: checks a profile against its database, brokers and receivers.
//!
//! `countersign prepare` runs the same checks at each *stage* of a rollout. Only the last stage, or
//! a standalone run, expects the schema to be migrated and the contracts to be published.
//!
//! Invariant: the checks change nothing.
//! All problems are reported in one run, each with its remedy.

mod adoption;
mod appends;
mod brokers;
mod catalog;
mod clusters;
mod findings;
mod memory;
mod original_topics;
mod receivers;
mod registry;
mod roles;
mod streams;
mod subscriptions;

pub(super) use findings::Stage;

use crate::config::{Environment, Profile, Secret};
use crate::release::cards::Tuple;
use crate::runtime::database::{DATABASE, DatabaseUrl, open};
use crate::runtime::process::wall_clock;
use application_core::BrokerKind;
use application_core::catalog::CatalogStore as _;
use application_core::store::StoreError;
use domain_core::instant::DatabaseInstant;
use findings::{Findings, Verdict};
use inbound_cli::{Exit, print_line};
use outbound_persistence_postgres::{Destination, Fitness, PostgresStore};
use serde_json::json;
use std::process::ExitCode;

/// A larger skew distorts event ages and certificate validity.
const MAX_CLOCK_SKEW_MICROS: u64 = 5_000_000;

pub(crate) async fn preflight(profile: &Profile, json: bool) -> anyhow::Result<ExitCode> {
    finish(profile, Stage::Standalone, json).await
}

/// Runs the checks of a last stage, and returns the exit code.
pub(super) async fn finish(
    profile: &Profile,
    stage: Stage,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let ready = passes(profile, stage, json).await?;
    Ok(if ready { Exit::Done } else { Exit::NotReady }.into())
}

/// Runs the checks of a stage. Prints their results if one has failed, or if the stage is the last.
pub(super) async fn passes(profile: &Profile, stage: Stage, json: bool) -> anyhow::Result<bool> {
    let mut findings = Findings { stage, results: Vec::new() };
    // A *card* is a capability with the tests that it must pass. Production accepts only a
    // combination of database, broker and login that this build was tested with.
    match Tuple::of(profile).admit(profile.environment) {
        Ok(()) if json => findings.pass("cards", "this build supports the profile"),
        // A reader needs to know about cards only when they refuse the profile.
        Ok(()) => {}
        Err(refused) => findings.fail("cards", refused.to_string()),
    }

    check_production_safeguards(profile, &mut findings);
    memory::check(profile, &mut findings);
    let bound = check_database(profile, &mut findings).await;
    receivers::check(profile, &mut findings).await;

    if let Some(authenticator) = profile.authenticator() {
        for (key, result) in authenticator.preflight().await {
            findings.record(key, "usable for authentication", result.err().as_slice());
        }
        if let Some(warning) = authenticator.approval_warning().await {
            findings.warn("operators.person-claim", warning);
        }
    }

    match profile.broker() {
        BrokerKind::PostgreSql => {}
        BrokerKind::JetStream => {
            streams::check(profile, &mut findings).await;
            if !bound.is_empty() {
                original_topics::check(profile, None, &mut findings).await;
            }
        }
        _ => brokers::check(profile, &bound, &mut findings).await,
    }

    let ready = !findings.results.iter().any(|(_, verdict)| matches!(verdict, Verdict::Failed(_)));
    if ready && !stage.is_last() {
        return Ok(true);
    }

    print_results(findings, json)?;
    Ok(ready)
}

fn print_results(findings: Findings, json: bool) -> anyhow::Result<()> {
    for (check, verdict) in findings.results {
        match (json, verdict) {
            (true, Verdict::Passed(_)) => print_line(json!({ "looked-at": check, "wrong": null }))?,
            (true, Verdict::Warning(why)) => {
                print_line(json!({ "looked-at": check, "wrong": null, "warning": why }))?
            }
            (true, Verdict::Failed(why)) => {
                print_line(json!({ "looked-at": check, "wrong": why }))?
            }
            (false, Verdict::Passed(result)) => {
                print_line(format_args!("  {check}: ok, {result}"))?
            }
            (false, Verdict::Warning(why)) => print_line(format_args!("? {check}: {why}"))?,
            (false, Verdict::Failed(why)) => print_line(format_args!("! {check}: {why}"))?,
        }
    }
    Ok(())
}

/// Warns about optional safeguards that a production profile lacks.
fn check_production_safeguards(profile: &Profile, findings: &mut Findings) {
    if profile.environment != Environment::Production {
        return;
    }

    if profile.operators.is_none() {
        findings.warn(
            "operators.listen",
            "not set, so failed events can be resolved only with database credentials; \
             see docs/guides/operators.md",
        );
    }

    if profile.kafka.evidence.is_none() && profile.broker() == BrokerKind::Kafka {
        findings.warn(
            "kafka.evidence",
            "not set, so the cluster's identity and ACLs are not attested; \
             see docs/guides/provisioning-evidence.md",
        );
    }
}

/// A profile key and its database URL.
type User<'p> = (&'static str, &'p Secret);

/// The profile's database users, each with the roles that it needs.
pub(super) fn database_users(profile: &Profile) -> Vec<(User<'_>, Vec<&'static str>)> {
    let DatabaseUrl { key, secret: url } = DatabaseUrl::of_operators(profile);
    let mut roles = vec!["countersign_relay"];
    if !profile.subscriptions.is_empty() {
        roles.push("countersign_consumer");
    }
    if key == DATABASE && profile.operators.is_some() {
        roles.push("countersign_operator");
    }

    let mut users = vec![((DATABASE, &profile.database), roles)];
    if key != DATABASE {
        users.push(((key, url), vec!["countersign_operator"]));
    }
    users
}

/// Checks the database as each of the profile's users, and returns the published destinations.
async fn check_database(profile: &Profile, findings: &mut Findings) -> Vec<Destination> {
    let is_before_migration = findings.stage == Stage::BeforeMigration;
    // The first user is the relay's, and its store runs the remaining checks.
    let mut relay = None;
    for (user, roles) in database_users(profile) {
        let store = check_connection(
            profile,
            user,
            if is_before_migration { &[] } else { &roles },
            findings,
        )
        .await;
        relay.get_or_insert(store);
    }

    match relay.flatten() {
        // The schema may be absent, old or not yet readable.
        Some(store) if is_before_migration => store.destinations().await.unwrap_or_default(),
        Some(store) => check_installation(profile, &store, findings).await,
        None => Vec::new(),
    }
}

/// Checks the database with the URL of a profile key. Returns `None` if it is unreachable.
async fn check_connection(
    profile: &Profile,
    (key, url): (&'static str, &Secret),
    roles: &[&str],
    findings: &mut Findings,
) -> Option<PostgresStore> {
    let store = match open(profile, key, url) {
        Ok(store) => store,
        Err(error) => {
            // Skip the outermost error, which only repeats the key.
            let causes: Vec<_> = error.chain().skip(1).map(ToString::to_string).collect();
            findings.fail(key, causes.join(": "));
            return None;
        }
    };
    let server = async { Ok::<_, StoreError>((store.platform().await?, store.fitness().await?)) };

    let (mut platform, mut fitness) = match server.await {
        Ok(server) => server,
        Err(error) => {
            findings.fail(key, crate::chain(&error));
            return None;
        }
    };

    if let Some(reason) = platform.unsupported.take() {
        findings.fail(key, reason);
        return None;
    }

    if key == DATABASE && findings.stage != Stage::BeforeMigration {
        self::roles::check(&store, &platform, findings).await;
    }

    if key == DATABASE && profile.postgres.requires_own_users {
        self::roles::check_exposure(profile, &store, findings).await;
    }

    if key == DATABASE && profile.postgres.max_connections * 2 > platform.connection_limit {
        findings.warn(
            "postgres.max-connections",
            format!(
                "{} per process is more than half of the {} connections that this user may open; \
                 lower it or raise the limit, so that applications and a second relay can connect",
                profile.postgres.max_connections, platform.connection_limit
            ),
        );
    }

    // Storage that is declared durable replaces `fsync`, but not synchronous commits.
    fitness.durable |= profile.postgres.has_durable_storage && !platform.asynchronous_commit;
    let now = wall_clock();
    let user = store.quoted_user().await;
    let failures = database_problems(&fitness, roles, user.as_deref().unwrap_or("the user"), now);
    findings.record(key, "connected to a durable primary", &failures);
    for warning in store.url_warnings().into_iter().chain(platform.warning) {
        findings.warn(key, warning);
    }
    Some(store)
}

/// The server settings and missing roles that make the database unusable or unsafe for an outbox.
fn database_problems(
    fitness: &Fitness,
    roles: &[&str],
    user: &str,
    now: DatabaseInstant,
) -> Vec<String> {
    let skew = fitness.clock.epoch_micros().abs_diff(now.epoch_micros());
    let checks = [
        (
            fitness.standby,
            "the server is a read-only standby: connect to the primary, or add target_session_attrs=read-write to \
             the URL",
        ),
        (
            !fitness.durable,
            "commits can be lost in a crash: set fsync, full_page_writes and synchronous_commit to on. If the storage \
             layer replaces the first two, as on Neon, set postgres.storage = \"durable\"",
        ),
        (
            skew > MAX_CLOCK_SKEW_MICROS,
            "the database's clock differs from this host's by more than 5 seconds: synchronise both with NTP",
        ),
    ];
    let problems =
        checks.into_iter().filter(|(failed, _)| *failed).map(|(_, message)| message.to_owned());

    let missing = roles.iter().filter(|role| !fitness.roles.iter().any(|granted| granted == *role));
    let missing = missing.map(|role| {
        let alternative = if *role == "countersign_operator" {
            ", or set operators.database to a user who has it"
        } else {
            ""
        };
        format!(
            "the database user lacks a role: run `countersign migrate`, then \
                 GRANT {role} TO {user}{alternative}"
        )
    });
    problems.chain(missing).collect()
}

/// Checks that the schema is complete and current, and that this profile may use the database.
async fn check_schema(
    profile: &Profile,
    store: &PostgresStore,
    are_tables_intact: bool,
    findings: &mut Findings,
) -> Result<(), StoreError> {
    if let Some(reason) = crate::runtime::schema_watch::dropped_tables(store).await {
        findings.fail("schema", reason);
        return Ok(());
    }
    if !store.is_migrated().await? {
        let pending = "migrations are pending; run `countersign migrate`. If your own migration \
                       tool installs the schema, add a new migration file from \
                       `countersign migrate --sql`";
        findings.fail("schema", pending);
        return Ok(());
    }

    if let Some(reason) = crate::runtime::development_mark::rejection(profile, store).await? {
        findings.fail("environment", reason);
    }

    if let Some(sign) = store.copy_sign().await? {
        findings.fail("database copy", sign.to_string());
    }

    store.check_consistency().await?;
    if let Some(finding) = store.citus_finding().await? {
        findings.fail("schema", finding.text);
        return Ok(());
    }

    let drift = "functions or privileges differ from the installed ones, as after a restore with \
                 --no-acl or a change of a function's search_path; run `countersign migrate`";
    if !store.has_drifted().await? {
        if are_tables_intact {
            findings.pass("schema", "up to date");
        }
    } else if store.platform().await?.missing_roles.is_empty() {
        findings.warn("schema", drift);
    } else {
        // This is a restore to a server without the roles, not a single-user installation.
        findings.fail("schema", drift);
    }
    Ok(())
}

/// Checks that the schema exists, and compares the contracts of the profile with the published
/// ones.
async fn check_installation(
    profile: &Profile,
    store: &PostgresStore,
    findings: &mut Findings,
) -> Vec<Destination> {
    let changes = match store.table_changes().await {
        Ok(changes) => changes,
        Err(error) => {
            findings.fail("schema", crate::chain(&error));
            return Vec::new();
        }
    };
    for change in &changes {
        findings.fail("schema", change.to_string());
    }

    // The other checks would take hidden rows for missing ones, and give the wrong advice.
    if changes.iter().any(|change| change.hides_rows) {
        return Vec::new();
    }

    if let Err(error) = check_schema(profile, store, changes.is_empty(), findings).await {
        findings.fail("schema", crate::chain(&error));
        return Vec::new();
    }

    adoption::check(store, findings).await;
    match store.published().await {
        Ok(published) => {
            catalog::check(profile, store, &published, findings).await;
            appends::check(store, findings).await;
            published.destinations()
        }
        Err(error) => {
            findings.fail("contracts", crate::chain(&error));
            Vec::new()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_all_database_problems_at_once() {
        let at = DatabaseInstant::from_epoch_micros;
        let fit = Fitness {
            version: 160_014,
            clock: at(10_000_000),
            standby: false,
            durable: true,
            roles: vec!["countersign_relay".to_owned()],
        };

        let roles = ["countersign_relay", "countersign_operator"];
        // The clocks are 4 seconds apart, which is within the limit.
        assert!(database_problems(&fit, &roles[..1], "relay", at(14_000_000)).is_empty());
        assert!(
            database_problems(&fit, &roles, "relay", at(14_000_000))[0]
                .contains("GRANT countersign_operator")
        );

        let unfit = Fitness {
            version: 160_014,
            clock: at(0),
            standby: true,
            durable: false,
            roles: Vec::new(),
        };
        // A standby, unsafe commits, a skew of 6 seconds, and two missing roles.
        assert_eq!(database_problems(&unfit, &roles, "relay", at(6_000_000)).len(), 5);
    }
}
