package countersign

import com.fasterxml.jackson.annotation.JsonIgnore
import com.fasterxml.jackson.annotation.JsonProperty
import java.io.IOException
import java.nio.file.Path
import java.util.logging.Logger
import javax.sql.DataSource
import org.junit.jupiter.api.AfterEach
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Tag
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.assertThrows
import org.junit.jupiter.api.io.TempDir
import org.springframework.context.annotation.AnnotationConfigApplicationContext
import org.springframework.jdbc.support.JdbcTransactionManager
import org.springframework.transaction.annotation.EnableTransactionManagement
import org.springframework.transaction.annotation.Transactional
import tools.jackson.databind.json.JsonMapper
import tools.jackson.module.kotlin.jacksonObjectMapper

/** The guide's Kotlin section. */
@Tag("extended")
class KotlinTest(@TempDir directory: Path) {
    private val database = Database.withContract(directory, """{"type": "object"}""")
    private val contracts = database.contracts
    private val jdbc = database.jdbc
    private val event = Event("e-1", byteArrayOf(1))
    private val log = Logger.getLogger("countersign")

    @JvmInline
    value class Sku(val code: String)

    data class Gift(val isGift: Boolean)

    data class Line(val sku: Sku)

    data class Renamed(@param:JsonProperty("order_id") val orderId: String)

    data class Unaffected(val issue: Int, @get:JsonProperty("paid") val isPaid: Boolean, @get:JsonIgnore val isNew: Boolean)

    @EnableTransactionManagement(proxyTargetClass = true)
    open class Listener(private val dataSource: DataSource) {
        @Transactional
        open fun withDefaults(event: Event): Unit = receiveAndFail(event)

        @Transactional(rollbackFor = [Exception::class])
        open fun withRollbackFor(event: Event): Unit = receiveAndFail(event)

        private fun receiveAndFail(event: Event) {
            Inbox("billing").receive(dataSource, event)
            throw IOException()
        }
    }

    @AfterEach
    fun stop() {
        log.filter = null
        database.close()
    }

    private fun receipts(): Int = jdbc.queryForList("TABLE countersign.inbox_receipt").size

    private fun stored(outbox: Outbox, payload: Any): String = database.pool.connection.use { connection ->
        connection.autoCommit = false
        outbox.append(connection, "shop.order.placed", "a", payload)
        Transactions.query(connection, "SELECT convert_from(envelope_bytes, 'UTF8')::json ->> 'payload' FROM countersign.outbox_event")
    }

    @Test
    fun warnsOncePerClassUnlessTheMapperHasTheKotlinModule() {
        val payloads = listOf(Gift(true), Line(Sku("tea")), Renamed("a"), Unaffected(1, isPaid = true, isNew = true))
        val warnings = mutableListOf<String>()
        log.setFilter { !warnings.add(it.message.replace(Regex(""".*\$(\w+) has .* names: (\w+)\..*"""), "$1 $2")) }

        val outbox = Outbox(contracts, jacksonObjectMapper())
        assertEquals(
            listOf("""{"isGift":true}""", """{"sku":"tea"}""", """{"order_id":"a"}""", """{"issue":1,"paid":true}"""),
            payloads.map { stored(outbox, it) },
        )
        assertEquals(emptyList<String>(), warnings)

        for (payload in payloads + payloads) {
            assertEquals(JsonMapper().writeValueAsString(payload), stored(Outbox(contracts), payload))
        }
        assertEquals(listOf("Gift isGift", "Line sku", "Renamed order_id"), warnings)
    }

    @Test
    fun handleRollsBackAfterACheckedException() {
        val inbox = SpringInbox(Inbox("billing"), JdbcTransactionManager(database.pool))
        assertThrows<IOException> { inbox.handle<Exception>(event) { throw IOException() } }

        repeat(2) {
            inbox.handle<Exception>(event) {
                jdbc.update("INSERT INTO orders VALUES (?, ?)", "order-1", 42)
            }
        }

        database.assertCommitted(listOf(42), listOf())
    }

    @Test
    fun receiveNeedsRollbackFor(): Unit = AnnotationConfigApplicationContext().use { context ->
        context.beanFactory.registerSingleton("dataSource", database.pool)
        context.beanFactory.registerSingleton("transactionManager", JdbcTransactionManager(database.pool))
        context.register(Listener::class.java)
        context.refresh()
        val listener = context.getBean(Listener::class.java)

        assertThrows<IOException> { listener.withRollbackFor(event) }
        assertEquals(0, receipts())

        assertThrows<IOException> { listener.withDefaults(event) }
        assertEquals(1, receipts())
    }
}
