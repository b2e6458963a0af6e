package countersign;

import java.util.Optional;
import tools.jackson.core.JsonGenerator;
import tools.jackson.databind.SerializationContext;
import tools.jackson.databind.ValueSerializer;
import tools.jackson.databind.jsontype.TypeSerializer;

/** The serializer of a class that Jackson would write wrongly. It fails only for a value, so a null property is harmless. */
final class Unwritable extends ValueSerializer<Object> {
    private final String problem;
    private final String remedy;

    /** Its message names classes and properties, and never a value. */
    static final class Failure extends RuntimeException {
        final String remedy;

        private Failure(String problem, String remedy) {
            super(problem);
            this.remedy = remedy;
        }
    }

    Unwritable(Class<?> type, String problem, String remedy) {
        this.problem = type.getName() + " " + problem;
        this.remedy = remedy;
    }

    /** Jackson wraps the failure, to add its path. */
    static Optional<Failure> failureIn(Throwable error) {
        return HandlerGuard.causes(error).filter(Failure.class::isInstance).map(Failure.class::cast).findFirst();
    }

    @Override
    public void serialize(Object value, JsonGenerator generator, SerializationContext context) {
        throw new Failure(problem, remedy);
    }

    @Override
    public void serializeWithType(Object value, JsonGenerator generator, SerializationContext context, TypeSerializer types) {
        serialize(value, generator, context);
    }
}
