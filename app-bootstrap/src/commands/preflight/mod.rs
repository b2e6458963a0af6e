//! `countersign preflight`: checks a profile against its database, brokers and receivers.
//!
//! Invariant: the checks change nothing.
//! All problems are reported in one run, each with its remedy.

mod adoption;
mod appends;
mod brokers;
mod clusters;
mod findings;
mod memory;
mod receivers;
mod registry;
mod roles;
mod streams;

pub(super) use findings::Stage;

use crate::config::{Environment, Profile, Secret, Value};
use crate::release::cards::Tuple;
use crate::runtime::database::{DATABASE, check_topics, open, operator_url};
use crate::runtime::process::wall_clock;
use crate::runtime::webhook::unknown;
use application_core::relay::ports::PublishedContract;
use application_core::store::StoreError;
use contracts::load;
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
    match Tuple::of(profile).admit(profile.environment) {
        Ok(()) => findings.pass("cards", "this build supports the profile"),
        Err(refused) => findings.fail("cards", refused.to_string()),
    }

    production(profile, &mut findings);
    memory::check(profile, &mut findings);
    let bound = database(profile, &mut findings).await;
    receivers::check(profile, &mut findings).await;

    if let Some(authenticator) = profile.authenticator() {
        for (key, result) in authenticator.preflight().await {
            findings.record(key, "usable for authentication", result.err().as_slice());
        }
        if let Some(warning) = authenticator.approval_warning().await {
            findings.warn("operators.person-claim", warning);
        }
    }

    if profile.uses_jetstream() {
        streams::check(profile, &mut findings).await;
    } else {
        brokers::check(profile, &bound, &mut findings).await;
    }

    let ready = !findings.results.iter().any(|(_, verdict)| matches!(verdict, Verdict::Failed(_)));
    if ready && !stage.is_last() {
        return Ok(true);
    }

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
    Ok(ready)
}

/// Warns about optional safeguards that a production profile lacks.
fn production(profile: &Profile, findings: &mut Findings) {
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

    if profile.kafka.evidence.is_none() && !profile.uses_jetstream() {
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
    let (key, url) = operator_url(profile);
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
async fn database(profile: &Profile, findings: &mut Findings) -> Vec<Destination> {
    let is_early = findings.stage == Stage::BeforeMigration;
    let mut relay = None;
    for (user, roles) in database_users(profile) {
        let store =
            check_connection(profile, user, if is_early { &[] } else { &roles }, findings).await;
        relay.get_or_insert(store);
    }

    match relay.flatten() {
        // The schema may be absent, old or not yet readable.
        Some(store) if is_early => store.destinations().await.unwrap_or_default(),
        Some(store) => published(profile, &store, findings).await,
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

    let (platform, mut fitness) = match server.await {
        Ok(server) => server,
        Err(error) => {
            findings.fail(key, crate::chain(&error));
            return None;
        }
    };
    if key == DATABASE && findings.stage != Stage::BeforeMigration {
        self::roles::check(&platform, findings);
    }

    if let Some(reason) = platform.unsupported {
        findings.fail(key, reason);
        return None;
    }

    if key == DATABASE && profile.max_connections() * 2 > platform.connection_limit {
        findings.warn(
            "postgres.max-connections",
            format!(
                "{} per process is more than half of the {} connections that this user may open; \
                 lower it or raise the limit, so that applications and a second relay can connect",
                profile.max_connections(),
                platform.connection_limit
            ),
        );
    }

    fitness.durable |= profile.durable_storage() && !platform.asynchronous_commit;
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

async fn schema(
    profile: &Profile,
    store: &PostgresStore,
    findings: &mut Findings,
) -> Result<(), StoreError> {
    if let Some(reason) = crate::runtime::schema_watch::dropped_tables(store).await {
        findings.fail("schema", reason);
        return Ok(());
    }
    if !store.is_migrated().await? {
        findings.fail("schema", "migrations are pending; run `countersign migrate`");
        return Ok(());
    }

    if let Some(reason) = crate::runtime::development_mark::rejection(profile, store).await? {
        findings.fail("environment", reason);
    }

    store.check_consistency().await?;
    if let Some(finding) = store.citus_finding().await? {
        findings.fail("schema", finding.text);
        return Ok(());
    }

    let drift = "functions or privileges differ from the installed ones, as after a restore with --no-acl; run \
                 `countersign migrate`";
    if !store.has_drifted().await? {
        findings.pass("schema", "up to date");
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
async fn published(
    profile: &Profile,
    store: &PostgresStore,
    findings: &mut Findings,
) -> Vec<Destination> {
    if let Err(error) = schema(profile, store, findings).await {
        findings.fail("schema", crate::chain(&error));
        return Vec::new();
    }

    adoption::check(store, findings).await;
    let (contracts, bound) = match (store.contracts().await, store.destinations().await) {
        (Ok(contracts), Ok(bound)) => (contracts, bound),
        (Err(error), _) | (_, Err(error)) => {
            findings.fail("contracts", crate::chain(&error));
            return Vec::new();
        }
    };
    let longest = contracts.iter().max_by_key(|contract| contract.requeue_horizon);

    if let Some(contract) = longest.filter(|contract| contract.requeue_horizon > profile.keep) {
        findings.warn(
            "retention.period",
            format!(
                "{} is shorter than the {} requeue horizon of {}, so delivered events are \
                 deleted while they could still be resent; raise it to the horizon",
                Value::Span(profile.keep),
                Value::Span(contract.requeue_horizon),
                contract.name
            ),
        );
    }

    if let Err(error) = check_topics(profile, &bound) {
        findings.unpublished("topics", error.to_string());
    }

    let own = |destination: &Destination| {
        let mut names = profile.destinations.iter().map(|own| own.id.as_str());
        names.any(|name| name == destination.name)
    };

    let tenants = bound.iter().filter(|bound| own(bound));
    if let Some(one) = tenants.clone().find(|contract| contract.tenants != profile.tenants) {
        findings.unpublished(
            "tenants",
            format!(
                "{} in the profile, published as {} for {}; run `countersign contracts publish`",
                profile.tenants, one.tenants, one.name
            ),
        );
    }

    match crate::commands::publish::unpublished_formats(profile, store).await {
        Ok(differences) if differences.is_empty() => {}
        Ok(differences) => findings.unpublished("formats", differences.join("; ")),
        Err(error) => findings.fail("formats", crate::chain(&error)),
    }

    // The contract files are optional: `serve` does not need them, and they may live with the
    // appending service.
    let files = profile.contracts.exists().then(|| load(&profile.contracts));
    let local = match files.unwrap_or(Ok(Vec::new())) {
        Ok(local) => local,
        Err(problems) => {
            findings.fail("contracts", problems.0.join("; "));
            return bound;
        }
    };
    subscriptions(profile, contracts.clone(), &local, findings);
    registry::check(profile, store, &local, findings).await;
    appends::check(profile, store, &local, findings).await;

    let published = |contract: &contracts::Contract| {
        contracts.iter().find(|published| {
            published.name == contract.id.as_str()
                && i64::from(published.version) == i64::from(contract.version.value())
        })
    };

    let changed = local.iter().filter(|contract| {
        published(contract).is_some_and(|published| published.schema != contract.schema)
    });
    for contract in changed {
        findings.fail(
            contract.stem(),
            "the schema file differs from the published schema, which is immutable; \
             revert the file and put the change in a new contract version",
        );
    }

    let missing: Vec<_> = local
        .iter()
        .filter(|contract| published(contract).is_none())
        .map(contracts::Contract::stem)
        .collect();

    match missing.as_slice() {
        [] if contracts.is_empty() && !profile.destinations.is_empty() => findings.unpublished(
            "contracts",
            "no contracts are published; run `countersign contracts publish`",
        ),
        [] => findings.pass("contracts", "all are published"),
        missing => findings.unpublished(
            "contracts",
            format!("not published: {}; run `countersign contracts publish`", missing.join(", ")),
        ),
    }
    bound
}

/// Checks that each subscription's contracts are published, or are about to be.
fn subscriptions(
    profile: &Profile,
    mut known: Vec<PublishedContract>,
    local: &[contracts::Contract],
    findings: &mut Findings,
) {
    if !findings.stage.is_last() {
        known.extend(local.iter().map(PublishedContract::from));
    }
    for subscription in &profile.subscriptions {
        if let Some(unknown) = unknown(profile, subscription, &known) {
            findings.fail("subscriptions", unknown);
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
        assert_eq!(database_problems(&unfit, &roles, "relay", at(6_000_000)).len(), 5);
    }
}
