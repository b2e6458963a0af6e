package countersign

import com.fasterxml.jackson.annotation.JsonIgnore
import com.fasterxml.jackson.annotation.JsonProperty
import java.io.IOException
import java.nio.file.Files
import java.nio.file.Path
import java.sql.Connection
import javax.sql.DataSource
import org.junit.jupiter.api.AfterEach
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Tag
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.assertThrows
import org.junit.jupiter.api.io.TempDir
import org.springframework.context.annotation.AnnotationConfigApplicationContext
import org.springframework.dao.DataAccessException
import org.springframework.jdbc.support.JdbcTransactionManager
import org.springframework.transaction.annotation.EnableTransactionManagement
import org.springframework.transaction.annotation.Transactional
import tools.jackson.module.kotlin.jacksonObjectMapper

/** The guide's Kotlin section. */
@Tag("extended")
class KotlinTest(@TempDir directory: Path) {
    private val database = Database.withContract(directory, """{"type": "object"}""")
    private val contracts = database.contracts
    private val jdbc = database.jdbc
    private val event = Event("e-1", byteArrayOf(1))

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
        database.close()
    }

    private fun receipts(): Int = jdbc.queryForList("TABLE countersign.inbox_receipt").size

    private fun stored(outbox: Outbox, payload: Any): String = database.pool.connection.use { connection ->
        connection.autoCommit = false
        outbox.append(connection, "shop.order.placed", "a", payload)
        Transactions.query(connection, "SELECT convert_from(envelope_bytes, 'UTF8')::json ->> 'payload' FROM countersign.outbox_event")
    }

    @Test
    fun rejectsMisnamedPropertiesUnlessTheMapperHasTheKotlinModule() {
        val unaffected = Unaffected(1, isPaid = true, isNew = true)
        val misnamed = mapOf(Gift(true) to "isGift", Line(Sku("tea")) to "sku", Renamed("a") to "order_id")

        val outbox = Outbox(contracts, jacksonObjectMapper())
        assertEquals(
            listOf("""{"isGift":true}""", """{"sku":"tea"}""", """{"order_id":"a"}""", """{"issue":1,"paid":true}"""),
            (misnamed.keys + unaffected).map { stored(outbox, it) },
        )

        for ((payload, name) in misnamed) {
            val finding = assertThrows<Refused> { stored(Outbox(contracts), payload) }.findings.single()
            assertEquals(name, finding.substringAfterLast(": "), finding)
        }
        assertEquals("""{"issue":1,"paid":true}""", stored(Outbox(contracts), unaffected))
    }

    @Test
    fun acceptsTheDefaultNamesOnlyForAContractThatDeclaresThem(@TempDir directory: Path) {
        Files.writeString(directory.resolve("written.v1.schema.json"), """{"properties": {"gift": {}, "orderId": {}}}""")
        Files.writeString(directory.resolve("kotlin.v1.schema.json"), """{"properties": {"isGift": {}, "order_id": {}}}""")
        val recording = RecordingOutbox(directory)

        for (payload in listOf(Gift(true), Renamed("a"))) {
            recording.outbox().append(null as Connection?, "written", "a", payload)
            assertThrows<Refused> { recording.outbox().append(null as Connection?, "kotlin", "a", payload) }
        }

        assertEquals(listOf("""{"gift":true}""", """{"orderId":"a"}"""), recording.events().map { it.payload().toString() })
    }

    @Test
    fun typedHandlersNeedTheKotlinModule() {
        val type = EventType("shop.order.placed", Gift::class.java)
        val received = ReceivedEvent.fromWebhook(TestWebhook(type.contract, "a", """{"isGift":true}""").body())
        val inbox = SpringInbox(Inbox("billing"), JdbcTransactionManager(database.pool))
        val gifts = mutableListOf<Gift>()
        fun handle(handlers: Handlers) = inbox.handle(received, handlers.on(type) { _, event -> gifts.add(event.payload) })

        assertEquals(true, "Kotlin module" in assertThrows<IllegalArgumentException> { handle(Handlers()) }.message!!)
        handle(Handlers(jacksonObjectMapper()))
        assertEquals(listOf(Gift(true)), gifts)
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
    fun receiveRollsBackAfterACheckedException(): Unit = AnnotationConfigApplicationContext().use { context ->
        context.beanFactory.registerSingleton("dataSource", database.pool)
        context.beanFactory.registerSingleton("transactionManager", JdbcTransactionManager(database.pool))
        context.register(Listener::class.java)
        context.refresh()
        val listener = context.getBean(Listener::class.java)

        assertThrows<IOException> { listener.withRollbackFor(event) }
        assertEquals(0, receipts())

        assertThrows<DataAccessException> { listener.withDefaults(event) }
        assertEquals(0, receipts())
    }
}
