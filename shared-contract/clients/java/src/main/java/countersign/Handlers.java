package countersign;

import static java.util.stream.Collectors.toUnmodifiableSet;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.stream.Stream;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;

/**
 * A set of handlers by event type or contract name, for {@link Inbox}, {@link SpringInbox} and {@link JtaInbox}. It is
 * immutable and thread-safe, so {@code on} returns a copy: {@code new Handlers().on(PLACED, this::bill).on(…)}.
 */
public final class Handlers {
    private final PayloadReader reader;
    private final Map<Key, Route<?>> routes;
    /** The event types that are unchecked, and the names of the contracts that are external. */
    private final Set<Object> exempt;
    /** A worker's single handler, which takes the place of the routes; otherwise null. */
    private final Route<?> single;

    /** Applies an event in the transaction of the given connection. */
    @FunctionalInterface
    public interface Handler<T> {
        /** Returns to commit, or throws to roll back. */
        void apply(Connection connection, TypedEvent<T> event) throws SQLException;
    }

    /** Does an event's work without a transaction or a connection. */
    @FunctionalInterface
    public interface OutsideHandler<T> {
        /** Returns once the work is done, or throws. A return counts as success, unless the thread is then interrupted. */
        void apply(TypedEvent<T> event) throws Exception;
    }

    private record Outside<T>(OutsideHandler<T> handler) implements Handler<T> {
        @Override
        public void apply(Connection none, TypedEvent<T> event) {
            try {
                call(event);
            } catch (RuntimeException error) {
                throw error;
            } catch (Exception error) {
                if (error instanceof InterruptedException) {
                    Thread.currentThread().interrupt();
                }
                throw new HandlerException(error);
            }
        }

        private void call(TypedEvent<T> event) throws Exception {
            handler.apply(event);
            // The usual answer to an interrupt is to restore the flag and return, with the work undone.
            if (Thread.currentThread().isInterrupted()) {
                throw new InterruptedException("the handler returned with its thread interrupted, so its work may be incomplete");
            }
        }
    }

    /** The version is null for the handler of a contract name. */
    private record Key(String contract, Integer version) {}

    private record Route<T>(Class<T> model, Handler<T> handler) {
        void apply(Connection connection, ReceivedEvent event, PayloadReader reader) throws SQLException {
            call(connection, new TypedEvent<>(event, reader.read(event.event(), model)));
        }

        private void call(Connection connection, TypedEvent<T> event) throws SQLException {
            handler.apply(connection, event);
        }
    }

    /** An empty set, which parses payloads with Jackson's default settings. */
    public Handlers() {
        this(PayloadReader.DEFAULT, Map.of(), Set.of(), null);
    }

    /**
     * An empty set, which parses payloads with {@code json}. As with the default settings, an integer rejects a fraction, and a
     * time keeps its offset unless the mapper has a time zone.
     */
    public Handlers(ObjectMapper json) {
        this(new PayloadReader(json), Map.of(), Set.of(), null);
    }

    private Handlers(PayloadReader reader, Map<Key, Route<?>> routes, Set<Object> exempt, Route<?> single) {
        this.reader = reader;
        this.routes = routes;
        this.exempt = exempt;
        this.single = single;
    }

    /** The set of a worker whose one handler takes every contract. */
    static Handlers single(Handler<JsonNode> handler) {
        return new Handlers(PayloadReader.DEFAULT, Map.of(), Set.of(), new Route<>(JsonNode.class, Objects.requireNonNull(handler, "handler")));
    }

    /**
     * Marks a handler as running outside a transaction, as one that calls another service should: {@code on(PLACED,
     * outsideTransaction(this::sendMail))}. The event is recorded as applied after the handler has returned, so the handler
     * runs at least once. Use the event's id as an idempotency key.
     *
     * <p>{@code handle} wraps its checked exceptions in a {@link HandlerException}.
     */
    public static <T> Handler<T> outsideTransaction(OutsideHandler<T> handler) {
        return new Outside<>(Objects.requireNonNull(handler, "handler"));
    }

    /** Whether the frames above this one in a stack are the handler's. */
    static boolean callsHandler(StackTraceElement frame) {
        return frame.getClassName().startsWith(Handlers.class.getName() + "$") && frame.getMethodName().equals("call");
    }

    /** Adds the handler for one version of a contract. */
    public <T> Handlers on(EventType<T> type, Handler<T> handler) {
        return with(new Key(type.contract(), type.version()), new Route<>(type.model(), handler));
    }

    /** Adds the handler for the versions of a contract that have no handler of their own. */
    public Handlers on(String contract, Handler<JsonNode> handler) {
        return with(new Key(Objects.requireNonNull(contract, "contract"), null), new Route<>(JsonNode.class, handler));
    }

    private Handlers with(Key key, Route<?> route) {
        Objects.requireNonNull(route.handler, "handler");
        Map<Key, Route<?>> more = new LinkedHashMap<>(routes);
        if (more.put(key, route) != null) {
            String version = key.version == null ? "" : "version " + key.version + " of ";
            throw new IllegalArgumentException("there are two handlers for " + version + key.contract + "; remove one");
        }
        return new Handlers(reader, more, exempt, null);
    }

    /** Makes {@link Inbox#checkHandlers} and {@code run} accept the event type's model as it is. */
    public Handlers unchecked(EventType<?> type) {
        return exempting(type);
    }

    /** Marks a contract as another team's, which {@link Inbox#checkHandlers} need not find. */
    public Handlers external(String contract) {
        return exempting(contract);
    }

    private Handlers exempting(Object typeOrContract) {
        return new Handlers(reader, routes, Stream.concat(exempt.stream(), Stream.of(typeOrContract)).collect(toUnmodifiableSet()), null);
    }

    PayloadReader reader() {
        return reader;
    }

    /** The names that are not external. */
    List<String> ownContracts() {
        return contracts().stream().filter(contract -> !exempt.contains(contract)).toList();
    }

    /** The event types that are not unchecked, in the order of their handlers. */
    List<EventType<?>> checkedTypes() {
        return routes.keySet().stream().filter(key -> key.version != null)
                .<EventType<?>>map(key -> new EventType<>(key.contract, routes.get(key).model, key.version))
                .filter(type -> !exempt.contains(type)).toList();
    }

    /** A topic also has other consumers' contracts, whereas a subscription delivers only those that it lists. */
    boolean ignores(ReceivedEvent event) {
        requireHandlers();
        return event.isFromKafka() && namesContract(event.event()) && !hasContract(event.event().contract());
    }

    /** The names that have a handler, each once. */
    List<String> contracts() {
        requireHandlers();
        return routes.keySet().stream().map(Key::contract).distinct().toList();
    }

    void requireHandlers() {
        if (routes.isEmpty()) {
            throw new IllegalArgumentException("the set of handlers is empty; keep the result of `on`, which returns a copy");
        }
    }

    boolean isSingle() {
        return single != null;
    }

    boolean hasOutsideHandler() {
        return Stream.concat(Stream.ofNullable(single), routes.values().stream()).anyMatch(route -> route.handler instanceof Outside);
    }

    /** False also if no handler takes the event. */
    boolean runsOutside(ReceivedEvent event) {
        return routeOf(event.event()) instanceof Route<?> route && route.handler instanceof Outside;
    }

    /** Calls the event's handler. One that runs outside a transaction needs no connection. */
    void apply(Connection connection, ReceivedEvent event) throws SQLException {
        find(event.event()).apply(connection, event, reader);
    }

    private Route<?> routeOf(Event event) {
        return isSingle() ? single : routes.getOrDefault(new Key(event.contract(), event.version()), routes.get(new Key(event.contract(), null)));
    }

    private Route<?> find(Event event) {
        if (!isSingle() && !namesContract(event)) {
            throw new MissingHandlerException("event " + event.id() + " names no contract; pass one handler instead of a set");
        }

        String contract = event.contract();
        Route<?> route = routeOf(event);
        if (route == null) {
            throw new MissingHandlerException(hasContract(contract)
                    ? "no handler for version " + event.version() + " of " + contract + "; deploy one"
                    : "no handler for the contract " + contract + "; add one, or remove the contract from the subscription");
        }
        return route;
    }

    private boolean hasContract(String contract) {
        return routes.keySet().stream().anyMatch(key -> key.contract.equals(contract));
    }

    private static boolean namesContract(Event event) {
        return event.contract() != null && !event.contract().isEmpty();
    }
}
