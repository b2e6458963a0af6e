package countersign;

import java.util.List;
import java.util.stream.Stream;
import tools.jackson.databind.BeanDescription;
import tools.jackson.databind.DeserializationConfig;
import tools.jackson.databind.ValueDeserializer;
import tools.jackson.databind.deser.ValueDeserializerModifier;
import tools.jackson.databind.deser.bean.BeanDeserializerBase;
import tools.jackson.databind.introspect.Annotated;
import tools.jackson.databind.introspect.BeanPropertyDefinition;

/** Rejects a class whose properties Jackson would leave unset without an error. */
final class UnreadableModels extends ValueDeserializerModifier {
    private static final long serialVersionUID = 1;

    /** Its message names a class, and never a value. Jackson would replace an {@code IllegalArgumentException} with its own error. */
    static final class Rejection extends RuntimeException {
        private static final long serialVersionUID = 1;

        private Rejection(BeanDescription bean, String problem) {
            super(bean.getBeanClass().getName() + " " + problem);
        }
    }

    @Override
    public ValueDeserializer<?> modifyDeserializer(
            DeserializationConfig config, BeanDescription.Supplier supplier, ValueDeserializer<?> deserializer) {
        if (deserializer instanceof BeanDeserializerBase reader) {
            check(config, supplier.get(), reader);
        }
        return deserializer;
    }

    private static void check(DeserializationConfig config, BeanDescription bean, BeanDeserializerBase reader) {
        if (LostProperties.isKotlin(bean.getBeanClass()) && !LostProperties.hasKotlinModule(config)) {
            throw new Rejection(bean, "is a Kotlin class; give the handlers a mapper with Jackson's Kotlin module,"
                    + " as in Handlers(jacksonObjectMapper())");
        }

        Stream<Annotated> members = bean.findProperties().stream().map(BeanPropertyDefinition::getPrimaryMember);
        List<String> ignored = Jackson2.ignoredInReading(config, bean, Stream.concat(Stream.of(bean.getClassInfo()), members));
        if (!ignored.isEmpty()) {
            throw new Rejection(bean, "has Jackson 2 annotations that Jackson 3 ignores: " + String.join(", ", ignored)
                    + "; import them from tools.jackson.databind.annotation");
        }

        var creators = reader.getValueInstantiator();
        boolean setsNothing = reader.getPropertyCount() == 0 && bean.findAnySetterAccessor() == null
                && creators.canCreateUsingDefault() && !creators.canCreateUsingDelegate() && !creators.canCreateFromString();
        if (setsNothing && LostProperties.unwrittenFields(bean).findAny().isPresent()) {
            throw new Rejection(bean, "has no property that Jackson can set; make it a record, or add setters");
        }
    }
}
