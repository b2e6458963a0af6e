package countersign

import io.r2dbc.spi.Connection
import io.r2dbc.spi.ConnectionFactories
import io.r2dbc.spi.R2dbcException
import java.nio.file.Path
import java.time.Instant
import kotlin.io.path.readLines
import org.junit.jupiter.api.AfterEach
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertFalse
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Tag
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.assertThrows
import org.junit.jupiter.api.io.TempDir
import reactor.core.publisher.Flux
import reactor.core.publisher.Mono

private const val BODY = """{"customer": "Zoë \"Zo\u00eb\"\n"}"""

/** Runs the documented call of `countersign.receive` through R2DBC. */
@Tag("extended")
class R2dbcTest(@TempDir directory: Path) {
    private val database = Database.withContract(directory)
    private val sql = Path.of("../docs/guides/consuming.md").readLines().single { it.startsWith("SELECT countersign.receive(") }
    private val connections = with(database.pool) {
        ConnectionFactories.get(jdbcUrl.replace("jdbc:postgresql://", "r2dbc:postgresql://$username:$password@"))
    }

    @AfterEach
    fun stop(): Unit = database.close()

    private fun receive(id: String, content: String = BODY, tenant: String = "acme", commits: Boolean = true): Boolean {
        fun transaction(connection: Connection): Flux<Boolean> {
            val statement = connection.createStatement(sql).bind(0, id).bind(1, content).bind(2, tenant).bind(3, Instant.EPOCH)
            return Mono.from(connection.beginTransaction())
                .thenMany(statement.execute())
                .flatMap { result -> result.map { row -> row.get(0) as Boolean } }
                .delayUntil { if (commits) connection.commitTransaction() else connection.rollbackTransaction() }
        }

        return Flux.usingWhen(connections.create(), ::transaction, Connection::close).blockLast()!!
    }

    @Test
    fun deduplicatesByTenantAndIdAsTheLibraryDoes() {
        assertTrue(receive("e-1", commits = false))
        assertTrue(receive("e-1"))
        assertFalse(receive("e-1"))
        assertTrue(receive("e-1", tenant = ""))

        database.pool.connection.use { assertFalse(Inbox("billing").handle<Exception>(it, Event("e-1", BODY.toByteArray())) {}) }
    }

    @Test
    fun failsWithTheDocumentedStates() {
        receive("e-1")
        assertEquals("CS001", assertThrows<R2dbcException> { receive("") }.sqlState)
        assertEquals("CS020", assertThrows<R2dbcException> { receive("e-1", content = "{}") }.sqlState)

        database.jdbc.execute("INSERT INTO countersign.inbox_receipt_horizon VALUES ('billing', now())")
        assertEquals("CS021", assertThrows<R2dbcException> { receive("e-2") }.sqlState)
    }
}
