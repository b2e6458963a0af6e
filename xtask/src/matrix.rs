//! `cargo xtask matrix`: the store and broker suites on every supported server version.
//!
//! A *leg* is one run of those tests on one pair of versions.
//!
//! Invariant: each leg starts its own servers, so it never reports on a version that it did not
//! run.

use anyhow::Result;
use clap::builder::PossibleValuesParser;

use crate::run::Report;
use crate::services::Services;
use crate::step::{LONG_LIMIT, Step};
use crate::{nextest, setup, tiers};

// The first version in each list is the default, which runs beside the other service's versions.
const POSTGRES: [&str; 3] = ["16", "17", "18"];
const KAFKA: [&str; 3] = ["4", "3.9", "4.4"];
/// They are not downloaded, so they run only when they are named.
const LOCAL_POSTGRES: [&str; 2] = ["19", "citus"];

/// The store, the inbox, a relay's crash, restores, standbys and logical replication.
const STORE_TESTS: &str = "(package(=outbound-persistence-postgres) or package(=countersign)) and kind(test) \
    or package(=countersign-consumer) and test(/^applying::/) \
    or package(=app-bootstrap) and test(/^(postgres::(replication|migrate)::|relay::serve::a_killed_relay|adopt_source::)/)";
const BROKER_TESTS: &str =
    "(package(=outbound-messaging-kafka) or package(=countersign-consumer)) and kind(test)";

/// The legs to run; all of them when no version is given.
#[derive(clap::Args, Default)]
pub(crate) struct Matrix {
    /// Run the store suites on these PostgreSQL versions. 19 and `citus` must be installed already.
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(POSTGRES.iter().chain(&LOCAL_POSTGRES)))]
    postgres: Vec<String>,
    /// Run the broker and consumer suites on these Kafka versions.
    #[arg(long, value_delimiter = ',', value_parser = KAFKA)]
    kafka: Vec<String>,
    /// Run only the tests whose name contains this.
    filter: Option<String>,
}

struct Leg<'a> {
    name: String,
    postgres: &'a str,
    kafka: &'a str,
    /// A nextest filterset.
    tests: &'static str,
}

impl Matrix {
    /// Runs every leg and finishes the report; `false` when a test failed.
    pub(crate) fn run(mut self, mut report: Report) -> Result<bool> {
        if self.postgres.is_empty() && self.kafka.is_empty() {
            self.postgres = POSTGRES.map(str::to_owned).into();
            self.kafka = KAFKA.map(str::to_owned).into();
        }

        let versions = self.postgres.iter().map(String::as_str);
        setup::install(versions.filter(|version| !LOCAL_POSTGRES.contains(version)))?;

        let stores = self.postgres.iter().map(|version| Leg {
            name: format!("PostgreSQL {version}"),
            postgres: version.as_str(),
            kafka: KAFKA[0],
            tests: if version == "citus" { tiers::CITUS } else { STORE_TESTS },
        });
        let brokers = self.kafka.iter().map(|version| Leg {
            name: format!("Kafka {version}"),
            postgres: POSTGRES[0],
            kafka: version.as_str(),
            tests: BROKER_TESTS,
        });

        for Leg { name, postgres, kafka, tests } in stores.chain(brokers) {
            let mut command = nextest::run_only(tests)?;
            command.args(&self.filter);
            let services = Services::with_versions(postgres, kafka)?;
            report.run(vec![Step::new(name, command).within(LONG_LIMIT)], services.variables());
        }
        Ok(report.finish())
    }
}
