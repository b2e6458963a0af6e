//! A copy of a test's database on the shared server, to which the database can be rolled back.
//!
//! Both steps end that database's sessions and no others, as a failover would, so they work under
//! running clients.

use crate::postgres::{execute, server};

pub struct Snapshot {
    database: String,
    copy: String,
}

impl Snapshot {
    pub async fn take(database: &str) -> Self {
        let (server, copy) = (server(), crate::unique_name("snapshot"));
        for statement in [
            format!("ALTER DATABASE {database} ALLOW_CONNECTIONS false"),
            format!(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{database}'"
            ),
            format!("CREATE DATABASE {copy} TEMPLATE {database}"),
            format!("ALTER DATABASE {database} ALLOW_CONNECTIONS true"),
        ] {
            execute(&server, &statement).await;
        }

        let database = database.to_owned();
        Self { database, copy }
    }

    pub async fn restore(self) {
        let Self { database, copy } = self;
        // The product tells a clone from the original by `outbox_served_instance`, which has the
        // server's start time and the object ids as `START/OIDS`. A physical restore keeps those
        // ids, whereas a template copy gets a new one. Record the copy's own ids with another start
        // time, so that it counts as the same database after a restart.
        let physical = "UPDATE countersign.outbox_served_instance SET instance = '0/' || countersign.database_objects()";
        execute(&crate::postgres::url(&server(), &copy), physical).await;

        execute(&server(), &format!("DROP DATABASE {database} WITH (FORCE)")).await;
        execute(&server(), &format!("ALTER DATABASE {copy} RENAME TO {database}")).await;
    }
}
