package countersign;

import java.util.List;
import java.util.Objects;
import tools.jackson.core.JacksonException;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.cfg.DateTimeFeature;
import tools.jackson.databind.exc.InvalidDefinitionException;
import tools.jackson.databind.module.SimpleModule;

/** Parses a received payload into its model. Its errors never have Jackson's as their cause, which may quote a value. */
final class PayloadReader {
    static final PayloadReader DEFAULT = new PayloadReader(Json.MAPPER);

    private final ObjectMapper mapper;

    PayloadReader(ObjectMapper json) {
        var builder = json.rebuild()
                .addModule(new SimpleModule("countersign-reading").setDeserializerModifier(new UnreadableModels()))
                .addModule(WholeNumbers.module());
        if (!json.deserializationConfig().hasExplicitTimeZone()) {
            builder.disable(DateTimeFeature.ADJUST_DATES_TO_CONTEXT_TIME_ZONE);
        }
        mapper = builder.build();
    }

    /** The parts of the model that no payload of the schema would fill. */
    List<String> check(Class<?> model, SchemaView schema) {
        return ModelCheck.findings(mapper, model, schema);
    }

    static String cannotCreate(String type) {
        return "Jackson cannot create a " + type + "; make it a record, or give it a default constructor or a @JsonCreator";
    }

    /** Returns null for a tombstone. */
    <T> T read(Event event, Class<T> model) {
        if (event.payload() == null || event.payload().isNull()) {
            return null;
        }

        try {
            return mapper.treeToValue(event.payload(), model);
        } catch (UnreadableModels.Rejection rejection) {
            throw new IllegalArgumentException(rejection.getMessage());
        } catch (JacksonException error) {
            throw translate(error, event, model);
        }
    }

    /** A fault of the model affects every event, so it must not look like a poison message. */
    private static RuntimeException translate(JacksonException error, Event event, Class<?> model) {
        var rejection = HandlerGuard.causes(error).filter(UnreadableModels.Rejection.class::isInstance).findFirst();
        if (rejection.isPresent()) {
            return new IllegalArgumentException(rejection.get().getMessage());
        }
        if (error instanceof InvalidDefinitionException definition) {
            String type = definition.getType() == null ? model.getName() : definition.getType().toCanonical();
            return new IllegalArgumentException(cannotCreate(type));
        }

        String cause = Objects.requireNonNullElse(error.getCause(), error).getClass().getSimpleName();
        return new InboxException.InvalidPayload(event, model, Contract.place(error, "") + ": " + cause);
    }
}
