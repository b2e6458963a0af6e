//! Durable appends to SQLite, with one transaction for each record.

use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteSynchronous};
use sqlx::{ConnectOptions as _, Executor as _, SqliteConnection};
use std::path::Path;
use tokio::sync::Mutex;

/// SQLite admits one writer at a time. Sharing a connection spares the writers its busy timeout.
pub(crate) struct Sqlite(Mutex<SqliteConnection>);

impl Sqlite {
    pub(crate) async fn create(path: &Path) -> Self {
        let options = SqliteConnectOptions::new()
            .filename(path)
            .create_if_missing(true)
            .journal_mode(SqliteJournalMode::Wal)
            .synchronous(SqliteSynchronous::Full);

        let mut connection = options.connect().await.expect("it opens");
        connection.execute("CREATE TABLE record (bytes BLOB)").await.expect("a table");
        Self(Mutex::new(connection))
    }

    pub(crate) async fn append(&self, size: usize) {
        let insert = sqlx::query("INSERT INTO record VALUES (?)").bind(vec![0x5a_u8; size]);
        self.0.lock().await.execute(insert).await.expect("committed");
    }
}
