package countersign;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Objects;
import javax.sql.DataSource;
import org.postgresql.PGConnection;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.TransactionState;
import org.postgresql.jdbc.AutoSave;

/** Runs a statement in the caller's transaction, which cannot commit if the statement fails. */
final class Transactions {
    static final String RECEIVE = "receive";
    static final boolean SPRING = isPresent("org.springframework.jdbc.datasource.ConnectionHolder");
    private static final String SUPPORTED = "pass a Connection of PostgreSQL's JDBC driver with auto-commit off,"
            + " or the DataSource of the current Spring transaction";

    interface Work<T> {
        T run(Connection connection) throws SQLException;
    }

    /** Runs work in a new transaction, and commits. */
    interface Runner<T, E extends Exception> {
        T run(Work<T> work) throws E;
    }

    interface Cleanup extends AutoCloseable {
        @Override
        void close() throws SQLException;
    }

    private Transactions() {}

    static <T> T run(Connection connection, String operation, Work<T> work) throws SQLException {
        Objects.requireNonNull(connection, "the Connection is null; " + SUPPORTED);
        SpringCompletion completion = SPRING ? SpringCompletion.of(connection, operation) : null;
        if (completion != null) {
            return completion.run(connection, work);
        }
        if (inSpringTransaction()) {
            return Spring.run(connection, operation, work);
        }

        requireTransaction(connection, operation);
        T result = abortOnFailure(connection, work);
        if (SPRING) {
            Spring.checkOutsideTransaction(connection.unwrap(BaseConnection.class), operation);
        }
        return result;
    }

    static boolean inSpringTransaction() {
        return SPRING && Spring.inTransaction();
    }

    static <T> T runInSpring(DataSource dataSource, Work<T> work) {
        if (!SPRING) {
            throw new IllegalArgumentException("a DataSource needs spring-jdbc on the class path; " + SUPPORTED
                    + "; with JTA, use JtaOutbox or JtaInbox");
        }
        return Spring.withConnection(dataSource, work);
    }

    static void requireTransaction(Connection connection, String operation) throws SQLException {
        if (!connection.isWrapperFor(PGConnection.class)) {
            throw new SQLException(operation + " needs a connection of PostgreSQL's JDBC driver, but this one is to "
                    + connection.getMetaData().getDatabaseProductName() + "; " + SUPPORTED
                    + "; in tests on another database, use new RecordingOutbox(contracts).outbox()");
        }
        if (connection.getAutoCommit()) {
            throw new SQLException(operation + " must run inside your business transaction; call setAutoCommit(false),"
                    + " or with Spring pass the DataSource");
        }
        if (connection.unwrap(PGConnection.class).getAutosave() == AutoSave.ALWAYS) {
            throw new SQLException("autosave=always can commit without the event; use autosave=conservative");
        }
    }

    static <T> T abortOnFailure(Connection connection, Work<T> work) throws SQLException {
        try {
            return work.run(connection);
        } catch (SQLException | RuntimeException error) {
            abort(connection);
            throw error;
        }
    }

    /** Makes the server abort the transaction, which it has not done if the failure was in the client. */
    static void abort(Connection connection) {
        try {
            if (!isAborted(connection.unwrap(BaseConnection.class))) {
                query(connection, "SELECT countersign.refuse('the operation failed in the client')");
            }
        } catch (SQLException expected) {
            // The statement always fails.
        }
    }

    static boolean isAborted(BaseConnection connection) {
        return connection.getTransactionState() == TransactionState.FAILED;
    }

    static void execute(Connection connection, String sql) throws SQLException {
        try (var statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }

    /** Returns the query's single value. */
    static String query(Connection connection, String sql, Object... values) throws SQLException {
        try (var statement = connection.prepareStatement(sql)) {
            for (int i = 0; i < values.length; i++) {
                statement.setObject(i + 1, values[i]);
            }
            var rows = statement.executeQuery();
            rows.next();
            return rows.getString(1);
        } catch (SQLException error) {
            throw Hint.add(error, Hint.ofSetup(error.getSQLState(), sql));
        }
    }

    /** Returns the query's single value. Unlike a JDBC statement, this does not begin a transaction. */
    static String queryWithoutBegin(Connection connection, String sql) throws SQLException {
        try (var rows = connection.unwrap(BaseConnection.class).execSQLQuery(sql)) {
            rows.getStatement().closeOnCompletion();
            rows.next();
            return rows.getString(1);
        }
    }

    /** Parses a boolean that was cast to text. An unexpected answer must not pass for false. */
    static boolean toBoolean(String answer) throws SQLException {
        if (!"true".equals(answer) && !"false".equals(answer)) {
            throw new SQLException("the driver returned an unexpected value; remove any wrapper that changes text columns");
        }
        return answer.equals("true");
    }

    static boolean isPresent(String className) {
        try {
            Class.forName(className, false, Transactions.class.getClassLoader());
            return true;
        } catch (ClassNotFoundException | LinkageError absent) {
            return false;
        }
    }
}
