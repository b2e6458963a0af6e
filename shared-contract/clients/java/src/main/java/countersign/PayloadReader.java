package countersign;

import java.util.Objects;
import tools.jackson.core.JacksonException;
import tools.jackson.databind.DeserializationFeature;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.exc.InvalidDefinitionException;
import tools.jackson.databind.module.SimpleModule;

/** Parses a received payload into its model. Its errors never have Jackson's as their cause, which may quote a value. */
final class PayloadReader {
    static final PayloadReader DEFAULT =
            new PayloadReader(Json.MAPPER.rebuild().disable(DeserializationFeature.ACCEPT_FLOAT_AS_INT).build());

    private final ObjectMapper mapper;

    PayloadReader(ObjectMapper json) {
        var checks = new SimpleModule("countersign-reading").setDeserializerModifier(new UnreadableModels());
        mapper = json.rebuild().addModule(checks).build();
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
            Object type = definition.getType() == null ? model.getName() : definition.getType().toCanonical();
            return new IllegalArgumentException("Jackson cannot create a " + type
                    + "; make it a record, or give it a default constructor or a @JsonCreator");
        }

        String cause = Objects.requireNonNullElse(error.getCause(), error).getClass().getSimpleName();
        return new InboxException.InvalidPayload(event, model, Contract.place(error, "") + ": " + cause);
    }
}
